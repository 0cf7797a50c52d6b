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
from bench.pairs import Ratio, alternate, compare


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
    assert Ratio.of([2, 4, 16], [1, 4, 8]) == (2, 1, 2, 3)


@pytest.mark.parametrize(
    ("ours", "expected"),
    [
        ([110, 150, 200], "1.50x faster (1.10-2.00)"),
        ([99, 150, 200], "inconclusive: 1.50x faster (0.99-2.00)"),
        ([50, 80, 100], "inconclusive: 1.25x slower (1.00-2.00)"),
        ([20, 25, 50], "**4.00x slower (2.00-5.00)**"),
    ],
)
def test_a_difference_must_show_in_every_round(ours: list[float], expected: str) -> None:
    result = report.collect("/s", {report.CURRENT: ours * 3, "other": [100] * 9})
    text = report.describe_speed(result, "other")
    assert text.replace("\N{MULTIPLICATION SIGN}", "x").replace("\N{EN DASH}", "-") == expected


@pytest.mark.parametrize(
    ("ours", "expected"),
    [
        ([110, 150, 200], "inconclusive: 1.50x faster (1.10-2.00)"),
        ([80], "inconclusive: 1.25x slower"),
        ([25], "**4.00x slower**"),
    ],
)
def test_few_rounds_show_only_a_large_difference(ours: list[float], expected: str) -> None:
    text = compare(ours, [100] * len(ours))
    assert text.replace("\N{MULTIPLICATION SIGN}", "x").replace("\N{EN DASH}", "-") == expected


def test_summary_has_the_notation_of_the_tables() -> None:
    rounds = {report.CURRENT: [110, 150, 200] * 3, report.COROSYNC: [100] * 9}
    results = {
        report.STREAM: report.collect("/s", rounds),
        report.WAITING: report.collect("µs", rounds),
    }
    text = report.summary({"corosync": results})
    text = text.replace("\N{MULTIPLICATION SIGN}", "x").replace("\N{EN DASH}", "-")
    assert "messages, beside Corosync | 1.50x faster (1.10-2.00) |" in text
    assert "each message, beside Corosync | **1.50x slower (1.10-2.00)** |" in text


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
    results = {row: report.collect("/s", rounds) for row in (report.PAGES, report.RATE)}
    assert [each.ratio.median for each in report.list_targets({"reads": results})] == [2]
    assert [each.ratio.median for each in report.list_targets({"fleet": results})] == [0.5, 2]
    without, leased = report.comparison(results).splitlines()[3:5]
    assert re.search(r"2\.00. slower", without)
    assert re.search(r"4\.00. faster.*2\.00. faster", leased)


def test_target_that_was_not_run_has_no_verdict() -> None:
    files = pages.render_files({})
    assert "fleet -->\n\nNot measured yet.\n\n<!-- end -->" in files[pages.PAGE]
    assert "beside etcd | not measured yet |" in files[pages.README]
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
