"""Tests of the checks and verdicts in `bench.applications`."""

import asyncio
import re
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

import pytest

from bench.applications import pages, plot, report
from bench.applications.__main__ import TABLES
from bench.applications.sessions import Sessions, Worker
from bench.applications.workloads import hand_over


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
    figures = {"other": 100, report.CURRENT: 300}
    results: report.Results = {
        "linearizable read": {"unit": "µs", "figures": figures},
        "counter": {"unit": "/s", "figures": figures},
    }
    assert [each.is_met for each in report.list_commit_targets(results, "other")] == [False, True]
    read, counter = (report.describe_speed(each, "other") for each in results.values())
    assert re.search(r"3\.0. slower", read) and re.search(r"3\.0. faster", counter)


def test_target_that_was_not_run_has_no_verdict() -> None:
    records = pages.read_published()
    results = records.pop("fleet")["applications"]["fleet"]
    files = pages.render_files(records)
    assert "targets -->\n\nNot measured yet.\n\n<!-- end -->" in files[pages.PAGE]
    assert "| One web worker | not measured yet |" in files[pages.README]
    assert not report.list_commit_targets({}, "other")

    del results[report.ALONE]["figures"][report.CURRENT]  # a default of 0 would meet the target
    with pytest.raises(KeyError, match=report.CURRENT):
        pages.render_table("fleet", results)


def test_all_published_tables_were_measured_at_one_commit() -> None:
    records, remedy = pages.read_published(), "run `python -m bench.applications --write-docs`"
    assert records.keys() == TABLES.keys(), remedy
    assert len({*map(pages.describe_run, records.values())}) == 1, remedy


def test_manual_and_readme_show_the_published_results() -> None:
    assert "<!-- bench.applications: summary -->" in pages.README.read_text()
    for path, text in pages.render_files(pages.read_published()).items():
        assert path.read_text() == text, "run `python -m bench.applications.pages`"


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
