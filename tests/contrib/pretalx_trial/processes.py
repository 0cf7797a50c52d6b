"""Programs that can be restarted and measured."""

import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from tests.rigs.processes.usage import cpu_seconds, resident_mb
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

    def kill_child(self, number: int = signal.SIGKILL) -> None:
        """Send a signal to the youngest child."""
        os.kill(self.list_children()[-1], number)

    def restart(self) -> None:
        self.process.terminate()
        self.process.wait(120)
        self.start()

    def list_children(self) -> list[int]:
        pid = self.process.pid
        return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]

    def measure(self) -> Iterator[dict[str, Any]]:
        """Yield what the directory and each process use, unless they vanish meanwhile."""
        name, parent = self.directory.name, self.process.pid
        with suppress(OSError):
            blocks = sum(each.stat().st_blocks for each in self.directory.rglob("*"))
            yield {"name": f"{name} directory", "disk_mb": round(blocks * 512 / 1e6, 1)}
        with suppress(OSError, AssertionError):
            for pid in parent, *self.list_children():
                yield {
                    "name": name if pid == parent else f"{name} child",
                    "pid": pid,
                    "cpu_seconds": round(cpu_seconds(pid), 2),
                    "memory_mb": round(resident_mb(pid), 1),
                    "descriptors": len([*Path(f"/proc/{pid}/fd").iterdir()]),
                    "threads": len([*Path(f"/proc/{pid}/task").iterdir()]),
                }
