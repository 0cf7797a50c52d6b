"""The interface between a simulated node and its clients."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from unisono._base.ids import ClientId
from unisono.engine.ipc_interface import Disconnect, Notify, Reply
from unisono.engine.services.readers import Bounds, Queue


class IpcInterface(Protocol):
    """The interface between a simulated node and its clients."""

    def handle_effect(self, effect: Reply | Notify | Disconnect) -> None:
        """Deliver an effect to its client."""

    def on_daemon_exit(self) -> None:
        """Notify all clients that their daemon has exited."""

    @property
    def bounds(self) -> Bounds:
        """The thresholds at which a client counts as lagging."""

    def queues(self) -> list[Queue]:
        """Return the read progress of each client."""


@dataclass(slots=True)
class PendingRequest:
    """A client request that the daemon has not read yet. `on_read` is called when it does."""

    request: Any
    on_read: Callable[[], None] | None = None

    @property
    def client(self) -> ClientId | None:
        """The client that sent the request, if any."""
        return getattr(self.request, "client", None)

    @property
    def size(self) -> int:
        """The size of the request's payload in bytes, or 0 if it has none."""
        return len(getattr(self.request, "payload", b"") or getattr(self.request, "message", b""))


class Bypass(NamedTuple):
    """A client's request that waits its turn like the others, but is not for the core."""

    client: ClientId


class Unread(NamedTuple):
    """The number of bytes that a client has yet to read, and the number it has read."""

    client: ClientId
    output_bytes: int
    taken_bytes: int
