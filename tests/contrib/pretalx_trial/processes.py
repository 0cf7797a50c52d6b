"""Programs that can be restarted and measured."""

import os
import signal
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

from bench.processes import resident_mb
from tests.support.loopback import LOOP

HOST = f"{LOOP}.79.1"
"""Clients connect from another address, so they cannot take the port of a stopped server."""


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [each.getsockname()[1] for each in servers]


class Program:
    """A process group that runs in `directory`, with its log next to that."""

    def __init__(
        self, stack: ExitStack, directory: Path, command: list[object], **variables: str
    ) -> None:
        directory.mkdir(exist_ok=True)
        self.directory, self.log = directory, directory.with_suffix(".log")
        self._command, self._environment = [*map(str, command)], os.environ | variables
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                self._command,
                cwd=self.directory,
                env=self._environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def kill_child(self) -> None:
        os.kill(self.list_children()[0], signal.SIGKILL)

    def restart(self) -> None:
        self.process.terminate()
        self.process.wait(120)
        self.start()

    def list_children(self) -> list[int]:
        pid = self.process.pid
        return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]

    def measure(self) -> dict[str, float] | None:
        """Return what the process and its children use, or None if one has just exited."""
        try:
            pids = [self.process.pid, *self.list_children()]
            blocks = sum(each.stat().st_blocks for each in self.directory.rglob("*"))
            return {
                "pid": pids[0],
                "memory_mb": round(sum(map(resident_mb, pids)), 1),
                "disk_mb": round(blocks * 512 / 1e6, 1),
                "descriptors": sum(len([*Path(f"/proc/{pid}/fd").iterdir()]) for pid in pids),
                "threads": sum(len([*Path(f"/proc/{pid}/task").iterdir()]) for pid in pids),
            }
        except (OSError, AssertionError):
            return None
