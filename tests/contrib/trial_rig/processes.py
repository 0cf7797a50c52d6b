"""Programs that can be restarted and measured."""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from tests.rigs.processes.programs import kill_group, spawn
from tests.rigs.processes.usage import cpu_seconds, list_children, resident_mb
from tests.support.loopback import LOOP

HOST = f"{LOOP}.79.1"
"""Clients connect from another address, so they cannot take the port of a stopped server."""


class Program:
    """A session that runs in `directory`, with its log next to that."""

    def __init__(
        self, stack: ExitStack, directory: Path, command: list[object], **variables: str
    ) -> None:
        directory.mkdir(exist_ok=True)
        self.directory, self.log = directory, directory.with_suffix(".log")
        self._command, self._variables = command, variables
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        options = {"cwd": self.directory, "log": self.log, "variables": self._variables}
        self.process = spawn(*self._command, start_new_session=True, **options)

    def kill(self) -> None:
        """Kill the whole session, since Airflow gives each task a process group of its own."""
        kill_group(self.process)
        for entry in Path("/proc").glob("[0-9]*"):
            with suppress(ProcessLookupError):
                if os.getsid(int(entry.name)) == self.process.pid:
                    os.kill(int(entry.name), signal.SIGKILL)

    def kill_child(self, number: int = signal.SIGKILL) -> None:
        """Send a signal to the youngest child."""
        os.kill(list_children(self.process.pid)[-1], number)

    def restart(self) -> None:
        self.process.terminate()
        self.process.wait(120)
        self.start()

    def measure(self) -> Iterator[dict[str, Any]]:
        """Yield what the directory and each process use, unless they vanish meanwhile."""
        name, parent = self.directory.name, self.process.pid
        with suppress(OSError):
            blocks = sum(each.stat().st_blocks for each in self.directory.rglob("*"))
            yield {"name": f"{name} directory", "disk_mb": round(blocks * 512 / 1e6, 1)}
        with suppress(OSError, AssertionError):
            for pid in parent, *list_children(parent):
                yield {
                    "name": name if pid == parent else f"{name} child",
                    "pid": pid,
                    "cpu_seconds": round(cpu_seconds(pid), 2),
                    "memory_mb": round(resident_mb(pid), 1),
                    "descriptors": len([*Path(f"/proc/{pid}/fd").iterdir()]),
                    "threads": len([*Path(f"/proc/{pid}/task").iterdir()]),
                }
