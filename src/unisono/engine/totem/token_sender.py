"""Forwarding the token, and retransmitting it if it may have been lost.

Corosync retransmits after a fixed token_retransmit interval (exec/totemsrp.c). So do we, unless a
member is known to be waiting for the token. In that case it cannot be held anywhere, so on rings
without Corosync members we retransmit after about two rotations and back off exponentially.
"""

from collections import deque
from typing import Final

from unisono._base.ids import (
    MS,
    Nanos,
    NodeId,
)
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ring_interface import SendTo
from unisono.engine.totem.context import Context
from unisono.engine.totem.ordering import Ordering
from unisono.engine.totem.timers import NEVER, Timer
from unisono.engine.totem.wire.srp import Token, encode_token

RETRANSMIT_MIN_NS: Final = 20 * MS
"""Shortest timeout for retransmitting a token that a member is waiting for.

The timeout is longer on slow links and large rings, because the duplicate of a token that is merely
late would follow it around the whole ring.
"""
ROTATIONS_KEPT: Final = 16
"""The number of rotations whose minimum limits that timeout, so that loss does not inflate it."""
RETRANSMITS_PER_DOUBLING: Final = 4
"""The back-off is slow, or a run of random losses would stall the ring for seconds."""


class TokenSender:
    """Sends the token to the next member and runs the token loss and retransmit timers.

    Attributes:
        forwarded_at: When the regular token last left this node.
        forms_quickly: Whether the commit token has passed no Corosync member. Such a member would
            take an early copy for the sign to start the ring.
        is_requested: Whether this node has sent a hold cancel since the last visit.
        wanted_by: Members that have requested the token since we last forwarded it, and have not
            sent a message since.
        needed_by: Members whose request was pending when we forwarded the token, and that have not
            sent a message since.
    """

    __slots__ = (
        "_context", "_deadlines", "_last_sent", "_must_return", "_ordering", "_retransmits",
        "_rotations", "_timeout_ns", "forms_quickly", "forwarded_at", "is_requested", "needed_by",
        "silent_since", "wanted_by",
    )  # fmt: skip

    def __init__(self, context: Context, ordering: Ordering) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._ordering = ordering
        self._last_sent: tuple[NodeId, bytes] | None = None
        self._must_return = False
        """Whether the token cannot be held elsewhere until it has visited this node again."""
        self._timeout_ns = RETRANSMIT_MIN_NS
        """The retransmit timeout while the token is needed; at least two rotations."""
        self._retransmits = 0
        self._rotations: deque[int] = deque(maxlen=ROTATIONS_KEPT)
        self.silent_since = 0
        """When the token was last received or sent, or became needed."""
        self.forwarded_at = 0
        self.forms_quickly = False
        self.is_requested = False
        self.wanted_by: set[NodeId] = set()
        self.needed_by: set[NodeId] = set()

    def begin(self) -> None:
        """Reset the timeout for a new ring, whose rotation time is not known yet."""
        self._timeout_ns = self._context.settings.token_retransmit_ns
        self._rotations.clear()

    def end(self) -> None:
        """Stop retransmitting the current ring's token."""
        self._last_sent = None

    def on_token(self, rotation_ns: int) -> None:
        """Clear our token request and adapt the timeout to the latest rotation.

        The token may have been held on its way, so `rotation_ns` is only an upper bound. If we
        retransmitted, the timeout may have been too short and is allowed to grow.
        """
        self._rotations.append(rotation_ns)
        timeout = self._timeout_ns
        if self._retransmits:
            self._ordering.congestion.on_token_retransmitted(self._ordering.sent_bytes)
            timeout = max(timeout, min(timeout * 3 // 2, 2 * min(self._rotations)))
        self._timeout_ns = max(RETRANSMIT_MIN_NS, min(timeout, 2 * rotation_ns))
        self._retransmits = 0
        self.is_requested = False
        self._deadlines[Timer.TOKEN_REQUEST] = NEVER

    def forward(self, token: Token, now: Nanos) -> None:
        """Send the regular token to the next member."""
        me = token.sender = self._context.me
        self.forwarded_at = now
        self.needed_by, self.wanted_by = self.wanted_by, self.needed_by
        self.wanted_by.clear()
        store = self._ordering.store
        self._must_return = token.aru_addr == me or (
            store is not None and store.has_unsafe(token.seq)
        )
        target = token.target = self._ordering.successor  # Corosync's knet needs it
        if target == me:
            self._context.to_self.append(token)
        else:
            self._arm_retransmit(now)
            self.send(target, encode_token(token))

    def successor(self, members: tuple[NodeId, ...]) -> NodeId:
        """Return the node that follows this one on a ring of `members`."""
        return members[(members.index(self._context.me) + 1) % len(members)]

    def send(self, target: NodeId, datagram: bytes) -> None:
        """Send an encoded regular or commit token, and keep it for retransmission."""
        self._last_sent = (target, datagram)
        self._context.effects.append(SendTo(target, datagram))

    def on_retransmit_timer(self, now: Nanos) -> None:
        """Retransmit the token, unless it is no longer needed and a longer timeout now applies."""
        if now < (due := self.silent_since + self._retransmit_after_ns()):
            self._deadlines[Timer.RETRANSMIT] = due
        else:
            self._retransmits += 1
            self.retransmit(now)

    def retransmit(self, now: Nanos) -> None:
        """Send the most recent token again."""
        if self._last_sent is not None:
            target, datagram = self._last_sent
            effects = self._context.effects
            effects.append(Log(LogEvent.TOKEN_RETRANSMITTED, target))
            effects.append(SendTo(target, datagram))
            self._arm_retransmit(now)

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
        settings, ordering = self._context.settings, self._ordering
        if self.is_needed():
            doublings = self._retransmits // RETRANSMITS_PER_DOUBLING
            return min(self._timeout_ns << doublings, settings.token_retransmit_ns)
        is_forming = not ordering.is_operational or (
            ordering.syncing and ordering.seq_unchanged < settings.seqno_unchanged_const
        )
        is_quick = is_forming and self.forms_quickly
        return (is_quick and settings.forming_retransmit_ns) or settings.token_retransmit_ns

    def is_needed(self) -> bool:
        """Return True if the token cannot be held elsewhere.

        That is so if a member is waiting for it, or if it follows our messages, which it may be
        carrying and which may have filled a queue on its way.
        """
        ordering = self._ordering
        has_sent_last = ordering.sent_bytes and ordering.last_origin == self._context.me
        return ordering.is_optimized and bool(
            (ordering.is_operational and (has_sent_last or ordering.flow.my_pbl))
            or self.is_requested
            or self.wanted_by
            or self.needed_by
            or self._must_return
        )
