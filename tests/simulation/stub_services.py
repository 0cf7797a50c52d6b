"""A minimal services layer for testing the ring in isolation.

It keeps only the barrier from Corosync's exec/sync.c: each member sends one hello per regular view,
and the sync completes when all hellos have been delivered.
"""

from struct import Struct
from typing import Final

from unisono._base.ids import NO_RING, ClientId, NodeId, RingId
from unisono.engine.config.settings import RingSettings
from unisono.engine.ring_interface import (
    ConfigurationChanged,
    ConfigurationKind,
    Delivered,
    Leave,
    Multicast,
    SyncFinished,
)
from unisono.engine.wire.announcement import COROSYNC_LEVEL, RING_LEVELS
from unisono.testing.simulator.packet_observer import HELLO

APPLICATION: Final = b"app"
_HELLO_LAYOUT: Final = Struct("<IQI")
assert _HELLO_LAYOUT.size == 16


class StubServices:
    """A services layer that performs a one-round sync and ignores all other messages."""

    __slots__ = (
        "_effects",
        "_hellos_from",
        "_is_stream",
        "_members",
        "_node",
        "_ring",
        "accepting",
    )

    def __init__(
        self, node: NodeId, settings: RingSettings | None = None, *, is_stream: bool = True
    ) -> None:
        """Create the stub.

        `settings` is unused, and is accepted so that the class can be a factory.
        """
        self.accepting = False
        self._node = node
        self._is_stream = is_stream
        self._ring = NO_RING
        self._members: frozenset[NodeId] = frozenset()
        self._hellos_from: set[NodeId] = set()
        self._effects: list[Multicast | SyncFinished | Leave] = []

    def install(self, event: ConfigurationChanged, now: int) -> None:
        """Handle a configuration change from the ring."""
        if event.kind is ConfigurationKind.TRANSITIONAL:
            self.accepting = False
            self._ring = NO_RING
        else:
            self._ring = event.ring
            self._members = frozenset(event.members)
            self._hellos_from = set()
            hello = _HELLO_LAYOUT.pack(event.ring.rep, event.ring.seq, self._node)
            self._effects.append(Multicast(HELLO, hello))

    def receive(self, messages: list[Delivered], now: int) -> None:
        """Handle consecutive deliveries from the ring."""
        for message in messages:
            if message.group == HELLO:
                self._on_hello(message)

    def _on_hello(self, event: Delivered) -> None:
        rep, seq, _ = _HELLO_LAYOUT.unpack(event.payload)
        if RingId(rep, seq) != self._ring:
            return
        self._hellos_from.add(event.origin)
        if self._hellos_from >= self._members and not self.accepting:
            self.accepting = True
            level = RING_LEVELS.high if self._is_stream else COROSYNC_LEVEL
            self._effects.append(SyncFinished(self._is_stream, self._ring, level))

    @property
    def agreed(self) -> bool:
        """Whether every member's hello has been delivered."""
        return self.accepting

    def reader(self, client: ClientId) -> None:
        """Return None, because the stub has no clients."""
        del client

    def relay(self, *_request: object) -> None:
        """Send no request at once."""

    def encode_run(self, *_request: object) -> list[bytes]:
        """Return no messages, because the stub has no clients."""
        return []

    def submit(self, request: object, now: int) -> None:
        """Forward `Leave` to the ring and ignore all other requests."""
        if isinstance(request, Leave):
            self._effects.append(request)

    def expire(self, now: int) -> None:
        """Do nothing, since the stub has no timers."""

    def deadline(self) -> None:
        """Return None, since the stub has no timers."""

    def drain(self) -> list[Multicast | SyncFinished | Leave]:
        """Return and clear the pending effects."""
        effects, self._effects = self._effects, []
        return effects
