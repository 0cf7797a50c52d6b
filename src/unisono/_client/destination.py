"""The settings from which both APIs create a session."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._client.url import Url

if TYPE_CHECKING:
    from ssl import SSLContext

TIMEOUT_SECONDS: Final = 10.0


class Destination(NamedTuple):
    """The members at `addresses`, or else the one in this process."""

    timeout: float | None
    lease: float | None
    namespace: str | None = None
    addresses: tuple[str, ...] = ()
    credentials: str | os.PathLike[str] | SSLContext | None = None
    member_uid: int | None = None
    daemon: Url | None = None

    @property
    def is_embedded(self) -> bool:
        """Whether the member runs in this process."""
        return not self.addresses

    @property
    def label(self) -> str:
        """How messages refer to the members."""
        return ", ".join(self.addresses) or "the member in this process"

    def explain_missing_member(self) -> str:
        """Return why a call that needs a running member in this process fails."""
        if self.is_embedded:
            return "the embedded member is not running: use it inside its `with` or `async with`"
        return (
            f"this call needs embedded(), but the process is a client of {self.label}: use "
            "`unisono admin` or the options of `unisono member` instead"
        )
