"""Holding the token on an idle ring instead of circulating it.

On a ring with Corosync members, the representative holds the token once nothing has been sent for
seqno_unchanged_const rotations, as in exec/totemsrp.c. On other rings the most recent sender holds
it, because that member is the most likely to send again and can then do so immediately. It does so
only after a rotation in which no other member has sent, so the token keeps moving while members
take turns, and a member that has sent can count on its return.

Our own holds are always short enough that the previous member does not retransmit the token.
"""

from typing import Final

from unisono._base.ids import (
    MS,
    Nanos,
    seq_less,
)
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ring_interface import SendAll
from unisono.engine.totem.acknowledgements import ACK_TIMEOUT_NS, Acknowledgements
from unisono.engine.totem.batching import Batching
from unisono.engine.totem.context import Context
from unisono.engine.totem.delivery import Delivery
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.timers import NEVER, Timer
from unisono.engine.totem.token_sender import TokenSender
from unisono.engine.totem.wire.srp import Token

HOLD_INITIAL_NS: Final = 50 * MS
"""How long the most recent sender holds the token; doubled after each idle rotation."""


class TokenHold:
    """Decides whether to hold the token after a visit, and sends while it is held.

    Attributes:
        token: The token while this node holds it, otherwise None.
        held_since: When the current hold began.
        sent: The number of packets sent during the current hold.
        idle_rotations: Consecutive idle rotations, each of which doubles the next hold.
    """

    __slots__ = (
        "_acks", "_batching", "_context", "_deadlines", "_delivery", "_ordering", "_sender",
        "held_since", "idle_rotations", "sent", "token",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        ordering: Ordering,
        delivery: Delivery,
        *,
        sender: TokenSender,
        acks: Acknowledgements,
        batching: Batching,
    ) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._ordering = ordering
        self._delivery = delivery
        self._sender = sender
        self._acks = acks
        self._batching = batching
        self.token: Token | None = None
        self.held_since = 0
        self.sent = 0
        self.idle_rotations = 0

    def hold_or_forward(
        self, token: Token, store: SortQueue, now: Nanos, resent: int, *, is_shared: bool
    ) -> None:
        """Hold or forward the token after a visit that retransmitted `resent` messages.

        `is_shared` says whether another member has sent since the previous visit, or may expect the
        token because it had cargo then.
        """
        ordering = self._ordering
        if ordering.is_leaving and ordering.keeps_token_when_leaving and ordering.is_flushed():
            return
        if is_shared and ordering.all_unisono and not self._acks.is_requested:
            duration = self.idle_rotations = 0
        else:
            duration = self._duration_ns(token, store, resent) if ordering.is_operational else 0
        if self._sender.wanted_by:
            duration = 0
        if duration:
            self.token = token
            self.held_since = now
            self.sent = 0
            # The rotation has used up part of the time within which the leases need the token.
            left_ns = self._sender.forwarded_at + self._context.hold_ns_max - now
            self._deadlines[Timer.HOLD] = now + min(duration, max(left_ns, HOLD_INITIAL_NS))
            self._deadlines[Timer.RETRANSMIT] = NEVER
        else:
            self.token = None
            self._deadlines[Timer.HOLD] = NEVER
            self._sender.forward(token, now)

    def release(self, now: Nanos) -> None:
        """Forward the token if this node is holding it."""
        token = self.token
        if token is not None:
            self.token = None
            self._deadlines[Timer.HOLD] = NEVER
            self._sender.forward(token, now)

    def extend(self, store: SortQueue, now: Nanos) -> None:
        """Keep holding the token for further messages or for acknowledgements."""
        timeout = ACK_TIMEOUT_NS if seq_less(store.safe_point, store.safe_high) else HOLD_INITIAL_NS
        self._deadlines[Timer.HOLD] = min(now + timeout, self.held_since + self.max_ns())

    def send_queued(self, now: Nanos) -> None:
        """Send queued messages if the token is held here, then extend or end the hold."""
        token, ordering = self.token, self._ordering
        store = ordering.store
        if token is None or store is None or not ordering.queue_in_use():
            return
        flow, effects = ordering.flow, self._context.effects
        was_unsafe = store.has_unsafe(token.seq)
        allowed = flow.limit_to_store(token, store, flow.remaining_during_hold(token, self.sent))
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
            or ordering.queue_in_use()
            or (is_unsafe and not self._acks.is_requested)
        ):
            self.release(now)
        elif not (was_unsafe and is_unsafe):  # an earlier ack may be lost, so keep its deadline
            self.extend(store, now)

    def _duration_ns(self, token: Token, store: SortQueue, resent: int) -> int:
        """Return how long to hold the token after this visit, or 0 to forward it immediately."""
        settings, ordering = self._context.settings, self._ordering
        if ordering.is_leaving:
            # On a ring of one with an empty queue, the token would only spin.
            is_idle = len(ordering.members) == 1 and not ordering.queue_in_use()
            return HOLD_INITIAL_NS if is_idle else 0
        is_repairing = bool(token.rtr or resent)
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
            and not ordering.queue_in_use()
            and token.aru == token.seq
            and not seq_less(store.aru, token.seq)
            and token.backlog <= ordering.flow.my_pbl
            and (
                self._acks.is_requested or not (ordering.had_unsafe or store.has_unsafe(token.seq))
            )
        )
        origin = ordering.last_origin
        holder = origin if origin in ordering.members else store.ring.rep
        if not is_idle or holder != self._context.me:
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
