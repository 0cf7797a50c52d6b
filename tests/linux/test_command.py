"""Commands end in a line or in silence, whatever the user, the disk or the reader does."""

import argparse
import os
import subprocess
import sys

import pytest

from tests.support.cases import in_one_test
from unisono._linux.command import EXIT_FAILED, EXIT_INTERRUPTED, EXIT_PIPE_CLOSED, between, finish


@in_one_test("text", ["", "x", "nan", "0", "17", "1.5"])
def test_number_when_it_is_none_or_out_of_bounds_then_what_is_allowed_is_told(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError, match=f"found {text}; allowed: 1 to 16"):
        between(1, 16, int)(text)


@pytest.mark.parametrize("text", ["nan", "-1", "inf"])
def test_number_when_not_finite_then_refused(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError):
        between(0, 3600, float)(text)
    assert between(0, 3600, float)("2.5") == 2.5


def test_command_when_interrupted_then_ends_quietly(capsys: pytest.CaptureFixture[str]) -> None:
    def run() -> int:
        raise KeyboardInterrupt

    assert finish("unisono", run) == EXIT_INTERRUPTED
    assert capsys.readouterr() == ("", "")


def _print_to(output: int) -> subprocess.CompletedProcess[str]:
    script = (
        "import sys; from unisono._linux.command import finish;"
        "sys.exit(finish('unisono', lambda: print('é') or 0))"
    )
    environment = {**os.environ, "PYTHONIOENCODING": "ascii"}
    return subprocess.run(
        [sys.executable, "-c", script],
        check=False, stdout=output, stderr=subprocess.PIPE, text=True, env=environment,
    )  # fmt: skip


def test_command_when_its_output_cannot_be_written_then_says_so_in_one_line() -> None:
    with open("/dev/full", "wb") as full:
        answer = _print_to(full.fileno())
    assert (answer.returncode, answer.stderr) == (
        EXIT_FAILED,
        "unisono: No space left on device\n",
    )


def test_command_when_nobody_reads_its_output_then_ends_quietly() -> None:
    read_end, write_end = os.pipe()
    os.close(read_end)
    try:
        answer = _print_to(write_end)
    finally:
        os.close(write_end)
    assert (answer.returncode, answer.stderr) == (EXIT_PIPE_CLOSED, "")


def test_command_when_the_terminal_lacks_a_letter_then_it_is_escaped() -> None:
    answer = _print_to(subprocess.PIPE)
    assert (answer.returncode, answer.stdout, answer.stderr) == (0, "\\xe9\n", "")
