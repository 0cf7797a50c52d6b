"""Requests for a token that another member may be holding: Corosync's hold cancels, and loans.

A hold cancel costs every member a datagram, so none is sent while the token will come by itself.
"""

from typing import Final

from unisono._base.ids import MS, Nanos, NodeId
from unisono.engine.totem.acknowledgements import Acknowledgements
from unisono.engine.totem.batching import BATCH_INTERVAL_NS, Batching
from unisono.engine.totem.context import Context, Timer
from unisono.engine.totem.loans import Loans, Role
from unisono.engine.totem.membership import Membership
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.token_hold import TokenHold
from unisono.engine.totem.token_sender import RETRANSMIT_MIN_NS, TokenSender
from unisono.engine.totem.wire import Token

RETURN_WAIT_NS_MIN: Final = 4 * MS
RETURN_WAIT_NS_MAX: Final = 100 * MS
"""Bounds on the wait for a token that should return by itself. A request then recovers its loss."""
RETURN_WAIT_ROTATIONS: Final = 3
"""The number of rotation times for which a token that should return by itself is awaited."""


class TokenRequests:
    """Asks for the token when this node needs it, and gives it up when another member does."""

    __slots__ = (
        "_acks", "_batching", "_context", "_deadlines", "_hold", "_loans", "_membership",
        "_ordering", "_sender",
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
        loans: Loans,
    ) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._membership = membership
        self._ordering = ordering
        self._sender = sender
        self._hold = hold
        self._acks = acks
        self._batching = batching
        self._loans = loans

    def request_token(self, now: Nanos, *, may_borrow: bool = False) -> None:
        """Send a hold cancel if another member may be holding the token, once per rotation.

        With `may_borrow`, a loan will do. The hold cancel then follows only if none comes.
        """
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
            if may_borrow and self._hold.may_last(now) and self._loans.try_ask(store, now):
                self._deadlines[Timer.TOKEN_REQUEST] = now + self._return_wait_ns()
                return
            if self._loans.role is Role.LENDER:
                self._hold.release(now)
        elif (
            store.ring.rep == context.me
            or ordering.seq_unchanged < context.settings.seqno_unchanged_const
        ):
            return  # beside Corosync, only the representative of an idle ring holds the token
        sender.cancel_hold(now)

    def _request_delay_ns(self) -> int:
        """Return how long after its departure the token can be expected back without a request."""
        if self._batching.is_active:
            return 2 * BATCH_INTERVAL_NS
        sender = self._sender
        will_return = sender.follows_burst or sender.keeps_moving or self._ordering.cargo.was_loaded
        return self._return_wait_ns() if will_return else 0

    def _return_wait_ns(self) -> int:
        """Return how long to wait for a token or a loan that should be under way."""
        wait = RETURN_WAIT_ROTATIONS * self._sender.rotation_ns
        return min(max(wait, RETURN_WAIT_NS_MIN), RETURN_WAIT_NS_MAX)

    def on_loan_request(self, node: NodeId, now: Nanos) -> None:
        """Lend the token if it is held here, or else treat the request as a hold cancel."""
        if node == self._context.me or node not in self._ordering.members:
            return
        is_lent = self._hold.try_lend(node, now)
        if not is_lent:
            self.on_hold_cancel(node, now)

    def on_hold_cancel(self, node: NodeId, now: Nanos) -> None:
        """Handle another member's request for the token."""
        ordering = self._ordering
        ordering.seq_unchanged = 0
        self._sender.expect_token(now)
        # The request is sent only once and may arrive before the token does, so remember it.
        if node in ordering.members:
            self._sender.wanted_by.add(node)
        self._hold.release(now)
        if self._batching.token is not None:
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
        if self._hold.has_real_token:
            self._hold.release(now)
        else:
            self._sender.retransmit(now)

    def on_retransmit_timer(self, now: Nanos) -> None:
        """Retransmit the token, and end a hold that outlasts our timeouts.

        A representative with a longer token timeout would otherwise break every idle ring. Without
        Corosync members, the retransmitted token itself ends the hold.
        """
        self._sender.on_retransmit_timer(now)
        if not self._ordering.is_optimized:
            self.request_token(now)
