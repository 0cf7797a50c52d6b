"""Tests of the warning about a blocked event loop."""

import asyncio
import sys
import threading
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from unisono._os.linux.cpu_quota import CpuQuota
from unisono.store.embedded import loop_monitor
from unisono.store.embedded.loop_monitor import LoopMonitor, Sample, unwatch_loop, watch_loop

SECONDS_MAX = 20.0
TIMEOUT_SECONDS = 0.2
"""The warning is logged after half of this time."""


def compute_until(caplog: pytest.LogCaptureFixture, words: str, blocked: threading.Event) -> None:
    """Block the event loop until `words` has been logged."""
    blocked.set()
    end = time.monotonic() + SECONDS_MAX
    while words not in caplog.text and time.monotonic() < end:
        sum(range(1000))


async def test_blocking_line_is_reported_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    blocked, sample = threading.Event(), loop_monitor.LoopMonitor._sample

    def sample_once_blocked(monitor: loop_monitor.LoopMonitor, before: Sample | None) -> Sample:
        blocked.wait(SECONDS_MAX)  # a slow machine may stall before `compute_until`
        return Sample(*sample(monitor, before)[:3])  # and it may starve this process

    monkeypatch.setattr(loop_monitor.LoopMonitor, "_sample", sample_once_blocked)
    timer_due = partial(float, time.monotonic())
    watch_loop(TIMEOUT_SECONDS, timer_due)
    watch_loop(TIMEOUT_SECONDS, timer_due)
    try:
        compute_until(caplog, "The event loop has been blocked", blocked)
        unwatch_loop(timer_due)
        assert loop_monitor._monitors, "the second reference keeps the monitor alive"
    finally:
        unwatch_loop(timer_due)
    assert not loop_monitor._monitors
    (line,) = (record.message for record in caplog.records)
    assert "compute_until (test_loop_monitor.py:" in line
    assert "remove it after 0.2 s" in line


async def test_lone_member_may_block(caplog: pytest.LogCaptureFixture) -> None:
    checks: list[None] = []

    def is_alone_so_far() -> None:
        checks.append(None)

    watch_loop(0.02, is_alone_so_far)
    try:
        end = time.monotonic() + SECONDS_MAX
        while len(checks) < 6 and time.monotonic() < end:
            sum(range(1000))
    finally:
        unwatch_loop(is_alone_so_far)
    assert len(checks) >= 6
    assert not caplog.records


def judge(*changes: dict[str, Any]) -> None:
    """Show a monitor with heartbeats of 0.1 s a series of samples, each given by what changed."""
    monitor = LoopMonitor(asyncio.get_running_loop(), 0.4)
    before = Sample(0.0, 0.0, sys._getframe(), sleeps=1)
    for each in changes:
        monitor._judge(before, before := before._replace(**each))


@pytest.mark.parametrize(
    ("samples", "expected"),
    [
        ([{"at": 0.5, "sleeps": 2}], ["not scheduled for 0.4 s: it was stopped"]),
        ([{"at": 0.5, "sleeps": 2, "heartbeat_at": 0.5}], ["not scheduled for 0.4 s"]),
        ([{"at": 0.5, "sleeps": 2, "queued": 0.45}], ["it waited for a processor"]),
        ([{"at": n / 10, "is_queued": True} for n in range(1, 9)], ["it waited for a processor"]),
        ([{"at": n / 10} for n in range(1, 9)], ["blocked for 0.3 s by "]),
        ([{"at": 0.5, "sleeps": 80}], ["or by a thread that held the GIL: "]),
        ([{"at": 0.5, "sleeps": None}], ["unless the process was not scheduled"]),
        (
            [{"at": 0.5, "sleeps": 2}, *({"at": n / 10} for n in range(6, 12))],
            ["not scheduled", "has been blocked"],
        ),
        ([{"at": 0.32, "sleeps": 2, "heartbeat_at": 0.3, "extra_sleep": 0.2}], []),
        ([{"at": 0.4, "sleeps": 2, "extra_sleep": 0.2}], ["not scheduled for 0.3 s"]),
        (
            [{"at": 1.5, "queued": 1.5}, {"at": 1.6, "queued": 1.6, "heartbeat_at": 0.8}],
            ["it waited for a processor"],
        ),
    ],
    ids=[
        "stopped",
        "resumed",
        "throttled",
        "queued",
        "blocked",
        "gil",
        "unknown",
        "both",
        "idle",
        "stopped_while_idle",
        "next_timer_overdue",
    ],
)
async def test_only_time_in_which_the_process_could_run_is_blamed_on_code(
    caplog: pytest.LogCaptureFixture, samples: list[dict[str, Any]], expected: list[str]
) -> None:
    judge(*samples)
    assert all(words in line for words, line in zip(expected, caplog.messages, strict=True))


@pytest.mark.parametrize(
    ("share", "ran", "throttled", "expected"),
    [
        (0.02, 0.002, 1, ["its CPU quota of 2.0% of a processor was used up"]),
        (0.02, 0, 1, ["its CPU quota of 2.0% of a processor was used up"]),
        (0.02, 0, 0, ["has been blocked"]),
        (0.9, 0.09, 1, ["has been blocked"]),
    ],
    ids=["runs_in_slices", "waits_for_a_throttled_thread", "sleeps", "computes"],
)
async def test_quota_is_blamed_although_the_thread_shows_no_wait(
    caplog: pytest.LogCaptureFixture, share: float, ran: float, throttled: int, expected: list[str]
) -> None:
    quotas = {n: CpuQuota(share, Path(), n * throttled, n) for n in range(1, 300)}
    judge(*({"at": n / 10, "ran": n * ran, "quota": quota} for n, quota in quotas.items()))
    lines = caplog.messages if share < 0.5 else caplog.messages[:1]
    assert all(words in line for words, line in zip(expected, lines, strict=True))


async def test_repeated_absences_are_summarised(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop_monitor, "SUMMARY_SECONDS", 20.05)
    judge(*({"at": at, "heartbeat_at": at} for at in (*range(1, 22), 21.1)))
    first, summary = caplog.messages
    assert "not scheduled for 0.9 s" in first and "not scheduled 20 more times" in summary


async def test_thread_that_is_runnable_but_has_not_run_is_queued(tmp_path: Path) -> None:
    monitor = LoopMonitor(asyncio.get_running_loop(), 0.4)
    monitor._task = tmp_path
    (tmp_path / "schedstat").write_text("2000000000 500000000 7\n")
    (tmp_path / "stat").write_text("9 (python) R 1")
    first = monitor._sample(None)
    assert (first.ran, first.queued, first.is_queued) == (2.0, 0.5, False)
    assert monitor._sample(first).is_queued
    (tmp_path / "stat").write_text("9 (python) S 1")
    assert not monitor._sample(first).is_queued
