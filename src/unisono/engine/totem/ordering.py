"""The total ordering protocol: what a member does while it has the token.

It answers retransmit requests, adds its own, assigns sequence numbers to its queued messages and
updates the token's aru and flow control fields. Only the next token of the current ring may have
any of these effects. `Ordering.visit` performs them, and every message enters the store through
`accept` or `sequence`.

This module decides neither when the token moves on nor when the membership changes; see
`token_visit` and `ring`. It follows message_handler_orf_token and message_handler_mcast in
Corosync's exec/totemsrp.c.
"""

from collections.abc import Callable, Sequence
from typing import Final

from unisono._base.ids import (
    NO_NODE,
    SEQ_BEFORE_FIRST,
    SEQ_MASK,
    Buffer,
    Nanos,
    NodeId,
    seq_less,
    seq_min,
)
from unisono._base.log_events import Log, LogEvent
from unisono.engine.limits import (
    STORED_MESSAGES_MAX,
)
from unisono.engine.ring_interface import SyncFinished
from unisono.engine.totem.cargo import Cargo
from unisono.engine.totem.congestion import Congestion
from unisono.engine.totem.context import Context, Input
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.flow_control import FlowControl
from unisono.engine.totem.gaps import Gaps
from unisono.engine.totem.recovery import Recovery
from unisono.engine.totem.retransmission import Retransmission
from unisono.engine.totem.send_queues import SendQueues
from unisono.engine.totem.slices import Slices
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.wire import (
    AGREED,
    SAFE,
    SAFE_WITH_ACKS,
    Mcast,
    Token,
    encode_mcast_header,
)

FLOW_SETTLED_VISITS: Final = 3
"""Number of idle visits after which other members' flow control shares must have drained."""


class Ordering:
    """The local member's state in the total ordering protocol."""

    __slots__ = (
        "_context", "_delivery", "_effects", "_gaps", "_retransmission", "_slices", "cargo",
        "congestion", "flow", "queues",
        "all_unisono", "is_optimized", "level", "members", "recovery", "store", "successor",
        "_this_seqno", "had_unsafe", "last_aru", "last_origin", "last_seq", "own_high", "resent",
        "sent_bytes", "seq_unchanged", "token_seq",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        store: SortQueue,
        *,
        queues: SendQueues,
        delivery: Delivery,
        flow: FlowControl,
        congestion: Congestion,
        cargo: Cargo,
        gaps: Gaps,
        retransmission: Retransmission,
        slices: Slices,
    ) -> None:
        self._context = context
        self._effects = context.effects
        self.queues = queues
        self._delivery = delivery
        self.flow = flow
        self.congestion = congestion
        self.cargo = cargo
        self._gaps = gaps
        self._retransmission = retransmission
        self._slices = slices

        # -- the ring whose token was last accepted --
        self.store: SortQueue | None = store
        """Its messages, which keep arriving during gather. It is None from a commit or an abandoned
        recovery until the next recovery, and multicasts are then dropped."""
        self.recovery: Recovery | None = None
        """The source of our messages in the recovery state, in place of `queues`."""
        self.members: tuple[NodeId, ...] = ()
        self.successor = context.me
        """The member to which this node passes the token."""
        self.all_unisono = False
        """Whether the sync has shown that every member runs Unisono, and so has our extensions."""
        self.is_optimized = False
        """Whether the token need not move as Corosync expects: `all_unisono`, or a ring of one."""
        self.level = 0
        """The ring level that the sync has agreed on, which selects the later extensions."""

        # -- the last visit, and the hold that may have followed it --
        self.token_seq: int = SEQ_BEFORE_FIRST
        """The token's hop count on arrival, by which a duplicate is recognised."""
        self.last_aru = 0
        """The token's aru on arrival."""
        self.last_seq = 0
        """The token's seq, including the messages that we have added to it."""
        self.had_unsafe = False
        """Whether safe messages were still unconfirmed when the token arrived."""
        self.sent_bytes = 0
        """The size of the new messages that we have sent."""
        self.resent = 0
        """The number of messages that we have retransmitted."""

        # -- the latest messages --
        self.seq_unchanged = 0
        """The number of token visits since any member last sent a message."""
        self.last_origin: NodeId = NO_NODE
        """The sender of the message with the highest sequence number."""
        self.own_high = 0
        """The sequence number of this node's latest message."""
        self._this_seqno = 0
        """The number of packets that this node has sent on all rings, which their headers carry."""

    # -- ring changes -----------------------------------------------------------------------------

    def begin(self, members: tuple[NodeId, ...], recovery: Recovery, now: Nanos) -> None:
        """Reset for a new ring, whose first rotations recover the old ring's messages."""
        self.members = members
        self.successor = members[(members.index(self._context.me) + 1) % len(members)]
        self.recovery = recovery
        self.store = recovery.store
        self.token_seq = SEQ_BEFORE_FIRST
        self.last_aru = 0
        self.last_seq = 0
        self.sent_bytes = 0
        self.seq_unchanged = 0
        self.last_origin = NO_NODE
        self.own_high = 0
        self.cargo.was_loaded = False
        self.congestion.begin(now)
        self.flow.begin()
        self._gaps.reset(now)
        self._retransmission.begin(len(members), may_slice=recovery.may_slice)
        self._slices.begin()
        self.level = 0
        self._set_all_unisono(all_unisono=False)

    def begin_sync(self) -> None:
        """End recovery and start sending from the sync queue."""
        self.recovery = None
        self.queues.begin_sync()

    def sync_finished(self, result: SyncFinished) -> None:
        """Send application messages again, with our extensions if all members have them."""
        self.queues.end_sync(all_unisono=result.all_unisono)
        self.level = result.level
        self._set_all_unisono(all_unisono=result.all_unisono)

    def _set_all_unisono(self, *, all_unisono: bool) -> None:
        self.all_unisono = all_unisono
        self.is_optimized = all_unisono or len(self.members) == 1
        self.queues.application.is_dense = all_unisono
        self.flow.set_window(self._context.settings, all_unisono=all_unisono)

    def end(self) -> None:
        """Keep what an unfinished recovery has exchanged, since the ring is being abandoned."""
        if self.recovery is not None:
            # Another member may have completed recovery and delivered the exchanged messages.
            self.recovery.unwrap()
            self.recovery = None
            self.store = None

    # -- the token --------------------------------------------------------------------------------

    def is_next(self, token: Token) -> bool:
        """Return True if `token` is the expected one, and neither a duplicate nor invalid.

        The udp and udpu transports do not authenticate, so any field may be forged. A token that
        members observing the window cannot have produced is dropped. Its sender retransmits it, or
        a new ring forms.
        """
        # Every member increments token_seq, so one rotation adds the number of members. Less means
        # a duplicate, or a forged second token that would otherwise circulate indefinitely.
        floor = self.token_seq
        if floor != SEQ_BEFORE_FIRST:
            floor = (floor + len(self.members) - 1) & SEQ_MASK
        if not seq_less(floor, token.token_seq):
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

    def _is_plausible(self, token: Token, store: SortQueue) -> bool:
        """Return True if members that observe the window can have produced `token`."""
        seq = token.seq
        if token.recall_hops:
            if token.recall_hops >= len(self.members) or self.recovery is not None:
                return False
            if seq_less(seq, store.high):
                return (store.high - token.aru) & SEQ_MASK <= STORED_MESSAGES_MAX
        return (
            (seq - store.released) & SEQ_MASK <= 2 * STORED_MESSAGES_MAX
            and (seq - token.aru) & SEQ_MASK <= STORED_MESSAGES_MAX  # implies aru <= seq
            and ((seq - store.aru) & SEQ_MASK <= STORED_MESSAGES_MAX or seq_less(seq, store.aru))
            and not seq_less(seq, store.delivered)  # either the token or a message is forged
        )

    def visit(
        self,
        token: Token,
        store: SortQueue,
        now: Nanos,
        request_acks: Callable[[Token, SortQueue], bool],
    ) -> Input | None:
        """Process the token without forwarding it, and return the input for `Ring`, if any."""
        recovery = self.recovery
        flow = self.flow
        slices = self._slices
        # On most visits every member has every message, and none is waiting to become safe.
        is_settled = (
            token.aru == token.seq == store.aru == store.high
            and store.safe_high == store.released
            and not (token.aru_addr or token.rtr or slices.unsent or slices.received or recovery)
        )
        may_carry = self.all_unisono and self._is_taking_turns(token, store)
        self.cargo.was_loaded = bool(token.cargo)
        self.sent_bytes = 0
        self.resent = 0
        self._track_idle(token)

        # A member that the token has yet to reach may still lower the aru. The minimum over two
        # consecutive visits has reached every member: it is safe and will not be requested again.
        previous_aru = self.last_aru
        self.last_aru = token.aru
        self.had_unsafe = not is_settled and store.has_unsafe(token.seq)
        store.safe_point = seq_min(token.aru, previous_aru)
        if recovery is None:
            store.release(seq_min(store.safe_point, store.delivered))

        # Retransmit, and then send new messages with what is left of the allowance.
        backlog = self.backlog()
        allowed = flow.allowance(token, backlog) if backlog or not is_settled else 0
        if not is_settled:
            self._repair(token, store, allowed, now)
        messages: list[Mcast] = []
        if backlog:
            allowed = flow.limit_to_store(token, store, allowed - self.resent)
            if recovery is None:
                messages = self.originate(token, store, allowed, request_acks)
            else:
                messages = self._originate_old(token, recovery, allowed)
            backlog = self.backlog()
        self._effects.append(Log(LogEvent.TOKEN_VISITED, token.seq, len(messages)))

        # Update the token, and put out the messages.
        flow.count(token, self.resent + len(messages), backlog)
        if is_settled:
            token.aru = token.seq
        else:
            self.update_aru(token, store)
        if recovery is None:
            self._delivery.deliver(store)  # serve local clients first, since sending is slower
        if messages or token.cargo:
            self.cargo.send(token, messages, self.successor, may_carry=may_carry)
        self.token_seq = token.token_seq
        token.token_seq = (token.token_seq + 1) & SEQ_MASK
        if is_settled:
            self._gaps.reset(now)
            return None
        return self._judge_progress(token, previous_aru, now)

    def pass_recall(self, token: Token, store: SortQueue) -> None:
        """Do the part of a visit that needs no right to send; see `loans`.

        The aru must pass no member unchecked, or a message that this one lacks could become safe.
        """
        self.last_aru = token.aru
        self.seq_unchanged = 0
        self.catch_up(token, store)
        self.token_seq = token.token_seq
        token.token_seq = (token.token_seq + 1) & SEQ_MASK

    def catch_up(self, token: Token, store: SortQueue) -> None:
        """Tell a token of the messages that were numbered without it, and of our backlog."""
        if seq_less(token.seq, store.high):
            token.seq = store.high
        self.update_aru(token, store)
        self.flow.count(token, self.flow.my_trc, self.backlog())

    def _judge_progress(self, token: Token, previous_aru: int, now: Nanos) -> Input | None:
        """Return the input for `Ring` if recovery is complete, or if the ring is stuck."""
        if self.recovery is None:
            if self._gaps.has_failed(token, previous_aru, now, is_alone=len(self.members) == 1):
                return Input.RECEIVE_FAILED
        elif self.recovery.is_stuck(token, now):
            return Input.RECOVERY_STUCK
        elif self.recovery.on_token(token):
            return Input.RECOVERED
        return None

    def _repair(self, token: Token, store: SortQueue, allowed: int, now: Nanos) -> None:
        """Answer the token's retransmit requests, and add our own.

        Retransmissions go before new messages and share their allowance, because one member's gap
        delays safe delivery for all.
        """
        if seq_less(token.seq, store.high):
            store.discard_above(token.seq)  # free the sequence numbers that we are about to assign
        if token.rtr or self._slices.unsent:
            is_silent = self.seq_unchanged > self._context.settings.seqno_unchanged_const
            self.resent = self._retransmission.answer(
                token, store, allowed, now, is_silent=is_silent
            )
        if self._slices.received:
            self._slices.prune(store)
        self._gaps.request(token, store, now)

    def _is_taking_turns(self, token: Token, store: SortQueue) -> bool:
        """Return True if this node and others keep sending, so that the token keeps rotating.

        What follows a safe message is typically a replica's reply, for which a multicast is faster.
        """
        if token.seq == self.last_seq:
            return False
        if token.cargo or self.cargo.was_loaded:
            return True
        return self.sent_bytes > 0 and store.safe_high == store.released

    def _track_idle(self, token: Token) -> None:
        """Count the visits without a new message, and clear stale flow control shares."""
        if self.seq_unchanged >= FLOW_SETTLED_VISITS:
            self.flow.drop_stale_shares(token)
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
        queue = self.queues.current
        congestion = self.congestion
        while (
            queue.bytes_waiting
            and len(messages) < allowed
            and self.sent_bytes < congestion.budget_bytes
        ):
            packet = queue.next_packet(congestion.frame_bytes)
            assert packet is not None, "a queue with waiting bytes is not empty"
            if not packet.safe:
                guarantee = AGREED
            elif not queue and request_acks(token, store):
                guarantee = SAFE_WITH_ACKS
            else:
                guarantee = SAFE
            message = self.sequence(token, store, packet.buffers, packet.complete, guarantee)
            if message is not None:
                messages.append(message)
        return messages

    def _originate_old(self, token: Token, recovery: Recovery, allowed: int) -> list[Mcast]:
        """Encapsulate up to `allowed` messages of the old ring, and return them."""
        messages: list[Mcast] = []
        pending = recovery.old_messages
        budget = self.congestion.budget_bytes
        while pending and len(messages) < allowed and self.sent_bytes < budget:
            message = self.sequence(token, recovery.store, [pending.popleft()], None, AGREED)
            if message is not None:
                messages.append(message)
        return messages

    def sequence(
        self,
        token: Token,
        store: SortQueue,
        body: Sequence[Buffer],
        complete: list[tuple[bytes, memoryview]] | None,
        guarantee: int,
    ) -> Mcast | None:
        """Give a packet the token's next sequence number, store it and return it.

        `complete` lists the messages that end in the packet, and is None if `body` is a message of
        the old ring. The result is None if a forged message has taken the number.
        """
        me = self._context.me
        seq = (token.seq + 1) & SEQ_MASK
        token.seq = seq
        self.own_high = seq
        number = (self._this_seqno + 1) & SEQ_MASK
        self._this_seqno = number
        is_old = complete is None
        # The header is encoded from the message, so its datagram is filled in afterwards.
        message = Mcast(me, me, seq, number, store.ring, guarantee, is_old, b"", complete)
        datagram = b"".join((encode_mcast_header(message), *body))
        message.datagram = datagram
        if not store.add(message):
            return None
        self.sent_bytes += len(datagram)
        self.last_origin = me
        self._context.counters["messages_sent"] += 1
        if not is_old:
            self.last_seq = seq
            self.seq_unchanged = 0
        return message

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

    # -- other members' messages ------------------------------------------------------------------

    def accept(self, messages: Sequence[Mcast], store: SortQueue) -> bool:
        """Store a run of received messages, and return True if any of them is new."""
        high = store.high
        count = len(messages)
        for message in messages:
            if store.add(message):
                continue
            count -= 1
            if not store.fits(message.seq):
                if seq_less(store.high, message.seq):
                    log = Log(LogEvent.MESSAGE_OUT_OF_WINDOW, message.system_from, message.seq)
                    self._effects.append(log)
            elif not seq_less(self.last_seq, message.seq):  # or the network has duplicated it
                self.congestion.on_retransmission(message, store)
        if store.high != high:
            self.last_origin = store.messages[store.high].system_from
        self._context.counters["messages_received"] += count
        return count > 0

    # -- our own messages -------------------------------------------------------------------------

    def backlog(self) -> int:
        """Return the number of queued packets, which is our share of the token's backlog."""
        if self.recovery is not None:
            return len(self.recovery.old_messages)
        queue = self.queues.current
        return queue.packets if queue.bytes_waiting else 0

    @property
    def holder(self) -> NodeId:
        """The member that holds the idle token if the ring `is_optimized`: the last sender."""
        origin = self.last_origin
        return origin if origin in self.members else self.members[0]

    @property
    def needs_token(self) -> bool:
        """Whether this node has messages to send or retransmissions to request."""
        store = self.store
        return bool(self.queues.current) or (store is not None and store.aru != store.high)

    @property
    def is_beside_corosync(self) -> bool:
        """Whether the sync has finished and found a member that runs Corosync.

        Such a member discards a leave message that it reads together with a token, so this node
        must then keep the token when it leaves.
        """
        return not self.queues.is_syncing and not self.all_unisono

    def is_flushed(self) -> bool:
        """Return True if the queues are empty and all members have received our messages."""
        store = self.store
        if self.queues.application or self.queues.current or store is None:
            return False
        return not store.fits(self.own_high) or not seq_less(store.safe_point, self.own_high)
