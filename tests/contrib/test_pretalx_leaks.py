"""Tests of the verdict of the pretalx trial's `--leaks`."""

import json
from pathlib import Path

import pytest

from tests.contrib.pretalx_trial.leaks import SURVIVORS, judge


@pytest.mark.parametrize(
    ("name", "key"),
    [
        (None, None),
        ("member0", "memory_mb"),
        ("member0 directory", "disk_mb"),
        ("gunicorn child", "descriptors"),
        ("worker0 child", "pid"),
        ("store", "live_mb"),
        ("store", "other_mb"),
    ],
)
def test_leak_or_restart_is_told_from_warm_up(tmp_path: Path, name: str | None, key: str) -> None:
    with (path := tmp_path / "samples.jsonl").open("w") as file:
        for minute in range(60):
            usage = {each: {"pid": 1, "memory_mb": 60.0, "descriptors": 20} for each in SURVIVORS}
            usage["store"] = {"live_mb": min(minute, 10) / 10, "other_mb": 0}
            usage["member0"]["memory_mb"] += min(minute, 20)
            usage["member0 directory"] = {"disk_mb": minute % 25}
            if name:
                usage[name][key] += minute
            for each, values in usage.items():
                print(json.dumps({"seconds": 60 * minute, "name": each, **values}), file=file)
    assert [each.startswith(f"{name} ") for each in judge(path)["leaks"]] == [True] * bool(name)
