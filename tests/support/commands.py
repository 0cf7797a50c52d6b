"""Running a `unisono` command in a child process, and following its output."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.rigs.processes.programs import running


@contextmanager
def start_command(*arguments: str | Path) -> Iterator["subprocess.Popen[str]"]:
    """Start a `unisono` command, and kill it when the block exits."""
    with running(
        *("-m", "unisono.cli.main", *arguments),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        fork=True,
    ) as process:
        yield process


def expect_line(process: "subprocess.Popen[str]", expected: str) -> str:
    """Read the output up to the first line that contains `expected`, and return that line."""
    assert process.stdout is not None
    for line in process.stdout:
        if expected in line:
            return line
    raise AssertionError(f"output never contained {expected!r}: {process.communicate()}")
