"""A host with a member, and the processes that a test starts on it."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
SECONDS_MAX = 120


def wait_for(condition: Callable[[], T]) -> T:
    deadline = time.monotonic() + SECONDS_MAX
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return result


class Host:
    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.environment = {**os.environ, "UNISONO_URL": f"unix:{directory}/member.sock"}
        self._processes: list[subprocess.Popen[str]] = []

    def start(
        self, *arguments: str, program: str = sys.executable, **options: Any
    ) -> "subprocess.Popen[str]":
        """Run Python, or another program, in a process group of its own."""
        process = subprocess.Popen(
            [program, *arguments],
            cwd=self.directory,
            env=self.environment,
            text=True,
            process_group=0,
            **options,
        )
        self._processes.append(process)
        return process

    def start_member(self, *options: str) -> None:
        """Run `unisono member` at the URL that this host's programs use."""
        own = "--data-dir", "data", "--serve", self.environment["UNISONO_URL"]
        self.start("-m", "unisono", "member", *own, *options)
        wait_for((self.directory / "member.sock").exists)

    def close(self) -> None:
        for process in self._processes:
            with process, suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def open_host(directory: Path) -> Iterator[Host]:
    host = Host(directory)
    try:
        yield host
    finally:
        host.close()
