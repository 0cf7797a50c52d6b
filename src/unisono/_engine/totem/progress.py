"""The delivery deadline, which decides whether the ring is making progress.

The health monitor may remove a member only after the ring has missed deadlines. Its own pings
cannot tell: retransmission hides loss that looks alarming, and routes around some broken paths.
"""

from math import ceil
from typing import Final

from unisono._base.ids import Nanos
from unisono._base.ring_interface import DeadlineMissed
from unisono._engine.totem.context import Context
from unisono._engine.totem.timers import Timer
from unisono._engine.totem.token_visit import TokenVisit
from unisono._engine.totem.wire.srp import Token

DEADLINES_PER_TOKEN: Final = 5
DEADLINES_PER_FAILOVER: Final = 3
"""Any shorter deadline would expire while an idle ring holds the token."""


class Progress:
    """Reports each deadline that passes without a token that shows progress."""

    __slots__ = ("_aru", "_context", "_deadlines", "_interval_ns", "_is_idle", "_missed", "_visit")

    def __init__(self, context: Context, visit: TokenVisit) -> None:
        self._context = context
        self._deadlines = context.timers.deadlines
        self._visit = visit
        self._interval_ns = self._missed = self._aru = 0
        self._is_idle = False
        """Whether every member had every message when the token was last here."""

    def set_timeout(self, failover_ns: int, now: Nanos) -> None:
        """Derive the deadline from the ring's failover timeout, which may be 0."""
        token_ns = self._context.settings.token_timeout_ns
        share_ns = failover_ns / DEADLINES_PER_FAILOVER or token_ns / DEADLINES_PER_TOKEN
        self._interval_ns = ceil(share_ns)
        self._deadlines[Timer.PROGRESS] = now + self._interval_ns

    def on_token(self, token: Token, now: Nanos) -> None:
        """Renew the deadline if all members have received more messages, or none is missing."""
        self._is_idle = token.aru == token.seq
        if self._is_idle or token.aru != self._aru:
            self._aru, self._missed = token.aru, 0
            self._deadlines[Timer.PROGRESS] = now + self._interval_ns

    def expire(self, now: Nanos) -> None:
        """Report a missed deadline. If no member is waiting for the token, ask for it first."""
        self._deadlines[Timer.PROGRESS] = now + self._interval_ns
        ordering, sender = self._visit.ordering, self._visit.sender
        is_resting = self._is_idle and ordering.is_operational and ordering.is_optimized
        if is_resting and not sender.is_needed():
            self._visit.request_token(now)
        else:
            self._missed += 1
            missed = DeadlineMissed(self._interval_ns, self._missed * self._interval_ns)
            self._context.effects.append(missed)
