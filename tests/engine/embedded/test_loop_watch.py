"""A blocked event loop: named while it is blocked, once, with the line that blocks it."""

import time

import pytest

from unisono._engine.embedded import loop_watch
from unisono._engine.embedded.loop_watch import unwatch_loop, watch_loop

SECONDS_MAX = 20.0
TIMEOUT_SECONDS = 0.2
"""A warning comes after a tenth of it."""


def compute_until(caplog: pytest.LogCaptureFixture, words: str) -> None:
    """Work that does not let the loop go on."""
    end = time.monotonic() + SECONDS_MAX
    while words not in caplog.text and time.monotonic() < end:
        sum(range(1000))


async def test_loop_when_blocked_then_the_line_is_named_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    watch_loop(TIMEOUT_SECONDS)
    watch_loop(TIMEOUT_SECONDS)
    try:
        compute_until(caplog, "The event loop has been blocked")
        unwatch_loop()
        assert loop_watch._watches, "another member needs it"
    finally:
        unwatch_loop()
    assert not loop_watch._watches
    (line,) = (record.message for record in caplog.records)
    assert "compute_until (test_loop_watch.py:" in line
    assert "go on without it after 0.2 s" in line
