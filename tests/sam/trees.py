"""A process tree that resists being stopped, and helpers to observe it through /proc."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread
from typing import NamedTuple

from tests.support import forked
from unisono.sam import Outcome, Supervisor

TIMEOUT_SECONDS = 60.0
SCRIPT = """
cd {directory}
grep -lszx TREE={directory} /proc/[0-9]*/environ >>overlaps
export TREE={directory}
trap '' TERM HUP INT
(setsid sleep 100 &)
sleep 100 &
# /proc shows the marker only once a process has executed a new program.
while kill -0 $! && ! grep -qszx TREE={directory} /proc/$!/environ; do :; done
echo $$ $PPID ${{UNISONO_LOCK_TOKEN:-0}} >>runs
{last}
"""


def wait_until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.02)


def lines(file: Path) -> list[str]:
    return file.read_text().splitlines() if file.exists() else []


def parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


@contextmanager
def running(supervisor: Supervisor) -> Iterator[list[Outcome]]:
    """Run the supervisor in a thread. On exit, stop it and put its outcome in the list."""
    outcomes: list[Outcome] = []
    thread = Thread(target=lambda: outcomes.append(supervisor.run()))
    thread.start()
    try:
        yield outcomes
    finally:
        supervisor.stop()
        thread.join(TIMEOUT_SECONDS)


class Run(NamedTuple):
    pid: int
    inner_guardian: int
    token: int

    @property
    def outer_guardian(self) -> int:
        return parent_of(self.inner_guardian)

    @property
    def supervisor(self) -> int:
        return parent_of(self.outer_guardian)


class Tree:
    """A command whose descendants ignore signals and leave its session.

    Each run first records any process of an earlier run that is still alive.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def command(self, last: str = "exec sleep 100") -> list[str]:
        return ["sh", "-c", SCRIPT.format(directory=self._directory, last=last)]

    def runs(self) -> list[Run]:
        return [Run(*map(int, line.split())) for line in lines(self._directory / "runs")]

    def wait_for_runs(self, count: int) -> Run:
        wait_until(lambda: len(self.runs()) >= count)
        return self.runs()[-1]

    def overlaps(self) -> list[str]:
        return lines(self._directory / "overlaps")

    def processes(self) -> list[int]:
        marker, found = f"TREE={self._directory}".encode(), []
        for name in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):
                if marker in Path(f"/proc/{name}/environ").read_bytes().split(b"\0"):
                    found.append(int(name))
        return found

    @contextmanager
    def supervise(self, arguments: str = "") -> Iterator["subprocess.Popen[bytes]"]:
        """Supervise the command from another process, which leads its own session."""
        file = self._directory / "main.py"
        file.write_text(
            f"from unisono import sam\nsam.Supervisor({self.command()}, {arguments}).run()\n"
        )
        with forked.start(file, start_new_session=True) as process:
            try:
                yield process
            finally:
                process.send_signal(signal.SIGKILL)
