"""Tests of the warning about a blocked event loop."""

import threading
import time

import pytest

from unisono.store.embedded import loop_monitor
from unisono.store.embedded.loop_monitor import unwatch_loop, watch_loop

SECONDS_MAX = 20.0
TIMEOUT_SECONDS = 0.2
"""The warning is logged after half of this time."""


def has_peers() -> bool:
    return True


def compute_until(caplog: pytest.LogCaptureFixture, words: str, blocked: threading.Event) -> None:
    """Block the event loop until `words` has been logged."""
    blocked.set()
    end = time.monotonic() + SECONDS_MAX
    while words not in caplog.text and time.monotonic() < end:
        sum(range(1000))


async def test_blocking_line_is_reported_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    blocked, warn = threading.Event(), loop_monitor.LoopMonitor._warn

    def warn_once_blocked(monitor: loop_monitor.LoopMonitor, seconds: float) -> None:
        blocked.wait(SECONDS_MAX)  # a slow machine may stall before `compute_until`
        warn(monitor, seconds)

    monkeypatch.setattr(loop_monitor.LoopMonitor, "_warn", warn_once_blocked)
    watch_loop(TIMEOUT_SECONDS, has_peers)
    watch_loop(TIMEOUT_SECONDS, has_peers)
    try:
        compute_until(caplog, "The event loop has been blocked", blocked)
        unwatch_loop(has_peers)
        assert loop_monitor._monitors, "the second reference keeps the monitor alive"
    finally:
        unwatch_loop(has_peers)
    assert not loop_monitor._monitors
    (line,) = (record.message for record in caplog.records)
    assert "compute_until (test_loop_monitor.py:" in line
    assert "remove it after 0.2 s" in line


async def test_lone_member_may_block(caplog: pytest.LogCaptureFixture) -> None:
    checks: list[None] = []

    def is_alone_so_far() -> bool:
        checks.append(None)
        return False

    watch_loop(0.02, is_alone_so_far)
    try:
        end = time.monotonic() + SECONDS_MAX
        while len(checks) < 2 and time.monotonic() < end:
            sum(range(1000))
    finally:
        unwatch_loop(is_alone_so_far)
    assert len(checks) >= 2
    assert not caplog.records
