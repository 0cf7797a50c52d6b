"""Tests of the checks and verdicts in `bench.applications`."""

import asyncio
import re
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

import pytest

from bench.applications import plot, report
from bench.applications.sessions import Sessions, Worker
from bench.applications.workloads import hand_over
from bench.baseline import BASELINE


class Locks:
    def __init__(self, lock: AbstractAsyncContextManager[object]) -> None:
        self.lock = lambda _name: lock

    async def read(self, _key: str) -> None:
        pass


async def test_lock_that_does_not_exclude_is_not_timed() -> None:
    working: Any = Locks(asyncio.Lock())
    _, hand_overs = await hand_over(3, working, 0)
    assert hand_overs
    broken: Any = Locks(nullcontext())
    with pytest.raises(AssertionError, match="does not exclude"):
        await hand_over(3, broken, 0)


def test_rates_must_be_higher_and_times_lower() -> None:
    figures = {BASELINE: 100, report.CURRENT: 300, report.TLS: 300, "etcd": 200, "Redis": 400}
    results: report.Results = {
        "counter": {"unit": "/s", "figures": figures},
        "linearizable read": {"unit": "µs", "figures": figures},
    }
    report.judge_members(results)
    report.judge_clients(results)
    verdicts = [(each["verdict"], each["loses_to"]) for each in results.values()]
    assert verdicts == [("met", ["Redis"]), ("missed", ["etcd"])]


def test_target_that_was_not_run_has_no_verdict() -> None:
    figures = {report.CURRENT: 300, "etcd": 100}
    results: report.Results = {
        "rate": {"unit": "/s", "figures": figures, "target": 3},
        "latency": {"unit": "µs", "figures": figures, "target": 0.8},
        "zones": {"unit": "µs", "figures": {}, "target": 0.85},
    }
    report.judge_targets(results)
    assert [each.get("verdict") for each in results.values()] == ["met", "missed", None]
    assert "| zones | not run |" in report.targets_table(results)


def test_plot_has_logarithmic_axes() -> None:
    results = {
        str(n): dict.fromkeys(plot.PANELS, dict.fromkeys(plot.STYLES, n)) for n in (1, 8, 64)
    }
    lines = re.findall(r'points="(.*?)"', plot.draw_sweep(results))
    assert lines == ["60,256 220,157 380,57"] * 6


def open_worker(items: dict[str, str]) -> Worker:
    worker = Worker(lambda: Sessions(items.__getitem__, items.__setitem__, items.update))
    worker.fill(1)
    worker.open()
    return worker


def test_web_workers_detect_a_lost_write() -> None:
    items: dict[str, str] = {}
    writer, reader = open_worker(items), open_worker(items)
    before = dict(items)
    writer.serve(number=0, workers=1, sessions=1, seconds=0)
    reader.verify(writer.written())
    items.update(before)
    with pytest.raises(SystemExit, match="expected version 1"):
        reader.verify(writer.written())
    with pytest.raises(SystemExit, match="expected version 1"):
        writer.serve(number=0, workers=1, sessions=1, seconds=0)
