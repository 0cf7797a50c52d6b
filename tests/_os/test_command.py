"""Tests for the argument types and exit handling of command-line programs."""

import argparse
import os
import subprocess
import sys

import pytest

from tests.support.cases import in_one_test
from unisono._os.command import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    EXIT_PIPE_CLOSED,
    between,
    run_command,
)


@in_one_test("text", ["", "x", "nan", "0", "17", "1.5"])
def test_invalid_number_reports_the_allowed_range(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError, match=f"from 1 to 16, got {text!r}"):
        between(1, 16, int)(text)


@pytest.mark.parametrize("text", ["nan", "-1", "inf"])
def test_non_finite_and_negative_floats_are_rejected(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError):
        between(0, 3600, float)(text)
    assert between(0, 3600, float)("2.5") == 2.5


def test_interrupt_exits_silently(capsys: pytest.CaptureFixture[str]) -> None:
    def run() -> int:
        raise KeyboardInterrupt

    assert run_command("unisono", run) == EXIT_INTERRUPTED
    assert capsys.readouterr() == ("", "")


def _print_to(output: int) -> subprocess.CompletedProcess[str]:
    script = (
        "import sys; from unisono._os.command import run_command;"
        "sys.exit(run_command('unisono', lambda: print('é') or 0))"
    )
    environment = {**os.environ, "PYTHONIOENCODING": "ascii"}
    return subprocess.run(
        [sys.executable, "-c", script],
        check=False, stdout=output, stderr=subprocess.PIPE, text=True, env=environment,
    )  # fmt: skip


def test_full_disk_is_reported_in_one_line() -> None:
    with open("/dev/full", "wb") as full:
        result = _print_to(full.fileno())
    assert (result.returncode, result.stderr) == (
        EXIT_FAILED,
        "unisono: No space left on device\n",
    )


def test_closed_pipe_exits_silently() -> None:
    read_end, write_end = os.pipe()
    os.close(read_end)
    try:
        result = _print_to(write_end)
    finally:
        os.close(write_end)
    assert (result.returncode, result.stderr) == (EXIT_PIPE_CLOSED, "")


def test_unencodable_characters_are_escaped() -> None:
    result = _print_to(subprocess.PIPE)
    assert (result.returncode, result.stdout, result.stderr) == (0, "\\xe9\n", "")
