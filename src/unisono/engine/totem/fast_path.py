"""Fast paths for sending and receiving a single small message.

Most messages are small, agreed, and meet a ring with no gaps and empty queues. For those, one
function does everything that the general path would do, in about a tenth of the time. In any other
case it returns None without changing any state, and the caller falls back to the general path.

The simulator checks that both paths produce the same effects and the same state.
"""

from unisono._base.ids import (
    SEQ_MASK,
    Buffer,
    Nanos,
    NodeId,
    Seq,
    seq_less,
)
from unisono._base.log_events import Log, LogEvent
from unisono.engine.limits import STORED_MESSAGES_MAX
from unisono.engine.ring_interface import Delivered, SendAll
from unisono.engine.totem.context import Context
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.timers import Timer
from unisono.engine.totem.token_hold import HOLD_INITIAL_NS, TokenHold
from unisono.engine.totem.token_sender import TokenSender
from unisono.engine.totem.wire.pg import LENGTH_BYTES
from unisono.engine.totem.wire.single import (
    MCAST_START,
    ONE_PART,
    PART_START,
    PREFIX_BYTES,
    SINGLE_HEADER_BYTES,
    SINGLE_LAYOUT,
)
from unisono.engine.totem.wire.srp import TYPE_MCAST, TYPE_OFFSET, Mcast


class TotemFastPath:
    """Shortcuts through `Ordering`, `TokenHold` and `Delivery`; it has no state of its own."""

    __slots__ = ("_context", "_deadlines", "_delivery", "_effects", "_hold", "_ordering", "_sender")

    def __init__(
        self,
        context: Context,
        ordering: Ordering,
        delivery: Delivery,
        hold: TokenHold,
        sender: TokenSender,
    ) -> None:
        self._context = context
        self._effects = context.effects
        self._deadlines = context.timers.deadlines
        self._ordering = ordering
        self._delivery = delivery
        self._hold = hold
        self._sender = sender

    def try_fast_send(self, group: bytes, payload: Buffer, now: Nanos) -> list[object] | None:
        """Send one agreed message immediately if the token is held here and nothing is queued.

        Returns:
            The effects that `submit` followed by `drain` would produce, with the local delivery
            first, or None if the caller must use `submit`.
        """
        ordering, hold = self._ordering, self._hold
        token, store, flow, delivery = hold.token, ordering.store, ordering.flow, self._delivery
        if (
            token is None
            or store is None
            or not ordering.all_unisono
            or ordering.is_leaving
            or ordering.queue.bytes_waiting
            or delivery.syncing
            or delivery.waiting
            or self._effects
            or self._deadlines[Timer.TOKEN] <= now  # the process may have been paused
        ):
            return None
        last = token.seq
        length = PREFIX_BYTES + len(group) + len(payload)
        sent = hold.sent + 1
        remaining = flow.window - hold.sent - max(0, token.fcc - flow.my_trc)
        if (
            length > ordering.queue.part_bytes_max
            or length + LENGTH_BYTES > ordering.congestion.frame_bytes
            or ordering.sent_bytes >= ordering.congestion.budget_bytes
            or not last == token.aru == store.aru == store.high == store.delivered
            or token.aru_addr
            or flow.my_pbl
            or remaining <= 0
            or sent >= flow.window  # the token must be forwarded after this message
            or (last - store.released) & SEQ_MASK > STORED_MESSAGES_MAX - flow.window - remaining
            or seq_less(store.safe_point, store.safe_high)
        ):
            return None
        context, ring = self._context, store.ring
        me = context.me
        seq = (last + 1) & SEQ_MASK
        ordering.this_seqno = number = (ordering.this_seqno + 1) & SEQ_MASK
        header = SINGLE_LAYOUT.pack(
            MCAST_START, me, 0, me, seq, number, *ring, 0, 0, ONE_PART, length, 1, len(group)
        )
        datagram = b"".join((header, group, payload))
        complete = [(group, payload)]
        store.messages[seq] = Mcast(me, me, seq, number, ring, 0, False, datagram, complete)
        store.aru = store.high = store.delivered = seq
        token.seq = token.aru = ordering.last_seq = ordering.own_high = seq
        token.fcc += 1
        flow.my_trc += 1
        ordering.last_origin = me
        ordering.seq_unchanged = hold.idle_rotations = 0
        hold.sent = sent
        ordering.sent_bytes += len(datagram)
        end = hold.held_since + hold.max_ns()
        self._deadlines[Timer.HOLD] = min(now + HOLD_INITIAL_NS, end)
        context.counters["messages_sent"] += 1
        delivered = Delivered(me, group, memoryview(payload), ring, Seq(seq))
        return [delivered, SendAll([datagram]), Log(LogEvent.TOKEN_USED, seq, 1)]

    def try_fast_receive(
        self, datagram: Buffer, _source: NodeId | None, _now: Nanos
    ) -> Delivered | None:
        """Deliver a datagram immediately if it holds the next message, unfragmented and agreed.

        Returns:
            The delivery that `receive` followed by `drain` would produce, or None if the caller
            must use `receive`.
        """
        ordering, sender = self._ordering, self._sender
        store, delivery = ordering.store, self._delivery
        size = len(datagram)
        if (
            size < SINGLE_HEADER_BYTES
            or datagram[TYPE_OFFSET] != TYPE_MCAST
            or not ordering.is_operational
            or store is None
            or self._hold.token is not None
            or delivery.syncing
            or delivery.waiting
            or self._effects
            or self._context.to_self
        ):
            return None
        (
            start, origin, target, system_from, seq, number, rep, ring_seq, node_id, guarantee,
            packet, length, groups, name_bytes,
        ) = SINGLE_LAYOUT.unpack_from(datagram)  # fmt: skip
        ring = store.ring
        name_end = SINGLE_HEADER_BYTES + name_bytes
        if (
            start != MCAST_START
            or packet != ONE_PART
            or ring_seq != ring.seq
            or rep != ring.rep
            or guarantee
            or groups != 1
            or length != size - PART_START
            or name_end > size
            or not (seq - 1) & SEQ_MASK == store.aru == store.high == store.delivered
            or (seq - store.released) & SEQ_MASK > STORED_MESSAGES_MAX
            or origin in delivery.assembler.partial
        ):
            return None
        store.messages[seq] = Mcast(
            origin, system_from, seq, number, ring, 0, False, datagram, None, node_id, target
        )
        store.aru = store.high = store.delivered = seq
        self._context.counters["messages_received"] += 1
        ordering.last_origin = system_from
        if sender.wanted_by or sender.needed_by:
            sender.wanted_by.discard(system_from)
            sender.needed_by.discard(system_from)
        view = memoryview(datagram)
        group = bytes(view[SINGLE_HEADER_BYTES:name_end])
        return Delivered(origin, group, view[name_end:], ring, Seq(seq))
