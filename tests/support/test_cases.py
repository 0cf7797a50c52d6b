"""Tests for the parametrization helpers and the forking launcher."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import forked
from tests.support.cases import examples, in_one_test, one_in


def test_in_one_test_runs_all_cases_and_reports_each_failure() -> None:
    seen = []

    @in_one_test("number, word", zip((1, 2, 3, 4), "abcd", strict=True))
    def check(word: str, number: int, suffix: str) -> None:
        seen.append(f"{number}{word}{suffix}")
        assert number != 2
        if number == 3:
            pytest.fail("also")

    with pytest.raises(BaseExceptionGroup, match="of 4 cases") as caught:
        check(suffix="!")
    assert seen == ["1a!", "2b!", "3c!", "4d!"]
    assert [failure.__notes__ for failure in caught.value.exceptions] == [
        ["case: {'number': 2, 'word': 'b'}"],
        ["case: {'number': 3, 'word': 'c'}"],
    ]


def test_in_one_test_rejects_an_empty_table() -> None:
    with pytest.raises(AssertionError, match="no cases"):
        in_one_test("number", [])


def test_one_in_marks_the_remaining_cases_long() -> None:
    first, second, _, fourth = one_in(3, "abcd")
    assert (first, fourth) == ("a", "d")
    assert (second.values, [mark.name for mark in second.marks]) == (("b",), ["long"])
    assert examples(1) == 1


PROGRAM = """\
import os, sys
print(sys.argv[1:], sys.stdin.read(), os.environ["COLOUR"], os.listdir("/proc/self/fd"), __name__)
print("told", file=sys.stderr)
sys.exit({status})
"""


@pytest.mark.parametrize(
    ("status", "expected_status"), [("3", 3), ("None", 0), ("'why'", 1), ("1 / 0", 1)]
)
def test_forked_program_behaves_like_a_new_interpreter(
    tmp_path: Path, status: str, expected_status: int
) -> None:
    file = tmp_path / "program.py"
    file.write_text(PROGRAM.format(status=status))
    options = {"env": {**os.environ, "COLOUR": "blue"}, "stdin": subprocess.DEVNULL}
    ours = forked.run(file, "a", "b", **options)
    theirs = subprocess.run(
        [sys.executable, file, "a", "b"], check=False, capture_output=True, text=True, **options
    )
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout)
    assert ours.returncode == expected_status
    assert ours.stderr.splitlines()[0] == theirs.stderr.splitlines()[0] == "told"
    assert ours.stderr.splitlines()[-1] == theirs.stderr.splitlines()[-1]
