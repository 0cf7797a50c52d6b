"""Virtual time for the agent's multicast transport.

The sockets are real, but the agent's clock advances only while no host is going to call back.
Timeouts and retransmissions therefore take no real time, and a slow host cannot trigger them.
"""

import os
import select
import time
from collections.abc import Callable

import pytest

from tests.fencing.agent.host import HANG_SECONDS, is_host_running
from unisono.fencing.agent import multicast


class AgentClock:
    """Replaces the clocks, `sleep` and `poll` of the multicast module."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self.timeouts = 0
        """How many polls have timed out. Unlike `now`, this ignores waits for a free port."""
        self.is_frozen: Callable[[], bool] = is_host_running
        """Returns True while the agent must wait for real I/O."""
        # The wall clock selects the callback port; parallel test processes get different ones.
        wall_ns = os.getpid() * 10**10
        monkeypatch.setattr(multicast, "monotonic", lambda: self.now)
        monkeypatch.setattr(multicast, "time_ns", lambda: wall_ns + int(self.now * 1e9))
        monkeypatch.setattr(multicast, "_last_tick", _last_tick)
        # Shortened, so that even a 1 s timeout can skip an earlier run's ports in TIME_WAIT.
        monkeypatch.setattr(multicast, "sleep", lambda seconds: self.advance(seconds / 10))
        monkeypatch.setattr(multicast, "poll", lambda: _Poll(self))

    def advance(self, seconds: float) -> None:
        """Move the clock forward."""
        self.now += seconds


_last_tick = [0]
"""Shared by all tests in the process, so that none reuses the callback port of an earlier one."""


class _Poll:
    def __init__(self, clock: AgentClock) -> None:
        self._clock = clock
        self._poll = select.poll()
        self.register = self._poll.register
        self.unregister = self._poll.unregister

    def poll(self, timeout_ms: float) -> list[tuple[int, int]]:
        hang_deadline = time.monotonic() + HANG_SECONDS
        while self._clock.is_frozen():
            if events := self._poll.poll(1):
                return events
            assert time.monotonic() < hang_deadline, "the host never called back"
        events = self._poll.poll(0)
        if not events:
            self._clock.timeouts += 1
            self._clock.advance(timeout_ms / 1000 + 1e-6)  # round up, as poll(2) does
        return events
