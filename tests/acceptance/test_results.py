"""Tests for resuming an interrupted acceptance run."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.acceptance.results import passed


def test_passed_tests_are_matched_against_the_current_source(
    tmp_path: Path,
) -> None:
    results = tmp_path / "results"
    lines = [
        {"test": "good", "outcome": "passed", "commit": "b", "changed": False},
        {"test": "old", "outcome": "passed", "commit": "b", "changed": False},
        {"test": "good", "outcome": "passed", "commit": "a", "changed": False},
        {"test": "good, too", "outcome": "passed", "commit": "c", "changed": False},
        {"test": "bad", "outcome": "passed", "commit": "a", "changed": False},
        {"test": "bad", "outcome": "failed", "commit": "a", "changed": False},
        {"test": "unclear", "outcome": "passed", "commit": "a", "changed": True},
    ]
    results.write_text("".join(json.dumps(line) + "\n" for line in lines))
    assert passed(results, has_same_source=lambda commit: commit in "ac") == {
        "old": False,
        "good": True,
        "good, too": True,
        "unclear": False,
    }


@pytest.mark.skipif(not shutil.which("git"), reason="requires git")
@pytest.mark.parametrize(
    ("changed", "is_current"),
    [("CHANGELOG.md", True), ("debian/prerm", False), ("docs/install.md", False)],
)
def test_results_depend_on_the_packaging_and_the_guides(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, changed: str, is_current: bool
) -> None:
    def git(*arguments: str) -> str:
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.org")
        return subprocess.check_output(["git", *identity, *arguments], cwd=tmp_path, text=True)

    def commit(*names: str) -> str:
        for name in names:
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).touch()
        git("add", *names)
        git("commit", "--no-gpg-sign", "--message", "Add files")
        return git("rev-parse", "--short", "HEAD").strip()

    git("init")
    first = commit("src/code.py", "tests/test_code.py")
    commit(changed)
    results = tmp_path / ".git" / "results"
    line = {"test": "removal", "outcome": "passed", "commit": first, "changed": False}
    results.write_text(json.dumps(line))
    monkeypatch.setattr("tests.acceptance.results.ROOT", tmp_path)
    assert passed(results) == {"removal": is_current}
