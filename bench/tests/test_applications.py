"""Tests of the checks and verdicts in `bench.applications`."""

import asyncio
import json
import re
from contextlib import AbstractAsyncContextManager, nullcontext
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from bench.applications import pages, report
from bench.applications.__main__ import TABLES
from bench.applications.sessions import Sessions, Worker
from bench.applications.workloads import hand_over
from bench.pairs import Ratio, alternate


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


def test_rounds_alternate_after_a_warm_up() -> None:
    clock = count()
    assert alternate({"a": 0, "b": 0}, lambda _: next(clock), 3) == {"a": [3, 4, 7], "b": [2, 5, 6]}


def test_ratio_is_taken_within_each_round() -> None:
    """The ratio of the medians would be 1."""
    assert Ratio.of([2, 4, 16], [1, 4, 8]) == (2, 1, 2)


@pytest.mark.parametrize(
    ("ours", "expected"),
    [
        ([110, 150, 200], "1.50x faster (1.10-2.00)"),
        ([99, 150, 200], "inconclusive (1.50x, 0.99-2.00)"),
        ([50, 80, 100], "inconclusive (0.80x, 0.50-1.00)"),
        ([20, 25, 50], "**4.00x slower (2.00-5.00)**"),
    ],
)
def test_a_difference_must_show_in_every_round(ours: list[float], expected: str) -> None:
    result = report.collect("/s", {report.CURRENT: ours, "other": [100] * 3})
    text = report.describe_speed(result, "other")
    assert text.replace("\N{MULTIPLICATION SIGN}", "x").replace("\N{EN DASH}", "-") == expected


@pytest.mark.parametrize(
    ("unit", "ours", "expected"),
    [
        ("/s", [110, 150, 200], "1.50x faster"),
        ("/s", [99, 150, 200], "inconclusive (1.50x faster)"),
        ("/s", [50, 80, 100], "inconclusive (1.25x slower)"),
        ("/s", [20, 25, 50], "**4.00x slower**"),
        ("µs", [20, 25, 50], "4.00x faster"),
        ("µs", [110, 150, 200], "**1.50x slower**"),
    ],
)
def test_summary_has_one_ratio_and_a_verdict(unit: str, ours: list[float], expected: str) -> None:
    result = report.collect(unit, {report.CURRENT: ours, "other": [100] * 3})
    text = report.summarise_speed(result, "other")
    assert text.replace("\N{MULTIPLICATION SIGN}", "x") == expected


def test_summary_shows_ten_reads_without_and_with_the_lease() -> None:
    rounds = {report.CURRENT: [50], report.LEASED: [400], report.POSTGRES: [100]}
    results = {
        report.PAGES: report.collect("/s", rounds),
        report.PAGE_ALONE: report.collect("µs", rounds),
    }
    text = report.summary({"reads": results}).replace("\N{MULTIPLICATION SIGN}", "x")
    assert "ten reads for each write | **2.00x slower** | 2.00x faster |" in text
    assert '`reads="leased"` | 4.00x faster | **4.00x slower** |' in text


def test_rates_must_be_higher_and_times_lower() -> None:
    rounds = {"other": [100], report.CURRENT: [300]}
    results = {
        "linearizable read": report.collect("µs", rounds),
        "counter": report.collect("/s", rounds),
    }
    assert [each.is_met for each in report.list_commit_targets(results, "other")] == [False, True]
    read, counter = (report.describe_speed(each, "other") for each in results.values())
    assert re.search(r"3\.00. slower", read) and re.search(r"3\.00. faster", counter)


def test_leased_reads_have_their_own_ratios_and_verdicts() -> None:
    rounds = {report.CURRENT: [50], report.LEASED: [200], report.POSTGRES: [100]}
    results = {row: report.collect("/s", rounds) for row in (report.PAGES, report.UPDATES)}
    assert [each.ratio.median for each in report.list_targets({"reads": results})] == [2, 2]
    without, leased = report.comparison(results).splitlines()[3:5]
    assert re.search(r"2\.00. slower", without)
    assert re.search(r"4\.00. faster.*2\.00. faster", leased)


def test_target_that_was_not_run_has_no_verdict() -> None:
    files = pages.render_files({})
    assert "targets -->\n\nNot measured yet.\n\n<!-- end -->" in files[pages.PAGE]
    assert "| etcd | not measured yet | not measured yet |" in files[pages.README]
    assert not report.list_commit_targets({}, "other")

    results = {report.RATE: report.collect("/s", {report.POSTGRES: [100]})}
    with pytest.raises(KeyError, match=report.CURRENT):
        report.list_targets({"fleet": results})


def test_only_the_latest_paired_record_is_published(tmp_path: Path) -> None:
    records = [
        {"published": True, "rounds": 7, "applications": {"fleet": "earlier"}},
        {"published": True, "rounds": 7, "applications": {"fleet": "latest"}},
        {"published": False, "rounds": 7, "applications": {"fleet": "trial"}},
        {"published": True, "repeats": 3, "applications": {"corosync": "unpaired"}},
    ]
    file = tmp_path / "results.jsonl"
    file.write_text("\n".join(map(json.dumps, records)))
    assert pages.read_published(file) == {"fleet": records[1]}


def test_all_tables_were_measured_at_one_commit() -> None:
    records, remedy = pages.read_published(), "run `python -m bench.applications --write-docs`"
    assert records.keys() == TABLES.keys(), remedy
    assert len({pages.describe_run(record) for record in records.values()}) == 1, remedy


def test_manual_and_readme_show_the_published_results() -> None:
    assert "<!-- bench.applications: summary -->" in pages.README.read_text()
    for path, text in pages.render_files(pages.read_published()).items():
        assert path.read_text() == text, "run `python -m bench.applications.pages`"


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
