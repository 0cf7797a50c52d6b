"""Delivery: packets in order become messages, configurations take their place between them.

Corosync:    corosync exec/totempg.c (totempg_deliver_fn, totempg_waiting_trans_ack_cb); exec/
             totemsrp.c (messages_deliver_to_app).
Invariants:  while the services agree after a configuration change, each packet is handed out alone,
             so that what they answer takes effect before the next one; synchronisation has
             reassembly buffers of its own, and the others wait untouched until it is over.
"""

from collections import deque
from collections.abc import Collection

from unisono._base.errors import WireError
from unisono._base.ids import SEQ_MASK, NodeId, RingId, Seq, seq_add, seq_less
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import ConfigurationChanged, ConfigurationKind, Delivered, Log
from unisono._engine.totem.sort_queue import SortQueue
from unisono._engine.totem.totempg_assembly import Assembler
from unisono._engine.totem.wire.pg import decode_prefix
from unisono._engine.totem.wire.srp import MCAST_HEADER_BYTES, Mcast


class Delivery:
    """Turns ordered packets and configurations into effects."""

    __slots__ = ("_effects", "_leavers", "_normal", "_sync", "_untold", "assembler",
                 "is_told", "ring", "syncing", "waiting")  # fmt: skip

    def __init__(self, effects: list[object]) -> None:
        self._effects = effects
        self._normal = Assembler()
        self._sync = Assembler()
        self._leavers: tuple[NodeId, ...] = ()
        self._untold = 0
        """Configurations among the effects that the owner has not taken yet."""
        self.assembler = self._normal
        self.waiting: deque[Mcast | ConfigurationChanged] = deque()
        """What is in order, and comes behind a synchronisation that is not over."""
        self.syncing = False
        """True from a transitional configuration until the services agree on the regular one."""
        self.ring: RingId | None = None
        """The regular configuration that was handed out last."""
        self.is_told = False
        """`syncing` as the owner knows it: what it answers belongs to that time."""

    # -- from the ring ----------------------------------------------------------------------------

    def deliver(self, store: SortQueue) -> None:
        """Hand out the messages of `store` up to the first gap, or the first not yet safe.

        What is behind a safe message waits with it, as the order is the same for both guarantees.
        Corosync's members do not wait for safe ones.
        """
        messages, packet = store.messages, self._packet
        seq = store.delivered
        following = (seq + 1) & SEQ_MASK
        while (message := messages.get(following)) is not None:
            if message.guarantee and seq_less(store.safe_point, following):
                break
            packet(message)
            seq = following
            following = (seq + 1) & SEQ_MASK
        store.delivered = seq

    def deliver_rest(self, store: SortQueue, companions: Collection[NodeId]) -> None:
        """Hand out what is left of a ring that broke, in the transitional configuration.

        Up to the first gap everything is delivered; beyond it only what members of the transitional
        configuration sent, because a message in the gap may have caused the others (the paper's
        recovery protocol, its last step). Safe messages that nobody confirmed are among these.
        """
        gap = False
        seq = store.delivered
        while seq != store.high:
            seq = seq_add(seq, 1)
            message = store.messages.get(seq)
            if message is None:
                gap = True
            elif not gap or message.system_from in companions:
                self._packet(message)
            else:
                self._effects.append(Log(LogEvent.MESSAGE_SKIPPED, message.system_from, seq))
        store.delivered = store.high

    def configuration(
        self,
        kind: ConfigurationKind,
        ring: RingId,
        members: tuple[NodeId, ...],
        *,
        left: tuple[NodeId, ...] = (),
        joined: tuple[NodeId, ...] = (),
    ) -> None:
        """Hand out a configuration behind everything that was ordered before it."""
        change = ConfigurationChanged(kind, ring, members, left, joined)
        if self.syncing or self.waiting:
            self.waiting.append(change)
        else:
            self._install(change)

    def _packet(self, message: Mcast) -> None:
        """Hand out one packet, at once when nothing stands in its way."""
        if self.syncing or self.waiting:
            self.waiting.append(message)
        else:
            self._open(message)

    # -- to and from the owner --------------------------------------------------------------------

    def sync_finished(self, ring: RingId) -> None:
        """The services agree on `ring`; ignored when a later configuration is out already."""
        if ring == self.ring:
            self.syncing = self.is_told = False
            self.assembler = self._normal

    def take_effects(self) -> list[object]:
        """What the owner gets now of all effects; empty only when nothing is left."""
        effects = self._effects
        if not effects and self.waiting:
            self._proceed()
        count = self._split() if self._untold else len(effects)
        taken = effects[:count]
        del effects[:count]
        return taken

    def _proceed(self) -> None:
        """Hand out what waits: one packet or configuration while syncing, else all."""
        waiting = self.waiting
        while waiting:
            item = waiting.popleft()
            if isinstance(item, ConfigurationChanged):
                self._install(item)
            else:
                self._open(item)
            if self.syncing and self._effects:
                return

    def _split(self) -> int:
        """How many of the effects to hand out now: a configuration goes alone.

        What the owner answers to a message of before must not be taken for part of what follows.
        """
        effects = self._effects
        place = next(n for n, each in enumerate(effects) if isinstance(each, ConfigurationChanged))
        if place:
            return place
        self._untold -= 1
        self.is_told = True
        return 1

    # -- packets and configurations ---------------------------------------------------------------

    def _install(self, change: ConfigurationChanged) -> None:
        if change.kind is ConfigurationKind.TRANSITIONAL:
            self.syncing = True
            self._leavers = change.left
        else:
            # Only now: what the transitional configuration still delivered belongs to the old
            # buffers.
            for node in self._leavers:
                self._normal.forget(node)
            self._sync.clear()
            self.assembler = self._sync
            self.ring = change.ring
        self._effects.append(change)
        self._untold += 1

    def _open(self, message: Mcast) -> None:
        if message.encapsulated:
            return  # its content was delivered as part of the old ring
        effects = self._effects
        origin = message.origin
        ring, seq = message.ring, message.seq
        if message.complete is not None:
            for group, payload in message.complete:
                effects.append(Delivered(origin, group, memoryview(payload), ring, Seq(seq)))
            return
        assembler = self.assembler
        orphans = assembler.orphans
        try:
            whole = assembler.accept(origin, memoryview(message.datagram)[MCAST_HEADER_BYTES:])
        except WireError as error:
            effects.append(Log(LogEvent.PACKET_MALFORMED, origin, seq, str(error)))
            return
        if assembler.orphans != orphans:
            effects.append(Log(LogEvent.FRAGMENT_ORPHANED, origin, seq))
        for text in whole:
            try:
                groups, start = decode_prefix(text)
            except WireError as error:
                effects.append(Log(LogEvent.PACKET_MALFORMED, origin, seq, str(error)))
                continue
            for group in groups:
                effects.append(Delivered(origin, group, text[start:], ring, Seq(seq)))
