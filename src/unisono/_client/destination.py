"""The settings from which both APIs create a session."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from unisono._client.url import Url

if TYPE_CHECKING:
    from ssl import SSLContext

TIMEOUT_SECONDS: Final = 10.0


class Destination(NamedTuple):
    """Members at fixed `addresses`, one that `find` locates, or else the one in this process."""

    timeout: float | None
    lease: float | None
    namespace: str | None = None
    addresses: tuple[str, ...] = ()
    credentials: str | os.PathLike[str] | SSLContext | None = None
    member_uid: int | None = None
    find: Callable[[], str] | None = None
    daemon: Url | None = None
    on_session: Callable[[Any], object] = lambda _session: None
    on_open: Callable[[], object] = lambda: None
    """Called when the application opens an object."""

    @property
    def is_embedded(self) -> bool:
        """Whether the member runs in this process."""
        return not self.addresses and self.find is None

    @property
    def label(self) -> str:
        """How messages refer to the members."""
        local = "the member in this process" if self.is_embedded else "this host's member"
        return ", ".join(self.addresses) or local

    def explain_missing_member(self) -> str:
        """Return why a call that needs a running member in this process fails."""
        if self.is_embedded:
            return "the embedded member is not running: use it inside its `with` or `async with`"
        return (
            f"this call needs embedded(), but the process is a client of {self.label}: use "
            "`unisono admin` or the options of `unisono member` instead"
        )
