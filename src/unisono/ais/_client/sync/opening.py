# Generated from src/unisono/ais/_client/aio/opening.py by tools/generate_blocking.py: edit that file.
"""What all objects that a program opens have in common."""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from unisono._base.errors import ClusterError, UsageError
from unisono.ais._wire.objects import Close

if TYPE_CHECKING:
    from unisono.ais._client.sync.session import Session


class Opening:
    """A named object, open within `with`."""

    def __init__(self, session: Session, name: bytes, request: Any) -> None:
        self._session = session
        self._name = name
        self._request = request
        self._handle = 0

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        with suppress(ClusterError):  # it has ended already, or will with the connection
            self.close()

    @property
    def name(self) -> bytes:
        """As it was given."""
        return self._name

    @property
    def handle(self) -> int:
        """Its number on this connection."""
        if not self._handle:
            raise UsageError(f"{self._name!r} is not open: use `with`")
        return self._handle

    def open(self) -> None:
        """Open it. ClusterError ACCESS, NOT_EXIST, EXIST (with other attributes), BUSY."""
        if self._handle:
            raise UsageError(f"{self._name!r} is open already")
        self._handle = (self._session.ask(self._request)).handle

    def close(self) -> None:
        """Close it; nothing that belongs to it goes on."""
        handle, self._handle = self.handle, 0
        connection = self._session.connection
        connection.order(lambda: connection.core.end_opening(handle))
        self._session.end(Close(handle))
