"""Helpers for running monitoring tools and reading their output line by line."""

import re
import subprocess
from contextlib import AbstractContextManager

import pytest

from tests.rigs.namespaces.ring import RingLab
from tests.rigs.processes.programs import Process, running


def monitoring(lab: RingLab, *program: str) -> AbstractContextManager[Process]:
    """Run a program on host 1 with line-buffered output, and kill it on exit."""
    command = lab.network.host(1).command("stdbuf", "-oL", *program)
    pipe = subprocess.PIPE
    return running(*command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True)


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
