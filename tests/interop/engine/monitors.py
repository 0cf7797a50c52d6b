"""Helpers for running monitoring tools and reading their output line by line."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.rigs.namespaces.ring import RingLab


@contextmanager
def monitoring(lab: RingLab, *program: str) -> Iterator["subprocess.Popen[str]"]:
    """Run a program on host 1 with line-buffered output, and kill it on exit."""
    command = lab.network.host(1).command("stdbuf", "-oL", *program)
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True, cwd="/"
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def read_until(process: "subprocess.Popen[str]", *patterns: str) -> list[str]:
    """Read and return lines until each regular expression has matched at least one."""
    assert process.stdout is not None
    missing, found = set(patterns), []
    for line in process.stdout:
        found.append(line.rstrip("\n"))
        missing -= {pattern for pattern in missing if re.search(pattern, line)}
        if not missing:
            return found
    pytest.fail(f"program exited without printing {missing}: {found}")
