"""Holding the token, so that an idle ring does not spin and a lone sender need not wait."""

from typing import Final

from unisono._base.ids import MS, Buffer, Nanos, NodeId, seq_less
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ring_interface import Delivered, SendAll
from unisono.engine.totem.acknowledgements import ACK_TIMEOUT_NS, Acknowledgements
from unisono.engine.totem.batching import Batching
from unisono.engine.totem.context import NEVER, Context, Effect, Timer
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.loans import Loans, Role
from unisono.engine.totem.membership import Membership
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.token_sender import TokenSender
from unisono.engine.totem.wire import (
    AGREED,
    LENGTH_BYTES,
    PREFIX_BYTES,
    Loan,
    Token,
    encode_single_header,
)

HOLD_INITIAL_NS: Final = 50 * MS
"""How long the most recent sender holds the token; doubled after each idle rotation."""


class TokenHold:
    """Decides whether to hold the token after a visit, and sends while it is held.

    On a ring with Corosync members, the representative holds the token once nothing has been sent
    for seqno_unchanged_const rotations, as in exec/totemsrp.c. On other rings the most recent
    sender holds it, because that member is the most likely to send again and can then do so
    immediately. It does so only after a rotation in which no other member has sent, so the token
    keeps moving while members take turns, and a member that has sent can count on its return.

    Our own holds are always short enough that the previous member does not retransmit the token.

    Attributes:
        token: The token while this node holds it and may send, otherwise None. A borrower holds a
            stand-in, and a lender nothing; see `loans`.
        held_since: When the current hold began; for a borrower, the earliest that it can have.
        sent: The number of packets sent during the current hold, by any member.
        idle_rotations: Consecutive idle rotations, each of which doubles the next hold.
    """

    __slots__ = (
        "_acks", "_batching", "_context", "_deadlines", "_delivery", "_loans", "_membership",
        "_ordering", "_sender", "held_since", "idle_rotations", "sent", "token",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        membership: Membership,
        ordering: Ordering,
        delivery: Delivery,
        *,
        sender: TokenSender,
        acks: Acknowledgements,
        batching: Batching,
        loans: Loans,
    ) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._membership = membership
        self._ordering = ordering
        self._delivery = delivery
        self._sender = sender
        self._acks = acks
        self._batching = batching
        self._loans = loans
        self.token: Token | None = None
        self.held_since = 0
        self.sent = 0
        self.idle_rotations = 0

    def hold_or_forward(
        self, token: Token, store: SortQueue, now: Nanos, *, is_shared: bool
    ) -> None:
        """Hold or forward the token after a visit.

        `is_shared` says whether another member has sent since the previous visit, or may expect the
        token because it had cargo then or was to keep moving.
        """
        ordering = self._ordering
        if self._membership.is_leaving and self.is_kept_for_leave and ordering.is_flushed():
            self._sender.restart_timers(now)
            return
        duration_ns = 0
        if is_shared and ordering.all_unisono and not self._acks.is_requested:
            self.idle_rotations = 0
        elif self._membership.is_operational:
            duration_ns = self._duration_ns(token, store)
        if duration_ns and not self._sender.wanted_by:
            self._begin_hold(token, duration_ns, now)
        else:
            self.forward(token, now)

    def forward(self, token: Token, now: Nanos) -> None:
        """Send the token to the next member, which ends any hold."""
        self.token = None
        self._deadlines[Timer.HOLD] = NEVER
        self._sender.forward(token, now)

    @property
    def has_real_token(self) -> bool:
        """Whether the token waits here, lent or not, and `release` would forward it."""
        role = self._loans.role
        return role is Role.LENDER or (role is Role.NONE and self.token is not None)

    @property
    def is_kept_for_leave(self) -> bool:
        """Whether this node must have the token when it leaves, and not pass it on."""
        return self._membership.is_operational and self._ordering.is_beside_corosync

    def _begin_hold(self, token: Token, duration_ns: int, now: Nanos) -> None:
        token.keeps_moving = False
        self.token = token
        self.held_since = now
        self.sent = 0
        # The rotation has used up part of the time within which the leases need the token.
        left_ns = self._sender.forwarded_at + self._context.hold_ns_max - now
        self._deadlines[Timer.HOLD] = now + min(duration_ns, max(left_ns, HOLD_INITIAL_NS))
        self._deadlines[Timer.RETRANSMIT] = NEVER

    def release(self, now: Nanos) -> None:
        """End this node's part in the hold, if it has one."""
        store = self._ordering.store
        if store is None:
            return
        if self._loans.role is Role.LENDER:
            self.forward(self._loans.begin_recall(store), now)
        elif self._loans.role is Role.BORROWER:
            self._finish_loan(store, now)
        elif self.token is not None:
            self.forward(self.token, now)

    def _finish_loan(self, store: SortQueue, now: Nanos) -> None:
        """Stop using a loan. The lender sees for itself when the window or the time is up."""
        self.token = None
        self._deadlines[Timer.HOLD] = NEVER
        self._loans.role = Role.FINISHED
        if (
            self._ordering.needs_token
            or store.has_unsafe(store.high)
            or self._membership.is_leaving
        ):
            self._sender.cancel_hold(now)

    def try_lend(self, node: NodeId, now: Nanos) -> bool:
        """Lend the held token to `node`, or return False if there is none or it has to rotate."""
        self.send_queued(now)
        token = self.token
        store = self._ordering.store
        if token is None or store is None or not self._loans.is_allowed:
            return False
        allowance = self._ordering.flow.remaining_during_hold(token, self.sent)
        if allowance <= 0 or store.has_unsafe(token.seq):
            return False
        self.token = None
        self._loans.lend(token, node, allowance)
        if self._loans.role is Role.LENDER:
            self.extend(store, now)
        else:
            self._deadlines[Timer.HOLD] = NEVER
        return True

    def may_last(self, now: Nanos) -> bool:
        """Return False if a hold that began when the token left here would have to be over.

        Each borrower checks that by its own clock. Members that are cut off from the lender would
        otherwise go on lending to each other, and order messages for longer than a holder can.
        """
        return now < self._sender.forwarded_at + self.max_ns()

    def on_loan(self, loan: Loan, now: Nanos) -> None:
        """Send the queued messages with a loan, and go on holding it."""
        store = self._ordering.store
        if store is None or loan.sender not in self._ordering.members:
            return
        token = self._loans.accept(loan, store) if self.may_last(now) else None
        if token is None:
            return
        self.token = token
        self.sent = max(0, self._ordering.flow.window - loan.allowance)
        if self._loans.role is Role.BORROWER:
            self.held_since = self._sender.forwarded_at  # see `may_last`
        self.send_queued(now)
        if not self._ordering.needs_token:
            self._deadlines[Timer.TOKEN_REQUEST] = NEVER

    def on_borrowed_message(self, store: SortQueue, now: Nanos) -> None:
        """As the lender, extend or end the hold as if this node had sent the message."""
        if self._loans.is_used_up(store):
            self.release(now)
        else:
            self.extend(store, now)

    def extend(self, store: SortQueue, now: Nanos) -> None:
        """Keep holding the token for further messages or for acknowledgements."""
        timeout = ACK_TIMEOUT_NS if seq_less(store.safe_point, store.safe_high) else HOLD_INITIAL_NS
        self._deadlines[Timer.HOLD] = min(now + timeout, self.held_since + self.max_ns())

    def send_queued(self, now: Nanos) -> None:
        """Send queued messages if the token is held here, then extend or end the hold."""
        token = self.token
        ordering = self._ordering
        store = ordering.store
        if token is None or store is None or not ordering.queues.current:
            return
        flow = ordering.flow
        effects = self._context.effects
        was_unsafe = store.has_unsafe(token.seq)
        allowed = flow.limit_to_store(token, store, flow.allowance_during_hold(token, self.sent))
        messages = ordering.originate(token, store, allowed, self._acks.try_request)
        if not messages:
            self.release(now)
            return
        effects.append(Log(LogEvent.TOKEN_USED, token.seq, len(messages)))
        self.sent += len(messages)
        self.idle_rotations = 0
        flow.count(token, flow.my_trc + len(messages), ordering.backlog())
        ordering.update_aru(token, store)
        self._delivery.deliver(store)
        effects.append(SendAll([bytes(message.datagram) for message in messages]))
        is_unsafe = store.has_unsafe(token.seq)
        if (
            self.sent >= flow.window
            or not ordering.is_optimized
            or ordering.queues.current
            or (is_unsafe and not self._acks.is_requested)
        ):
            self.release(now)
        elif not (was_unsafe and is_unsafe):  # an earlier ack may be lost, so keep its deadline
            self.extend(store, now)

    def try_send(self, group: bytes, payload: Buffer, now: Nanos) -> list[Effect] | None:
        """Do for one agreed message what `send_queued` would, but without queueing and packing it.

        It must be the only message, fit in a packet and leave the token here. A lone client is
        waiting for this work, and the queue would add a third to what the message costs the ring.

        Returns:
            The delivery, the multicast and a log event, or None if nothing has been done.
        """
        token = self.token
        ordering = self._ordering
        delivery = self._delivery
        store = ordering.store
        flow = ordering.flow
        congestion = ordering.congestion
        if token is None or store is None:
            return None
        length = PREFIX_BYTES + len(group) + len(payload)
        if (
            # Every earlier message must be delivered here, and have reached every member.
            not token.seq == token.aru == store.delivered == store.high
            or token.aru_addr
            or store.has_unsafe(token.seq)
            # The message must not overtake a queued message or an undrained effect.
            or ordering.queues.application.bytes_waiting
            or delivery.syncing
            or delivery.waiting
            or self._context.effects
            # The token must stay here, and must not have been given up during a pause.
            or not ordering.all_unisono
            or self._membership.is_leaving
            or self._deadlines[Timer.TOKEN] <= now
            # The message must fit in a frame, and within the limits of both windows.
            or length + LENGTH_BYTES > congestion.frame_bytes
            or ordering.sent_bytes >= congestion.budget_bytes
            or self.sent + 1 >= flow.window
            or not flow.limit_to_store(token, store, flow.remaining_during_hold(token, self.sent))
        ):
            return None
        body = (encode_single_header(group, length), payload)
        data = memoryview(payload)
        message = ordering.sequence(token, store, body, [(group, data)], AGREED)
        assert message is not None, "no stored message is above the token's seq"
        seq = message.seq
        token.aru = seq
        store.delivered = seq
        self.sent += 1
        self.idle_rotations = 0
        flow.count(token, flow.my_trc + 1, 0)
        self.extend(store, now)
        return [
            Delivered(message.origin, group, data, store.ring, seq),
            SendAll([bytes(message.datagram)]),
            Log(LogEvent.TOKEN_USED, seq, 1),
        ]

    def _duration_ns(self, token: Token, store: SortQueue) -> int:
        """Return how long to hold the token after this visit, or 0 to forward it immediately."""
        settings = self._context.settings
        ordering = self._ordering
        if self._membership.is_leaving:
            # On a ring of one with an empty queue, the token would only spin.
            is_idle = len(ordering.members) == 1 and not ordering.queues.current
            return HOLD_INITIAL_NS if is_idle else 0
        is_repairing = bool(token.rtr or ordering.resent)
        if is_repairing and (ordering.is_optimized or settings.cancel_token_hold_on_retransmit):
            return 0
        if ordering.is_optimized:
            return self._last_sender_duration_ns(token, store)
        is_idle = ordering.seq_unchanged > settings.seqno_unchanged_const
        return settings.hold_ns if is_idle and store.ring.rep == self._context.me else 0

    def _last_sender_duration_ns(self, token: Token, store: SortQueue) -> int:
        """Return the hold time on a ring without Corosync members.

        The token is held only once its aru has reached its seq, so no member needs it to request a
        retransmission. Unless acknowledgements were requested, safe messages must have been safe
        here for a whole rotation, so that the other members know it too.
        """
        ordering = self._ordering
        is_idle = (
            not self._batching.is_active
            and not ordering.queues.current
            and token.aru == token.seq
            and not seq_less(store.aru, token.seq)
            and token.backlog <= ordering.flow.my_pbl
            and (
                self._acks.is_requested or not (ordering.had_unsafe or store.has_unsafe(token.seq))
            )
        )
        if not is_idle or ordering.holder != self._context.me:
            self.idle_rotations = 0
            return 0
        if store.has_unsafe(token.seq):
            return ACK_TIMEOUT_NS
        limit = self.max_ns()
        duration = min(HOLD_INITIAL_NS << self.idle_rotations, limit)
        if duration < limit:
            self.idle_rotations += 1
        return duration

    def max_ns(self) -> int:
        """Return the longest hold, which is well below the other members' retransmit timeout."""
        return min(self._context.settings.token_retransmit_ns // 2, self._context.hold_ns_max)
