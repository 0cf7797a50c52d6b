"""A pytest plugin that records the results of `make acceptance`, so that a run can be resumed.

`pytest --record` appends one line per test to build/acceptance.jsonl, including any figures that
the test passed to `record_property`. Tests that have already passed with the current `SOURCES` are
deselected. Of the rest, those that never passed, or passed longest ago, run first.
"""

import json
import shutil
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).resolve().parents[2]
RESULTS: Final = ROOT / "build" / "acceptance.jsonl"
SOURCES: Final = (".", ":(exclude,glob)*.md")
"""The git pathspecs of what results depend on. Tests also run the packaging and the guides."""


def _git(*arguments: str) -> str:
    if not shutil.which("git"):
        return ""
    completed = subprocess.run(
        ["git", *arguments], check=False, capture_output=True, text=True, cwd=ROOT
    )
    return completed.stdout.strip()


def _has_same_source(commit: str) -> bool:
    """Return True if `commit` exists and its `SOURCES` are identical to those of HEAD."""
    exists = bool(_git("rev-parse", "--verify", f"{commit}^{{commit}}"))
    return exists and not _git("diff", "--name-only", commit, "HEAD", "--", *SOURCES)


def passed(
    results: Path, has_same_source: Callable[[str], bool] = _has_same_source
) -> dict[str, bool]:
    """Map each passed test to whether it ran on the current source, oldest result first."""
    lines = [json.loads(line) for line in results.read_text().splitlines()]
    same = {commit: has_same_source(commit) for commit in {line["commit"] for line in lines}}
    tests: dict[str, bool] = {}
    for line in lines:
        if line["outcome"] == "passed" and not line["changed"]:
            tests.pop(line["test"], None)
            tests[line["test"]] = same[line["commit"]]
    return tests


class Recorder:
    """A pytest plugin that appends each test's result to a file."""

    def __init__(self, results: Path = RESULTS, *, is_worker: bool = False) -> None:
        """Create the results file if needed. Under xdist, only the controller writes to it."""
        results.parent.mkdir(exist_ok=True)
        results.touch()
        self._results = results
        self._is_worker = is_worker
        # Read the commit now: the checkout may change during a run of several hours.
        self._commit = _git("rev-parse", "--short", "HEAD")
        self._changed = bool(_git("status", "--porcelain", "--", *SOURCES))

    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> None:
        completed = passed(self._results)
        order = {test: index for index, test in enumerate(completed)}
        items.sort(key=lambda item: order.get(item.nodeid, -1))
        if not self._changed:
            deselected = [item for item in items if completed.get(item.nodeid)]
            items[:] = [item for item in items if not completed.get(item.nodeid)]
            config.hook.pytest_deselected(items=deselected)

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
