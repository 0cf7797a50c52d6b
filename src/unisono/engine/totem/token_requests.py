"""Requests for a token that another member may be holding: Corosync's hold cancels.

A request costs every member a datagram, so none is sent while the token will come by itself.
"""

from typing import Final

from unisono._base.ids import MS, Nanos, NodeId
from unisono.engine.ring_interface import SendAll
from unisono.engine.totem.acknowledgements import Acknowledgements
from unisono.engine.totem.batching import BATCH_INTERVAL_NS, Batching
from unisono.engine.totem.context import Context, Timer
from unisono.engine.totem.membership import Membership
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.token_hold import TokenHold
from unisono.engine.totem.token_sender import RETRANSMIT_MIN_NS, TokenSender
from unisono.engine.totem.wire import HoldCancel, Token, encode_hold_cancel

RETURN_WAIT_NS_MIN: Final = 4 * MS
RETURN_WAIT_NS_MAX: Final = 100 * MS
"""Bounds on the wait for a token that should return by itself. A request then recovers its loss."""
RETURN_WAIT_ROTATIONS: Final = 3
"""The number of rotation times for which a token that should return by itself is awaited."""


class TokenRequests:
    """Asks for the token when this node needs it, and gives it up when another member does."""

    __slots__ = (
        "_acks", "_batching", "_context", "_deadlines", "_hold", "_membership", "_ordering",
        "_sender",
    )  # fmt: skip

    def __init__(
        self,
        context: Context,
        membership: Membership,
        ordering: Ordering,
        *,
        sender: TokenSender,
        hold: TokenHold,
        acks: Acknowledgements,
        batching: Batching,
    ) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._membership = membership
        self._ordering = ordering
        self._sender = sender
        self._hold = hold
        self._acks = acks
        self._batching = batching

    def request_token(self, now: Nanos) -> None:
        """Send a hold cancel if another member may be holding the token, once per rotation."""
        ordering = self._ordering
        sender = self._sender
        context = self._context
        store = ordering.store
        if self._hold.token or self._batching.token or sender.is_requested:
            return
        if not self._membership.is_operational or store is None:
            return
        if ordering.is_optimized:
            due = sender.forwarded_at + self._request_delay_ns()
            if now < due and not self._acks.is_token_held:
                self._deadlines[Timer.TOKEN_REQUEST] = due
                return
        elif (
            store.ring.rep == context.me
            or ordering.seq_unchanged < context.settings.seqno_unchanged_const
        ):
            return  # beside Corosync, only the representative of an idle ring holds the token
        sender.expect_token(now)
        sender.is_requested = True
        ordering.seq_unchanged = 0
        context.counters["hold_cancels_sent"] += 1
        context.effects.append(SendAll([encode_hold_cancel(HoldCancel(store.ring, context.me))]))

    def _request_delay_ns(self) -> int:
        """Return how long after its departure the token can be expected back without a request."""
        if self._batching.is_active:
            return 2 * BATCH_INTERVAL_NS
        ordering = self._ordering
        if not (ordering.sent_bytes or ordering.cargo.was_loaded or self._sender.keeps_moving):
            return 0
        # No member holds the token on the rotation that follows our messages, a cargo or the mark.
        wait = RETURN_WAIT_ROTATIONS * self._sender.rotation_ns
        return min(max(wait, RETURN_WAIT_NS_MIN), RETURN_WAIT_NS_MAX)

    def on_hold_cancel(self, node: NodeId, now: Nanos) -> None:
        """Handle another member's request for the token."""
        ordering = self._ordering
        ordering.seq_unchanged = 0
        self._sender.expect_token(now)
        # The request is sent only once and may arrive before the token does, so remember it.
        if node in ordering.members:
            self._sender.wanted_by.add(node)
        if self._hold.token is not None:
            self._hold.release(now)
        elif self._batching.token is not None:
            self._deadlines[Timer.BATCH] = now

    def on_duplicate_token(self, token: Token, now: Nanos) -> None:
        """Propagate the previous member's retransmission of the token that we last processed.

        That member is waiting for the token, which is either lost further along the ring or held
        by a member that has missed the request.
        """
        ordering = self._ordering
        is_silent = now - self._sender.silent_since >= RETRANSMIT_MIN_NS // 2
        if token.token_seq != ordering.token_seq or not is_silent or not ordering.is_optimized:
            return
        if self._batching.token is not None:
            return  # the next token is already here and will be forwarded shortly
        if self._hold.token is None:
            self._sender.retransmit(now)
        else:
            self._hold.release(now)

    def on_retransmit_timer(self, now: Nanos) -> None:
        """Retransmit the token, and end a hold that outlasts our timeouts.

        A representative with a longer token timeout would otherwise break every idle ring. Without
        Corosync members, the retransmitted token itself ends the hold.
        """
        self._sender.on_retransmit_timer(now)
        if not self._ordering.is_optimized:
            self.request_token(now)
