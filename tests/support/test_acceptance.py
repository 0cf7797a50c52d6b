"""Tests for resuming an interrupted acceptance run."""

import json
from pathlib import Path

from tests.support.acceptance import passed


def test_passed_tests_are_matched_against_the_current_source(
    tmp_path: Path,
) -> None:
    results = tmp_path / "results"
    lines = [
        {"test": "good", "outcome": "passed", "commit": "b", "changed": False},
        {"test": "old", "outcome": "passed", "commit": "b", "changed": False},
        {"test": "good", "outcome": "passed", "commit": "a", "changed": False},
        {"test": "good, too", "outcome": "passed", "commit": "c", "changed": False},
        {"test": "bad", "outcome": "failed", "commit": "a", "changed": False},
        {"test": "unclear", "outcome": "passed", "commit": "a", "changed": True},
    ]
    results.write_text("".join(json.dumps(line) + "\n" for line in lines))
    assert passed(results, has_same_source=lambda commit: commit in "ac") == {
        "old": False,
        "good": True,
        "good, too": True,
    }
