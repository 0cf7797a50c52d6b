# Generated from ../aio/named_object.py by tools/generate_blocking.py.
"""The base class of the AIS objects that a session can open."""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import Any, Self

from unisono._base.errors import ClusterError, UsageError
from unisono.ais.client.sync.link import Link
from unisono.ais.wire.objects import Close


class NamedObject:
    """A named AIS object that is open inside an `with` block."""

    def __init__(self, link: Link, request: Any) -> None:
        self._link = link
        self._name: bytes = request.name
        self._request = request
        self._handle = 0
        self._incarnation = b""

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        with suppress(ClusterError):  # already closed, or will be with the connection
            self.close()

    @property
    def name(self) -> bytes:
        """The object's name."""
        return self._name

    @property
    def incarnation(self) -> bytes:
        """A value that distinguishes the object from all others that ever have the same name.

        It is empty until the object has been opened.
        """
        return self._incarnation

    @property
    def _open_handle(self) -> int:
        """The object's handle. Raises UsageError if the object is not open."""
        if not self._handle:
            raise UsageError(f"object {self._name!r} is not open: use `with`")
        return self._handle

    def open(self) -> None:
        """Open the object, creating it if requested.

        Raises:
            Refusal: With code ACCESS if permission is denied or the object's owner is not
                accepted, NOT_EXIST if the object is missing, EXIST if it exists with different
                attributes or a different policy, or INVALID_PARAM if an entry of the policy
                could never apply.
            UsageError: If it is already open.
        """
        if self._handle:
            raise UsageError(f"object {self._name!r} is already open")
        self._handle, self._incarnation = self._link.request(self._request)

    def close(self) -> None:
        """Close the object, ending the subscriptions and locks obtained through it.

        Raises:
            UsageError: If it is not open.
        """
        handle, self._handle = self._open_handle, 0
        connection = self._link.connection
        had_locks = connection.core.has_locks
        connection.run_locked(lambda: connection.core.close_handle(handle))
        if had_locks:
            connection.wake()
        self._link.release(Close(handle))
