"""The total ordering protocol of the Totem paper.

The member that has the token answers retransmit requests, adds its own, assigns sequence numbers to
its queued messages and updates the token's aru and flow control fields. Only the next token of the
current ring may have any of these effects.

This module decides neither when the token moves on nor when the membership changes; see
`token_visit` and `ring`. It follows message_handler_orf_token and message_handler_mcast in
Corosync's exec/totemsrp.c.
"""

from collections.abc import Callable
from typing import Final

from unisono._base.ids import (
    NO_NODE,
    SEQ_BEFORE_FIRST,
    Nanos,
    NodeId,
    seq_add,
    seq_distance,
    seq_less,
    seq_min,
)
from unisono._base.log_events import Log, LogEvent
from unisono.engine.limits import STORED_MESSAGES_MAX
from unisono.engine.ring_interface import SendAll, SyncFinished
from unisono.engine.totem.congestion import Congestion
from unisono.engine.totem.context import Context
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.flow_control import FlowControl
from unisono.engine.totem.recovery import Recovery
from unisono.engine.totem.retransmission import Retransmission
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.states import Input
from unisono.engine.totem.totempg_send import SendQueue, packet_capacity
from unisono.engine.totem.wire.srp import SAFE_WITH_ACKS, Mcast, Token, encode_mcast_header

FLOW_SETTLED_VISITS: Final = 3
"""Number of idle visits after which other members' flow control shares must have drained."""


class Ordering:
    """The local member's state in the total ordering protocol.

    Attributes:
        store: The messages of the ring that this node is on or is forming. None while multicasts
            are not accepted.
        all_unisono: Whether every member is known to run Unisono.
        is_optimized: Whether our extensions may be used, because there is no Corosync member.
        may_carry: Whether all members accept messages that travel with the token.
        was_loaded: Whether the token arrived or left with cargo on the last visit. If so, it
            completes another rotation before any member holds it.
        successor: The member to which this node passes the token.
        sync_queue: Messages of the sync protocol. Nothing else is sent while `syncing` is set.
        seq_unchanged: The number of token visits since any member last sent a message.
        last_origin: The sender of the message with the highest sequence number.
        own_high: The sequence number of this node's latest message.
        had_unsafe: Whether safe messages were still unconfirmed when the token last arrived.
        sent_bytes: Bytes of new messages sent since the start of the last visit.
    """

    __slots__ = (
        "_context", "_delivery", "_effects", "all_unisono", "congestion", "flow", "had_unsafe",
        "is_leaving", "is_operational", "is_optimized", "last_aru", "last_origin", "last_seq",
        "may_carry", "members", "own_high", "queue", "recovery", "retransmission", "sent_bytes",
        "seq_unchanged", "store", "successor", "sync_queue", "syncing", "this_seqno", "token_seq",
        "was_loaded",
    )  # fmt: skip

    def __init__(self, context: Context, delivery: Delivery, store: SortQueue) -> None:
        self._context = context
        self._effects = context.effects
        self._delivery = delivery
        capacity = packet_capacity(context.settings.net_mtu_bytes)
        self.congestion = Congestion(capacity, context.effects)
        self.retransmission = Retransmission(context, self.congestion)
        self.flow = FlowControl(context.settings, context.effects)

        self.store: SortQueue | None = store
        self.recovery: Recovery | None = None
        self.members: tuple[NodeId, ...] = ()
        self.is_operational = False
        self.is_leaving = False
        self.all_unisono = False
        self.is_optimized = False
        self.may_carry = self.was_loaded = False
        self.successor = context.me

        self.queue = SendQueue(capacity)
        self.sync_queue = SendQueue(capacity)
        self.syncing = True

        self.token_seq: int = SEQ_BEFORE_FIRST
        self.last_aru = 0
        self.last_seq = 0
        self.seq_unchanged = 0
        self.last_origin: NodeId = NO_NODE
        self.own_high = 0
        self.this_seqno = 0
        self.had_unsafe = False
        self.sent_bytes = 0

    # -- ring changes -----------------------------------------------------------------------------

    def begin(self, members: tuple[NodeId, ...], recovery: Recovery, now: Nanos) -> None:
        """Reset for a new ring, whose first rotations recover the old ring's messages."""
        self.members = members
        self.successor = members[(members.index(self._context.me) + 1) % len(members)]
        self.recovery = recovery
        self.store = recovery.store
        self.token_seq = SEQ_BEFORE_FIRST
        self.last_aru = self.last_seq = self.own_high = self.seq_unchanged = self.sent_bytes = 0
        self.last_origin = NO_NODE
        self.may_carry = self.was_loaded = False
        self.congestion.begin(now)
        self.retransmission.begin(now, may_slice=recovery.may_slice)
        self.flow.my_trc = self.flow.my_pbl = 0
        self._set_all_unisono(all_unisono=False)

    def begin_sync(self) -> None:
        """End recovery and start sending from the sync queue."""
        self.recovery = None
        self.is_operational = self.syncing = True
        self.sync_queue.repeat_partial()

    def sync_finished(self, result: SyncFinished) -> None:
        """Switch back to the application queue once the services are in sync."""
        self.syncing = False
        # Ordinary messages submitted during sync go after those that were queued before it.
        self.queue.append_from(self.sync_queue)
        self._set_all_unisono(all_unisono=result.all_unisono)
        self.may_carry = result.all_unisono
        if result.all_unisono:
            # New members missed the first fragments, so resend the whole message. Corosync members
            # expect the remaining fragments instead, which new members drop.
            self.queue.restart_partial()

    def _set_all_unisono(self, *, all_unisono: bool) -> None:
        self.all_unisono = self.queue.is_dense = all_unisono
        self.is_optimized = all_unisono or len(self.members) == 1
        self.flow.set_window(self._context.settings, all_unisono=all_unisono)

    def end(self) -> None:
        """Stop ordering messages on the current ring."""
        self.is_operational = False
        if self.recovery is not None:
            # Another member may have completed recovery and delivered the exchanged messages.
            self.recovery.unwrap()
            self.recovery = self.store = None

    # -- the token --------------------------------------------------------------------------------

    def is_next(self, token: Token) -> bool:
        """Return True if `token` is the expected one, and neither a duplicate nor invalid.

        The udp and udpu transports do not authenticate, so any field may be forged. A token that
        members observing the window cannot have produced is dropped. Its sender retransmits it, or
        a new ring forms.
        """
        if not seq_less(self._token_seq_floor(), token.token_seq):
            self._effects.append(Log(LogEvent.TOKEN_DUPLICATE, token.sender, token.token_seq))
            return False
        store = self.store
        if store is None or not self._is_plausible(token, store):
            self._effects.append(
                Log(
                    LogEvent.DATAGRAM_MALFORMED,
                    token.sender,
                    token.seq,
                    "token has implausible sequence numbers",
                )
            )
            return False
        return True

    def _token_seq_floor(self) -> int:
        """Return the value that the next token's token_seq must exceed.

        Every member increments token_seq, so one rotation adds the number of members. A lower value
        means a duplicate, or a forged second token that would otherwise circulate indefinitely.
        """
        if self.token_seq == SEQ_BEFORE_FIRST:
            return self.token_seq
        return seq_add(self.token_seq, len(self.members) - 1)

    def _is_plausible(self, token: Token, store: SortQueue) -> bool:
        """Return True if members that observe the window can have produced `token`."""
        missing = seq_distance(store.aru, token.seq) if seq_less(store.aru, token.seq) else 0
        return (
            seq_distance(store.released, token.seq) <= 2 * STORED_MESSAGES_MAX
            and seq_distance(token.aru, token.seq) <= STORED_MESSAGES_MAX  # implies aru <= seq
            and missing <= STORED_MESSAGES_MAX
            and not seq_less(token.seq, store.delivered)  # either the token or a message is forged
        )

    def visit(
        self,
        token: Token,
        store: SortQueue,
        now: Nanos,
        request_acks: Callable[[Token, SortQueue], bool],
    ) -> tuple[Input | None, int]:
        """Process the token in the order given by the paper, without forwarding it.

        Returns:
            The resulting input for the membership protocol, if any, and the number of messages
            that were retransmitted.
        """
        recovery, flow = self.recovery, self.flow
        may_carry = self.may_carry and self._is_taking_turns(token, store)
        self.was_loaded = bool(token.cargo)
        self.sent_bytes = resent = 0
        self._track_idle(token)
        if seq_less(token.seq, store.high):
            store.discard_above(token.seq)  # free the sequence numbers that we are about to assign
        # A member that the token has yet to reach may still lower the aru. The minimum over two
        # consecutive visits has reached every member: it is safe and will not be requested again.
        last, self.last_aru = self.last_aru, token.aru
        self.had_unsafe = store.has_unsafe(token.seq)
        store.safe_point = seq_min(token.aru, last)
        if recovery is None:
            store.release(seq_min(store.safe_point, store.delivered))
        # Retransmissions go first, because one member's gap delays safe delivery for all. They
        # share the allowance with new messages.
        allowed = flow.allowance(token, self.backlog())
        if token.rtr or self.retransmission.slices.unsent:
            is_silent = self.seq_unchanged > self._context.settings.seqno_unchanged_const
            resent = self.retransmission.answer(token, store, allowed, is_silent=is_silent)
        self.retransmission.request(token, store, now)
        allowed = flow.limit_to_store(token, store, allowed - resent)
        if recovery is None:
            messages = self.originate(token, store, allowed, request_acks)
        else:
            messages = self._originate_old(token, recovery, allowed)
        self._effects.append(Log(LogEvent.TOKEN_VISITED, token.seq, len(messages)))
        flow.count(token, resent + len(messages), self.backlog())
        self.update_aru(token, store)
        if recovery is None:
            self._delivery.deliver(store)  # serve local clients first, since sending is slower
        if messages or token.cargo:
            self._send(token, messages, may_carry=may_carry)
        self.token_seq = token.token_seq
        token.token_seq = seq_add(token.token_seq, 1)
        if recovery is None:
            failed = self.retransmission.has_failed(
                token, last, now, is_alone=len(self.members) == 1
            )
            return Input.RECEIVE_FAILED if failed else None, resent
        if recovery.is_stuck(token, now):
            return Input.RECOVERY_STUCK, resent
        return Input.RECOVERED if recovery.on_token(token) else None, resent

    def _is_taking_turns(self, token: Token, store: SortQueue) -> bool:
        """Return True if this node and others keep sending, so that the token keeps rotating.

        What follows a safe message is typically a replica's reply, for which a multicast is faster.
        """
        if token.seq == self.last_seq:
            return False
        if token.cargo or self.was_loaded:
            return True
        return self.sent_bytes > 0 and store.safe_high == store.released

    def _send(self, token: Token, new: list[Mcast], *, may_carry: bool) -> None:
        """Add new messages to the token's cargo, or multicast them along with that cargo.

        While members take turns, the token is about to visit them all, and carrying a message saves
        each a datagram and a wake-up. To the protocol, this is merely a multicast that arrives just
        before the token. No later message overtakes the cargo, so it causes no gaps, and it never
        waits in a token that is held for acknowledgements.
        """
        messages, size = [], 0
        for message in (*token.cargo, *new):
            if message.system_from != self.successor or message.system_from == self._context.me:
                messages.append(message)
                size += len(message.datagram)
                may_carry = may_carry and message.guarantee != SAFE_WITH_ACKS
        if not messages or (may_carry and not token.rtr and size <= self.congestion.small_bytes):
            if not token.cargo:
                self._effects.append(Log(LogEvent.TOKEN_LOADED, token.seq))
            token.cargo, self.was_loaded = messages, True
        else:
            token.cargo = ()
            self._effects.append(SendAll([bytes(message.datagram) for message in messages]))

    def _track_idle(self, token: Token) -> None:
        flow = self.flow
        if self.seq_unchanged >= FLOW_SETTLED_VISITS and (not token.rtr or token.fcc > flow.window):
            # Nothing was sent for several rotations, so any remaining count is stale or forged.
            token.fcc = flow.my_trc
            if self.all_unisono:  # a Corosync member would underflow when it subtracts its share
                token.backlog = flow.my_pbl
        if token.seq == self.last_seq:
            self.seq_unchanged += 1
        else:
            self.last_seq = token.seq
            self.seq_unchanged = 0

    def originate(
        self,
        token: Token,
        store: SortQueue,
        allowed: int,
        request_acks: Callable[[Token, SortQueue], bool],
    ) -> list[Mcast]:
        """Sequence and store up to `allowed` queued packets, and return them.

        If the last packet in the queue is safe, `request_acks` decides whether the other members
        are asked to acknowledge it.
        """
        messages: list[Mcast] = []
        queue = self.queue_in_use()
        ring = store.ring
        me = self._context.me
        congestion = self.congestion
        while (
            queue.bytes_waiting
            and len(messages) < allowed
            and self.sent_bytes < congestion.budget_bytes
            and (packet := queue.next_packet(congestion.frame_bytes)) is not None
        ):
            token.seq = seq = seq_add(token.seq, 1)
            self.this_seqno = number = seq_add(self.this_seqno, 1)
            guarantee = 1 if packet.safe else 0
            if guarantee and not queue and request_acks(token, store):
                guarantee = SAFE_WITH_ACKS
            message = Mcast(me, me, seq, number, ring, guarantee, False, b"", packet.complete)
            message.datagram = datagram = b"".join((encode_mcast_header(message), *packet.buffers))
            if store.add(message):
                messages.append(message)
                self.sent_bytes += len(datagram)
            self.own_high = seq
        if messages:
            self.last_origin = me
            self.last_seq = token.seq
            self.seq_unchanged = 0
            self._context.counters["messages_sent"] += len(messages)
        return messages

    def _originate_old(self, token: Token, recovery: Recovery, allowed: int) -> list[Mcast]:
        """Encapsulate up to `allowed` messages of the old ring, and return them."""
        messages: list[Mcast] = []
        store, pending = recovery.store, recovery.old_messages
        me = self._context.me
        budget = self.congestion.budget_bytes
        while pending and len(messages) < allowed and self.sent_bytes < budget:
            token.seq = seq = seq_add(token.seq, 1)
            self.this_seqno = number = seq_add(self.this_seqno, 1)
            message = Mcast(me, me, seq, number, store.ring, 0, True, b"")
            message.datagram = datagram = encode_mcast_header(message) + pending.popleft()
            store.add(message)
            messages.append(message)
            self.sent_bytes += len(datagram)
            self.last_origin = me
            self.own_high = seq
        self._context.counters["messages_sent"] += len(messages)
        return messages

    def update_aru(self, token: Token, store: SortQueue) -> None:
        """Lower the token's aru to ours, or raise it unless another member has lowered it."""
        lowered_by = token.aru_addr
        if (
            seq_less(store.aru, token.aru)
            or lowered_by == 0
            or lowered_by == self._context.me
            or lowered_by not in self.members  # it would never be raised again
        ):
            # The store can be ahead of the token only if a message was forged.
            token.aru = seq_min(store.aru, token.seq)
            token.aru_addr = NO_NODE if token.aru == token.seq else self._context.me

    # -- the send queues --------------------------------------------------------------------------

    def queue_in_use(self) -> SendQueue:
        """Return the queue that the next visit sends from."""
        return self.sync_queue if self.syncing else self.queue

    def backlog(self) -> int:
        """Return the number of queued packets, which is our share of the token's backlog."""
        if self.recovery is not None:
            return len(self.recovery.old_messages)
        queue = self.sync_queue if self.syncing else self.queue
        return queue.bytes_waiting and queue.packets

    @property
    def needs_token(self) -> bool:
        """Whether this node has messages to send or retransmissions to request."""
        store = self.store
        return bool(self.queue_in_use()) or (store is not None and store.aru != store.high)

    @property
    def keeps_token_when_leaving(self) -> bool:
        """Whether this node must keep the token when it announces that it is leaving.

        Corosync members discard a leave message that they read together with a token.
        """
        return self.is_operational and not self.syncing and not self.all_unisono

    def is_flushed(self) -> bool:
        """Return True if the queues are empty and all members have received our messages."""
        store = self.store
        if self.queue or self.queue_in_use() or store is None:
            return False
        return not store.fits(self.own_high) or not seq_less(store.safe_point, self.own_high)
