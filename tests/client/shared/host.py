"""A host with its own runtime directory, and the processes that a test starts on it."""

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
        self.environment = {**os.environ, "UNISONO_RUNTIME_DIR": str(directory / "run")}
        self._processes: list[subprocess.Popen[str]] = []

    def start(self, *arguments: str, **options: Any) -> "subprocess.Popen[str]":
        """Run Python in a process group of its own."""
        process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self.directory,
            env=self.environment,
            text=True,
            process_group=0,
            **options,
        )
        self._processes.append(process)
        return process

    def members(self) -> list[int]:
        """Return the IDs of all member processes that use this host's runtime directory."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                words = (process / "cmdline").read_text(errors="replace").split("\0")
                if words[1:5] == ["-P", "-m", "unisono", "member"]:
                    if any(f"{self.directory}/run/" in word for word in words):
                        found.append(int(process.name))
        return found

    def close(self) -> None:
        for process in self._processes:
            with process, suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        wait_for(self._kill_members)

    def _kill_members(self) -> bool:
        for pid in (members := self.members()):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return not members


@contextmanager
def open_host(directory: Path) -> Iterator[Host]:
    host = Host(directory)
    try:
        yield host
    finally:
        host.close()
