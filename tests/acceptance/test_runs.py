"""Tests for the selection, the rotation and the time limit of an acceptance run."""

import json
import os
import subprocess
import sys
from itertools import islice
from pathlib import Path

import pytest

from tests.acceptance import __main__ as acceptance
from tests.acceptance.__main__ import Stage, list_stages, run_stage
from tests.acceptance.plugin import AREAS, area_of
from tests.acceptance.results import ROOT

ROTATING = """
import pytest

@pytest.mark.rotate(2)
@pytest.mark.parametrize("number", range(5))
def test_variant(number): pass

def test_always(): pass
"""


def campaign_minutes(areas: list[str], minutes_left: float) -> float:
    *_, last = list_stages(areas, 2, lambda: minutes_left)
    return float(last.arguments[-1].removeprefix("--minutes=")) if last.name == "campaigns" else 0


def test_campaigns_of_one_area_take_at_most_15_minutes() -> None:
    minutes = [campaign_minutes([area], 90) for area in AREAS]
    assert max(minutes) <= 15
    assert sum(minutes) == pytest.approx(campaign_minutes([], 90), abs=0.3)


def test_slow_machine_keeps_half_of_the_campaigns() -> None:
    full = campaign_minutes([], 90)
    assert campaign_minutes([], full) < full
    assert campaign_minutes([], 1) == pytest.approx(full / 2, abs=0.1)


def test_soak_runs_every_test_and_does_not_end() -> None:
    stages = [*islice(list_stages([], 2, lambda: 90, is_soak=True), 10)]
    assert [stage.name for stage in stages[2:]] == ["campaigns"] * 8
    assert "--rotate" not in str(stages) and "not soak" not in str(stages)


def test_every_area_has_tests() -> None:
    files = (path.relative_to(ROOT) for path in ROOT.glob("tests/**/test_*.py"))
    assert {area_of(str(file)) for file in files} == AREAS.keys()


def test_stage_that_overruns_is_stopped() -> None:
    sleeper = Stage("sleeper", ["timeit", "import time; time.sleep(600)"])
    assert run_stage(sleeper, 0.005) == "UNFINISHED"


def test_failed_stage_fails_the_run_but_does_not_end_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    stages = [Stage("bad", ["timeit", "1 / 0"]), Stage("good", ["timeit", "-n1"])]
    monkeypatch.setattr(acceptance, "list_stages", lambda *_, **__: stages)
    assert acceptance.main([]) == 1
    lines = [line for line in capsys.readouterr().out.splitlines() if "minutes  " in line]
    assert [line.split()[-1] for line in lines] == ["FAILED", "passed"]


@pytest.mark.long
def test_rotation_reaches_every_test(tmp_path: Path) -> None:
    (tmp_path / "test_case.py").write_text(ROTATING)
    results = tmp_path / "results"
    for options in ([], ["--rotate-minutes=0"], []):
        command = [*acceptance.PYTEST, f"--results={results}", "--rotate=1", *options]
        environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        subprocess.run([sys.executable, "-m", *command], cwd=tmp_path, env=environment, check=True)
        lines = [json.loads(line) | {"commit": "old"} for line in results.read_text().splitlines()]
        results.write_text("".join(json.dumps(line) + "\n" for line in lines))
    tests = sorted(line["test"].partition("::")[2] for line in lines)
    assert tests == ["test_always"] * 3 + [f"test_variant[{number}]" for number in range(5)]
