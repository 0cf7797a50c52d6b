"""Acceptance: what the runs that take minutes or hours came to, kept with commit and date.

Interface:   `pytest -m slow --record` appends a line to docs/reference/acceptance.jsonl for each
             test that ends; `record_property` in a test adds figures. `make acceptance` does that.
Invariants:  nothing is taken out of the file; the page beside it shows the newest of each test. A
             run that was interrupted goes on: what has passed with the same `src` and `tests` is
             left out, and what never has, or longest ago, is run first.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).resolve().parents[2]
RESULTS: Final = ROOT / "docs" / "reference" / "acceptance.jsonl"


def _git(*arguments: str) -> str:
    if not shutil.which("git"):
        return ""
    done = subprocess.run(
        ["git", *arguments], check=False, capture_output=True, text=True, cwd=ROOT
    )
    return done.stdout.strip()


def _has_same_source(commit: str) -> bool:
    """Whether `src` and `tests` were then as they are now."""
    return bool(_git("rev-parse", f"{commit}:src")) and (
        _git("rev-parse", f"{commit}:src", f"{commit}:tests")
        == _git("rev-parse", "HEAD:src", "HEAD:tests")
    )


def passed(
    results: Path, has_same_source: Callable[[str], bool] = _has_same_source
) -> dict[str, bool]:
    """Tests that have passed, the latest last, and whether the source is as it was then."""
    lines = [json.loads(line) for line in results.read_text().splitlines()]
    same = {commit: has_same_source(commit) for commit in {line["commit"] for line in lines}}
    tests: dict[str, bool] = {}
    for line in lines:
        if line["outcome"] == "passed" and not line["changed"]:
            tests.pop(line["test"], None)
            tests[line["test"]] = same[line["commit"]]
    return tests


class Recorder:
    """A plugin of pytest that keeps each test's result."""

    def __init__(self, results: Path = RESULTS, *, is_worker: bool = False) -> None:
        """`is_worker`: another process writes down what comes out."""
        self._results = results
        self._is_worker = is_worker
        # What runs is what is there now, whatever is committed meanwhile.
        self._commit = _git("rev-parse", "--short", "HEAD")
        self._changed = bool(_git("status", "--porcelain", "--", "src", "tests"))

    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> None:
        done = passed(self._results)
        places = {test: place for place, test in enumerate(done)}
        items.sort(key=lambda item: places.get(item.nodeid, -1))
        if not self._changed:
            left_out = [item for item in items if done.get(item.nodeid)]
            items[:] = [item for item in items if not done.get(item.nodeid)]
            config.hook.pytest_deselected(items=left_out)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if self._is_worker or report.skipped or (report.when != "call" and not report.failed):
            return
        line = {
            "test": report.nodeid,
            "outcome": report.outcome,
            "figures": dict(report.user_properties),
            "seconds": round(report.duration, 1),
            "commit": self._commit,
            "changed": self._changed,
            "when": datetime.now(UTC).strftime("%Y-%m-%d"),
        }
        with self._results.open("a") as file:
            file.write(json.dumps(line) + "\n")

    def pytest_sessionfinish(self) -> None:
        if self._is_worker:
            return
        subprocess.run([sys.executable, "-m", "tools.generate_acceptance"], cwd=ROOT, check=True)
