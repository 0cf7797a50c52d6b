"""Tests of the division of tests between workers."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import scheduling

ROOT = Path(__file__).resolve().parents[2]
CASE = """
import os, pytest

@pytest.mark.parametrize("number", range(3))
def test_niceness(number):
    assert os.nice(0) == {}
"""


def test_listed_files_exist() -> None:
    listed = [*scheduling.SIMULATED, *scheduling.SPREAD_ACROSS_WORKERS, *scheduling.LONGEST]
    assert [each for each in listed if not (ROOT / each.partition("::")[0]).exists()] == []


def test_larger_share_of_the_cpu_ends_with_its_block() -> None:
    before = os.nice(0)
    with scheduling.share_of(5):
        assert os.nice(0) in (before, max(before - 7, -20))  # the first without the privilege
    assert os.nice(0) == before


@pytest.mark.long
def test_only_simulated_tests_run_at_a_low_priority(tmp_path: Path) -> None:
    """The first of two workers on one core runs out of simulated tests while others remain."""
    (tmp_path / "conftest.py").write_text("from tests.conftest import *\n")
    (tmp_path / "tests" / "mutants").mkdir(parents=True)
    low = max(os.nice(0), scheduling.SIMULATED_NICENESS)
    (tmp_path / "tests" / "mutants" / "test_simulated.py").write_text(CASE.format(low))
    for number in range(5):
        (tmp_path / "tests" / f"test_real_{number}.py").write_text(CASE.format(os.nice(0)))
    command = ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0))), sys.executable]
    command += ["-m", "pytest", "-q", "-n2", "--dist=loadfile", "-pno:cacheprovider"]
    result = subprocess.run(
        [*command, f"--rootdir={tmp_path}", "-c", ROOT / "pyproject.toml", tmp_path],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
    )
    assert result.stdout.splitlines()[-1].startswith("18 passed"), result.stdout
