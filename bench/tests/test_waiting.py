"""Tests of the verdicts and tables of `bench.waiting`."""

import json
from pathlib import Path

import pytest

from bench.applications import pages
from bench.applications.report import COROSYNC, CURRENT, collect
from bench.waiting import report
from bench.waiting.tables import TABLES


@pytest.mark.parametrize(("wait_us", "is_met"), [(60, True), (70, False)])
def test_speed_is_a_bound_on_the_wait(wait_us: int, is_met: bool) -> None:
    row = collect("µs", {CURRENT: [wait_us], COROSYNC: [100]})
    [target] = report.list_targets({"sixteen": {report.MOVE: row}})
    assert target.is_met == is_met


def test_manual_has_a_place_for_every_table() -> None:
    assert sorted(name for names in report.BLOCKS.values() for name in names) == sorted(TABLES)
    page = pages.PAGE.read_text()
    assert all(f"<!-- bench.waiting: {block} -->" in page for block in report.BLOCKS)


def test_manual_shows_no_earlier_commit(tmp_path: Path) -> None:
    row = collect("MB", {CURRENT: [50], COROSYNC: [100], "HEAD~1": [70]})
    record = {"published": True, "rounds": 1, "commit": "c", "python": "3", "versions": []}
    record |= {"processors": 2, "processor": "p", "waiting": {"daemon": {report.MEMORY: row}}}
    file = tmp_path / "results.jsonl"
    file.write_text(json.dumps(record))
    [(block, text)] = pages.render_waiting(file).items()
    assert block == "daemon"
    assert "| resident memory | 50 MB | 100 MB | 2.00\N{MULTIPLICATION SIGN} smaller" in text
    assert "70 MB" not in text
