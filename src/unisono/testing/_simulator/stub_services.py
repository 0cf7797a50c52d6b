"""StubServices: the least that may stand above the ring, so that the ring can be judged alone.

Interface:   the group port, as the services' engine does; one short exchange after each change.
Corosync:    corosync exec/sync.c, of which this keeps only the barrier.
Invariants:  every member says one hello per regular view; when all are heard, sync is finished.
"""

from struct import Struct
from typing import Final

from unisono._base.config.settings import RingSettings
from unisono._base.ids import NO_RING, ClientId, NodeId, RingId
from unisono._base.ring_interface import (
    ConfigurationChanged,
    ConfigurationKind,
    Delivered,
    Leave,
    Multicast,
    SyncFinished,
)

APPLICATION: Final = b"app"
HELLO: Final = b"hello"
_HELLO_LAYOUT: Final = Struct("<IQI")
assert _HELLO_LAYOUT.size == 16


class StubServices:
    """A group machine that sends what it is given and delivers nothing but to the trace."""

    __slots__ = ("_effects", "_heard", "_is_stream", "_members", "_node", "_ring", "accepting")

    def __init__(
        self, node: NodeId, settings: RingSettings | None = None, *, is_stream: bool = True
    ) -> None:
        """`settings` are the ring's, for which this has no use."""
        self.accepting = False
        self._node = node
        self._is_stream = is_stream
        self._ring = NO_RING
        self._members: frozenset[NodeId] = frozenset()
        self._heard: set[NodeId] = set()
        self._effects: list[Multicast | SyncFinished | Leave] = []

    def receive(self, event: Delivered | ConfigurationChanged, now: int) -> None:
        """One event of the ring."""
        if isinstance(event, Delivered):
            if event.group == HELLO:
                self._on_hello(event)
        elif event.kind is ConfigurationKind.TRANSITIONAL:
            self.accepting = False
            self._ring = NO_RING
        else:
            self._ring = event.ring
            self._members = frozenset(event.members)
            self._heard = set()
            hello = _HELLO_LAYOUT.pack(event.ring.rep, event.ring.seq, self._node)
            self._effects.append(Multicast(HELLO, hello))

    def _on_hello(self, event: Delivered) -> None:
        rep, seq, _ = _HELLO_LAYOUT.unpack(event.payload)
        if RingId(rep, seq) != self._ring:
            return
        self._heard.add(event.origin)
        if self._heard >= self._members and not self.accepting:
            self.accepting = True
            self._effects.append(SyncFinished(all_unisono=self._is_stream, ring=self._ring))

    @property
    def agreed(self) -> bool:
        """Whether every member has said hello."""
        return self.accepting

    def describe(self, client: ClientId) -> str:
        """There are no clients."""
        return str(client)

    def relay(self, *_request: object) -> None:
        """Nothing is taken this way."""

    def submit(self, request: object, now: int) -> None:
        """Nobody asks for anything but to leave; messages of the application go to the ring."""
        if isinstance(request, Leave):
            self._effects.append(request)

    def expire(self, now: int) -> None:
        """Nothing is due, ever."""

    def deadline(self) -> None:
        """No timer is used."""

    def drain(self) -> list[Multicast | SyncFinished | Leave]:
        """What is to be done, in order."""
        effects, self._effects = self._effects, []
        return effects
