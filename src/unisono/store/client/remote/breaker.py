"""A circuit breaker (Nygard, "Release It!", 2007). No I/O.

Without it, each request to a web server would occupy a worker for a whole timeout during an outage,
including those that can do without the store.
"""

from collections import deque
from math import inf
from typing import Final

from unisono._base.errors import Unavailable
from unisono.store.client.remote.channel import Channel
from unisono.store.client.remote.requests import PendingCall

TRIAL_SECONDS: Final = 0.05
"""How long a call still waits. It finds a member that is back, and a retry loop does not spin."""
IDLE_SECONDS_MAX: Final = 300.0
"""How long a client without calls keeps looking for a member."""


class Breaker:
    """Fails the calls whose timeout the current outage has already outlasted."""

    def __init__(self, channel: Channel) -> None:
        self.outage_seconds = 0.0
        """The longest timeout that has run out since a member was last ready, or 0."""
        self.due = inf
        self._channel = channel
        self._trials: deque[tuple[float, PendingCall]] = deque()
        self._called_at = self._dialled_at = -inf

    def on_timeout(self, call: PendingCall, now: float) -> None:
        """Note that a call has run out of time."""
        if call.patience < inf and not self._channel.is_responsive:
            self.outage_seconds, self._called_at = max(self.outage_seconds, call.patience), now

    def on_call(self, call: PendingCall, now: float) -> None:
        """Note a call during an outage."""
        self._called_at = now
        if call.patience <= self.outage_seconds + TRIAL_SECONDS:
            self._trials.append((now + TRIAL_SECONDS, call))

    def advance(self, now: float) -> None:
        """Fail the calls that are due, and note when the next one is. Call it before sending."""
        if self._channel.is_responsive or now >= self._called_at + IDLE_SECONDS_MAX:
            self.outage_seconds = 0.0
            self._trials.clear()
        is_pausing = self._channel.is_started and self._channel.transport is None
        if self._trials and is_pausing and now >= self._dialled_at + TRIAL_SECONDS:
            self._channel.due = self._dialled_at = now
        while self._trials and now >= self._trials[0][0]:
            problem = f"no member has been available for {self.outage_seconds:.3g} s or more"
            reason = self._channel.explain() or f"no answer from {self._channel.target.address}"
            self._trials.popleft()[1].fail(Unavailable(f"{problem} ({reason})"))
        self.due = self._trials[0][0] if self._trials else inf
