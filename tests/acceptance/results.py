"""The results of acceptance runs, which let a run resume and a rotation advance.

The file has one line per test, including any figures that the test passed to `record_property`.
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


def _is_changed() -> bool:
    return bool(_git("status", "--porcelain", "--", *SOURCES))


def _has_same_source(commit: str) -> bool:
    """Return True if `commit` exists and its `SOURCES` are identical to the working tree."""
    exists = bool(_git("rev-parse", "--verify", f"{commit}^{{commit}}"))
    return (
        exists
        and not _is_changed()
        and not _git("diff", "--name-only", commit, "HEAD", "--", *SOURCES)
    )


def passed(
    results: Path, has_same_source: Callable[[str], bool] = _has_same_source
) -> dict[str, bool]:
    """Map each test whose last run passed to whether the source is the same, oldest first."""
    lines = [json.loads(line) for line in results.read_text().splitlines()]
    same = {commit: has_same_source(commit) for commit in {line["commit"] for line in lines}}
    tests: dict[str, bool] = {}
    for line in lines:
        tests.pop(line["test"], None)
        if line["outcome"] == "passed":
            tests[line["test"]] = same[line["commit"]] and not line["changed"]
    return tests


class Recorder:
    """A pytest plugin that appends each test's result to a file."""

    def __init__(self, results: Path) -> None:
        results.parent.mkdir(exist_ok=True)
        results.touch()
        self._results = results
        # Read the commit now: the checkout may change during the run.
        self._commit = _git("rev-parse", "--short", "HEAD")
        self._changed = _is_changed()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.skipped or (report.when != "call" and not report.failed):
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
