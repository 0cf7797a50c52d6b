"""What stands in for a test of pytest's own must fail as one, and start what it says."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import forked
from tests.support.cases import examples, in_one_test, one_in


def test_cases_when_some_fail_then_each_is_named_and_all_have_run() -> None:
    seen = []

    @in_one_test("number, word", zip((1, 2, 3, 4), "abcd", strict=True))
    def check(word: str, number: int, more: str) -> None:
        seen.append(f"{number}{word}{more}")
        assert number != 2
        if number == 3:
            pytest.fail("also")

    with pytest.raises(BaseExceptionGroup, match="of 4 cases") as caught:
        check(more="!")
    assert seen == ["1a!", "2b!", "3c!", "4d!"]
    assert [failure.__notes__ for failure in caught.value.exceptions] == [
        ["case: {'number': 2, 'word': 'b'}"],
        ["case: {'number': 3, 'word': 'c'}"],
    ]


def test_cases_when_there_are_none_then_refused() -> None:
    with pytest.raises(AssertionError, match="no cases"):
        in_one_test("number", [])


def test_one_in_three_is_short_and_the_others_are_long() -> None:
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


@pytest.mark.parametrize(("status", "seen"), [("3", 3), ("None", 0), ("'why'", 1), ("1 / 0", 1)])
def test_program_when_forked_then_as_with_an_interpreter_of_its_own(
    tmp_path: Path, status: str, seen: int
) -> None:
    file = tmp_path / "program.py"
    file.write_text(PROGRAM.format(status=status))
    how = {"env": {**os.environ, "COLOUR": "blue"}, "stdin": subprocess.DEVNULL}
    ours = forked.run(file, "a", "b", **how)
    theirs = subprocess.run(
        [sys.executable, file, "a", "b"], check=False, capture_output=True, text=True, **how
    )
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout)
    assert ours.returncode == seen
    assert ours.stderr.splitlines()[0] == theirs.stderr.splitlines()[0] == "told"
    assert ours.stderr.splitlines()[-1] == theirs.stderr.splitlines()[-1]
