"""Loans: a held token goes straight to the member that asks, however large the ring is.

What is lent is only the right to assign the next sequence numbers. The token itself stays with the
*lender*, so that to the rotation all loans together are one hold. Timeouts, leases and the health
rules therefore see the same token on the same path as without loans. A borrower lends the right on
to the next member that asks, and that may be the lender.

When the hold ends, the lender sends the token round as a *recall*. A member that it passes sends
nothing, reports the highest sequence number that it knows, and accepts no more loans of that hold.
The recall ends at the member that has the right, or else after it has passed everyone. Either way
nobody has the right any more, and the token's seq is the highest that was assigned.

So a loan is never retransmitted, and needs no working path. If it is lost or refused, the member
that asked falls back to a hold cancel. A copy of a loan does no harm either: it names the latest
message, and a member passes the right on only after it has sent a later one.
"""

from enum import Enum
from typing import Final

from unisono._base.ids import NO_NODE, SECOND, Nanos, NodeId, seq_add, seq_less
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ring_interface import SendTo
from unisono.engine.totem.context import Context
from unisono.engine.totem.gaps import Gaps
from unisono.engine.totem.membership import Membership
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.wire import (
    LOAN_LEVEL,
    Loan,
    LoanRequest,
    Token,
    encode_loan,
    encode_loan_request,
)

LOAN_MEMBERS_MIN: Final = 5
"""The smallest ring that lends. On others, a loan's two hops are no shorter than the way round."""


LOSS_PENALTY_NS: Final = 2 * SECOND
"""How long nothing is borrowed after any member has missed a message.

Only a rotation finds a lost last message, and only a stalled one shows the health monitor that a
lossy member does harm. On a lossy network, the token therefore moves as it does without loans.
"""


class Role(Enum):
    """This node's part in the loans of the current hold."""

    NONE = "none"
    """It has no part at present. If it holds a token, that is the real one."""
    LENDER = "lender"
    """The token waits here, and another member has the right to send."""
    BORROWER = "borrower"
    """It has the right, and holds a stand-in for the token."""
    FINISHED = "finished"
    """It has the right but uses it no more. The recall will end here."""


class Loans:
    """Tracks where the right to send is. `TokenHold` and `TokenRequests` decide when it moves."""

    __slots__ = (
        "_context", "_gaps", "_last_seq", "_lent_visit", "_membership", "_ordering", "_parked",
        "_stand_in", "asked", "role",
    )  # fmt: skip

    def __init__(
        self, context: Context, membership: Membership, ordering: Ordering, gaps: Gaps
    ) -> None:
        self._context = context
        self._membership = membership
        self._ordering = ordering
        self._gaps = gaps
        self.role = Role.NONE
        self.asked = NO_NODE
        """The member from which this node is expecting a loan, if any."""
        self._parked: Token | None = None
        """The lender's token."""
        self._last_seq = 0
        """The sequence number with which the lender's window is used up."""
        self._stand_in: Token | None = None
        """What this node has held as a borrower. Its fcc and backlog count what our shares have
        grown by, of which the token has yet to learn."""
        self._lent_visit = 0
        """The `Loan.visit` of the hold that the stand-in belongs to."""

    def end(self) -> None:
        """Forget the hold, because the token has moved on or the ring has ended."""
        self.role = Role.NONE
        self.asked = NO_NODE
        self._parked = None
        self._stand_in = None

    @property
    def is_allowed(self) -> bool:
        """Whether this node may ask for a loan, give one or accept one."""
        ordering = self._ordering
        return (
            ordering.level >= LOAN_LEVEL
            and len(ordering.members) >= LOAN_MEMBERS_MIN
            and self._membership.is_operational
            and not self._membership.is_leaving  # only a rotation confirms its last messages
        )

    # -- loans ------------------------------------------------------------------------------------

    def try_ask(self, store: SortQueue, now: Nanos) -> bool:
        """Ask the last sender for a loan, or return False if only a rotation will do."""
        me = self._context.me
        ordering = self._ordering
        holder = ordering.holder
        if not self.is_allowed or holder == me or store.aru != store.high:
            return False
        if now - self._gaps.last_loss_at < LOSS_PENALTY_NS:
            return False
        room_bytes = ordering.congestion.budget_bytes - ordering.sent_bytes
        if ordering.queues.current.bytes_waiting > room_bytes:
            return False  # the rest would have to wait for a recall and a further rotation
        self.asked = holder
        request = LoanRequest(store.ring, me, holder)
        self._context.effects.append(SendTo(holder, encode_loan_request(request)))
        return True

    def lend(self, token: Token, node: NodeId, allowance: int) -> None:
        """Give `node` the right to send `allowance` packets. The caller gives up `token`."""
        if self.role is Role.BORROWER:
            self.role = Role.NONE
        else:
            self.role = Role.LENDER
            self._parked = token
            self._last_seq = seq_add(token.seq, allowance)
            self._lent_visit = self._ordering.token_seq
        loan = Loan(token.ring, self._context.me, self._lent_visit, token.seq, allowance, node)
        self._context.effects.append(SendTo(node, encode_loan(loan)))
        self._context.effects.append(Log(LogEvent.TOKEN_LENT, node, token.seq))

    def accept(self, loan: Loan, store: SortQueue) -> Token | None:
        """Return the token to hold for `loan`, or None if it is refused.

        The caller must send with it at once, or else release it.
        """
        if not (self.is_allowed and self._is_current(loan) and self._ordering.queues.current):
            return None
        if not loan.seq == store.aru == store.high:
            return None  # it is a copy, or this node needs a rotation to fill a gap
        self.asked = NO_NODE
        token = self._parked or self._stand_in
        if token is None:
            token = Token(loan.sender, store.ring, loan.seq, 0, loan.seq, NO_NODE, 0, 0, 0, [])
        token.seq = loan.seq
        self._ordering.update_aru(token, store)
        if self.role is Role.LENDER:
            self._parked = None
            self.role = Role.NONE
        else:
            self._stand_in = token
            self._lent_visit = loan.visit
            self.role = Role.BORROWER
        return token

    def _is_current(self, loan: Loan) -> bool:
        """Return False if the recall has passed, after which the token may number messages too."""
        visit = self._ordering.token_seq
        if self.role is Role.LENDER:
            return loan.visit == visit
        return self.role is Role.NONE and seq_less(visit, loan.visit)

    def is_used_up(self, store: SortQueue) -> bool:
        """Return True if the borrowers have sent all that this lender has allowed."""
        return not seq_less(store.high, self._last_seq)

    # -- the recall -------------------------------------------------------------------------------

    def begin_recall(self, store: SortQueue) -> Token:
        """Return the lender's token, for the caller to forward."""
        token = self._parked
        assert token is not None, "only the lender can recall"
        token.recall_hops = len(self._ordering.members) - 1
        self._ordering.catch_up(token, store)
        self._context.effects.append(Log(LogEvent.TOKEN_RECALLED, token.seq))
        self.end()
        return token

    def on_token(self, token: Token) -> None:
        """Give up any loan to the arriving token, and tell it what was sent with one."""
        if self._stand_in is not None:
            self._ordering.flow.add_shares(token, self._stand_in)
        if self.role is not Role.NONE:
            token.recall_hops = 0
        elif token.recall_hops:
            token.recall_hops -= 1
            if not token.recall_hops:
                self._context.effects.append(Log(LogEvent.LOAN_LOST, token.seq))
        self.end()
