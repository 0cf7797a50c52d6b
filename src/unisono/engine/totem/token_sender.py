"""Passing the token to the next member, and retransmitting it until the ring shows progress."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from unisono._base.ids import (
    MS,
    Nanos,
    NodeId,
    seq_less,
)
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ring_interface import SendAll, SendTo
from unisono.engine.totem.context import NEVER, Context, Timer
from unisono.engine.totem.membership import Membership
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.wire import (
    HoldCancel,
    Mcast,
    Token,
    decode,
    encode_hold_cancel,
    encode_token,
)

RETRANSMIT_MIN_NS: Final = 20 * MS
"""Shortest timeout for retransmitting a token that a member is waiting for.

The timeout is longer on slow links and large rings, because the duplicate of a token that is merely
late would follow it around the whole ring.
"""
ROTATIONS_KEPT: Final = 16
"""The number of rotations whose minimum limits that timeout, so that loss does not inflate it."""
RETRANSMITS_PER_DOUBLING: Final = 4
"""Retransmissions after which the timeout doubles. With fewer, a run of losses stalls the ring."""


class TokenSender:
    """Sends the token to the next member and runs the token loss and retransmit timers.

    Corosync retransmits after a fixed token_retransmit interval (exec/totemsrp.c). So do we, unless
    a member is known to be waiting for the token. In that case it cannot be held anywhere, so on
    rings without Corosync members we retransmit after about two rotations and back off
    exponentially.

    Attributes:
        forwarded_at: When the regular token last left this node.
        rotation_ns: The duration of the last rotation that followed our messages, and so had no
            hold.
        forms_quickly: Whether the commit token has passed no Corosync member. Such a member would
            take an early copy for the sign to start the ring.
        follows_burst: Whether the token left here after our new messages, and has not returned yet.
        keeps_moving: Whether it left marked so or as a recall, and has not returned yet.
        retransmits: How often the token has been retransmitted since the last visit.
        is_requested: Whether this node has sent a hold cancel since the last visit.
        wanted_by: Members that have requested the token since we last forwarded it, and have not
            sent a message since.
        needed_by: Members whose request was pending when we forwarded the token, and that have not
            sent a message since.
    """

    __slots__ = (
        "_context", "_deadlines", "_last_sent", "_membership", "_must_return", "_ordering",
        "_rotations", "_timeout_ns", "follows_burst", "forms_quickly", "forwarded_at",
        "is_requested", "keeps_moving", "needed_by", "retransmits", "rotation_ns", "silent_since",
        "wanted_by",
    )  # fmt: skip

    def __init__(self, context: Context, membership: Membership, ordering: Ordering) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._membership = membership
        self._ordering = ordering
        self._last_sent: SendTo | None = None
        """The regular or commit token to retransmit."""
        self._must_return = False
        """Whether the token cannot be held elsewhere until it has visited this node again."""
        self._timeout_ns = RETRANSMIT_MIN_NS
        """The retransmit timeout while the token is needed; at least two rotations."""
        self.retransmits = 0
        self._rotations: deque[int] = deque(maxlen=ROTATIONS_KEPT)
        self.silent_since = 0
        """When the token was last received or sent, or became needed."""
        self.forwarded_at = 0
        self.rotation_ns = 0
        self.forms_quickly = False
        self.follows_burst = False
        self.keeps_moving = False
        self.is_requested = False
        self.wanted_by: set[NodeId] = set()
        self.needed_by: set[NodeId] = set()

    def begin(self) -> None:
        """Reset the timeout for a new ring, whose rotation time is not known yet."""
        self._timeout_ns = self._context.settings.token_retransmit_ns
        self._rotations.clear()
        self.follows_burst = False
        self.keeps_moving = False
        self.rotation_ns = 0

    def end(self) -> None:
        """Stop retransmitting the current ring's token."""
        self._last_sent = None

    def on_token(self, interval_ns: int, now: Nanos) -> None:
        """Clear our token request and adapt the timeout to the latest rotation.

        The token may have been held on its way, so the `interval_ns` since its last visit is only
        an upper bound. If we retransmitted, the timeout may have been too short and may grow.
        """
        if self.follows_burst:
            self.rotation_ns = now - self.forwarded_at
        self.follows_burst = False
        self._rotations.append(interval_ns)
        timeout = self._timeout_ns
        if self.retransmits:
            self._ordering.congestion.on_token_retransmitted(self._ordering.sent_bytes)
            timeout = max(timeout, min(timeout * 3 // 2, 2 * min(self._rotations)))
        self._timeout_ns = max(RETRANSMIT_MIN_NS, min(timeout, 2 * interval_ns))
        self.retransmits = 0
        self.keeps_moving = False
        self.is_requested = False
        self._deadlines[Timer.TOKEN_REQUEST] = NEVER

    def on_messages(self, messages: Sequence[Mcast], store: SortQueue) -> None:
        """Forget the requests of the members that, by these new messages, have had the token."""
        for message in messages:
            if seq_less(store.high, message.seq) and store.fits(message.seq):
                self.wanted_by.discard(message.system_from)
                self.needed_by.discard(message.system_from)

    def forward(self, token: Token, now: Nanos) -> None:
        """Send the regular token to the next member."""
        me = self._context.me
        token.sender = me
        self.forwarded_at = now
        self.follows_burst = self._ordering.sent_bytes > 0
        self.keeps_moving = token.keeps_moving or token.recall_hops > 0
        self.needed_by, self.wanted_by = self.wanted_by, self.needed_by
        self.wanted_by.clear()
        store = self._ordering.store
        self._must_return = token.aru_addr == me or (
            store is not None and store.has_unsafe(token.seq)
        )
        target = self._ordering.successor  # Corosync's knet needs it
        token.target = target
        self._arm_retransmit(now)
        if target == me:
            self._context.to_self.append(token)
        else:
            self.send(target, encode_token(token))

    def send(self, target: NodeId, datagram: bytes) -> None:
        """Send an encoded regular or commit token, and keep it for retransmission."""
        self._last_sent = SendTo(target, datagram)
        self._context.effects.append(self._last_sent)

    def on_retransmit_timer(self, now: Nanos) -> None:
        """Retransmit the token, unless it is no longer needed and a longer timeout now applies."""
        due = self.silent_since + self._retransmit_after_ns()
        if now < due:
            self._deadlines[Timer.RETRANSMIT] = due
        else:
            self.retransmits += 1
            self.retransmit(now)

    def retransmit(self, now: Nanos) -> None:
        """Send the most recent token again.

        Later copies leave the cargo to be retransmitted like any lost message, since a narrow path
        would otherwise drop them all and break the ring.
        """
        last = self._last_sent
        if last is None:
            return
        self._context.effects.append(Log(LogEvent.TOKEN_RETRANSMITTED, last.target))
        self._context.effects.append(SendTo(last.target, last.datagram))
        token = decode(last.datagram)
        if isinstance(token, Token) and token.cargo:
            token.cargo = ()
            self._last_sent = SendTo(last.target, encode_token(token))
        self._arm_retransmit(now)

    def cancel_hold(self, now: Nanos) -> None:
        """Ask all members to release the token and pass it on, once per rotation."""
        if self.is_requested:
            return
        context = self._context
        self.expect_token(now)
        self.is_requested = True
        self._ordering.seq_unchanged = 0
        context.counters["hold_cancels_sent"] += 1
        cancel = HoldCancel(self._membership.ring, context.me)
        context.effects.append(SendAll([encode_hold_cancel(cancel)]))

    def expect_token(self, now: Nanos) -> None:
        """Shorten the retransmit timeout, because a member has just requested the token."""
        due = self._deadlines[Timer.RETRANSMIT]
        if due != NEVER and self._ordering.is_optimized and not self.is_needed():
            self.silent_since = now
            self._deadlines[Timer.RETRANSMIT] = min(due, now + self._timeout_ns)

    def restart_timers(self, now: Nanos) -> None:
        """Restart the token loss and retransmit timers."""
        self._deadlines[Timer.TOKEN] = now + self._context.settings.token_timeout_ns
        self._arm_retransmit(now)

    def _arm_retransmit(self, now: Nanos) -> None:
        self.silent_since = now
        self._deadlines[Timer.RETRANSMIT] = now + self._retransmit_after_ns()

    def _retransmit_after_ns(self) -> int:
        """Return how long the ring may be silent before the token is retransmitted.

        A token that is not needed may be held by another member. It is never held while a ring is
        forming, or while the services still have sync messages to send.
        """
        settings = self._context.settings
        ordering = self._ordering
        if self.is_needed():
            doublings = self.retransmits // RETRANSMITS_PER_DOUBLING
            return min(self._timeout_ns << doublings, settings.token_retransmit_ns)
        is_forming = not self._membership.is_operational or (
            ordering.queues.is_syncing and ordering.seq_unchanged < settings.seqno_unchanged_const
        )
        if is_forming and self.forms_quickly and settings.forming_retransmit_ns:
            return settings.forming_retransmit_ns
        return settings.token_retransmit_ns

    def is_needed(self) -> bool:
        """Return True if the token cannot be held elsewhere.

        That is so if a member is waiting for it, or if it follows our messages, which it may be
        carrying and which may have filled a queue on its way.
        """
        ordering = self._ordering
        has_sent_last = self.follows_burst and ordering.last_origin == self._context.me
        return ordering.is_optimized and bool(
            (self._membership.is_operational and (has_sent_last or ordering.flow.my_pbl))
            or self.is_requested
            or self.wanted_by
            or self.needed_by
            or self._must_return
        )
