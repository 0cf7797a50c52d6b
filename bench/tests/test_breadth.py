"""Tests of the tables of `bench.breadth`."""

import json
import re
from pathlib import Path
from typing import Any

from bench.applications import pages
from bench.breadth.tables import worst_rows
from bench.breadth.titles import TITLES
from bench.results import ROOT


def row(peer: str = "redis", **ratios: float) -> list[dict[str, Any]]:
    return [{x: {"unisono": {"cpu": n}, peer: {"cpu": 1}} for x, n in ratios.items()}]


def test_worst_rows_show_one_step_of_each_row_at_its_larger_size() -> None:
    rows = {"sets": {"900": row(get=9), "1000": row(get=2, put=3)}, "sam": {"1": row(get=4)}}
    lines = worst_rows(rows).splitlines()[2:]
    assert [each.split(" | ")[:3] for each in lines] == [
        ["| Supervising a process", "not varied", "get"],
        ["| A Set", "1,000 elements", "put"],
    ]


def test_run_beside_a_peer_leaves_the_growth_at_large_sizes(tmp_path: Path) -> None:
    runs = [{"100": row("none", load=1), "1000": row("none", load=2)}]
    runs += [{"10": row(load=9)}, {"10": row(load=3)}]
    run = {"published": True, "rounds": 1, "commit": "abc", "python": "3", "versions": []}
    run |= {"processor": "Z80", "processors": 1}
    file = tmp_path / "results.jsonl"
    file.write_text("\n".join(json.dumps(run | {"breadth": {"refill": x}}) for x in runs))
    pages.drop_superseded(file)
    assert len(file.read_text().splitlines()) == 2
    blocks = pages.render_breadth(file)
    assert "| 1,000 MB | 2.00 (load) |" in blocks["large"]
    assert "| 10 MB | 0 of 1 | load | Redis, durable |" in blocks["features"]


def test_every_row_has_a_title() -> None:
    """The rows are found in their text, since they import optional libraries."""
    source = "".join(each.read_text() for each in (ROOT / "bench/breadth/rows").glob("*.py"))
    names = re.findall(r"^@row\(.*\)\n(?:async )?def (\w+)", source, re.MULTILINE)
    assert {name.replace("_", "-") for name in names} == TITLES.keys()
