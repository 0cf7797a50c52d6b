"""The settings from which both APIs create a session."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from unisono.store.client.url import Url

if TYPE_CHECKING:
    from ssl import SSLContext

TIMEOUT_SECONDS: Final = 10.0


class Destination(NamedTuple):
    """The members that `url` names, or else the one in this process."""

    timeout: float | None
    lease: float | None
    url: Url | None = None
    credentials: str | os.PathLike[str] | SSLContext | None = None

    @property
    def is_embedded(self) -> bool:
        """Whether the member runs in this process."""
        return self.url is None

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses to dial. That of an embedded member only appears in messages."""
        return self.url.addresses if self.url else ("the member in this process",)

    @property
    def session_options(self) -> dict[str, Any]:
        """The keyword arguments of a `Session`."""
        options: dict[str, Any] = {"timeout": self.timeout, "lease": self.lease}
        if self.url:
            options |= {"namespace": self.url.namespace, "advice": self.url.advise()}
        return options

    @property
    def label(self) -> str:
        """How messages refer to the members."""
        return ", ".join(self.addresses)

    def explain_missing_member(self) -> str:
        """Return why a call that needs a running member in this process fails."""
        if self.is_embedded:
            return "the embedded member is not running: use it inside its `with` or `async with`"
        return (
            f"this call needs embedded(), but the process is a client of {self.label}: use "
            "`unisono admin` or the options of `unisono member` instead"
        )
