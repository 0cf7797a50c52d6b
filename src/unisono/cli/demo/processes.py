"""Control of the demo's worker processes.

The workers need no daemon and no configuration file. The first one to start creates the shared key.
"""

import asyncio
import json
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from unisono._base.errors import UnisonoError
from unisono.cli.demo.child_process import STOP_SECONDS_MAX, read_log_tail
from unisono.cli.demo.local_cluster import PORT, free_network
from unisono.cli.demo.store import Report


class WorkerProcess:
    """A worker child process that can be killed and restarted."""

    def __init__(
        self, directory: Path, node_id: int, peers: list[str], source: Path | None
    ) -> None:
        self.node_id = node_id
        self.report = Report()
        """The most recent report. Its commit counts include earlier incarnations."""
        self._arguments = [
            *(sys.executable, "-m", "unisono.cli.demo.worker"),
            *(str(node_id), str(directory / "demo.key"), str(source or ""), *peers),
        ]
        self._log = directory / f"log{node_id}"
        self._process: asyncio.subprocess.Process | None = None
        self._readers: list[asyncio.Task[None]] = []
        self._commands: list[str] = []

    @property
    def pid(self) -> int:
        """The process ID, or 0 if the worker is not running."""
        process = self._process
        return process.pid if process is not None and process.returncode is None else 0

    async def start(self) -> None:
        """Start the worker, and replay the commands that earlier incarnations received."""
        with self._log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *self._arguments,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
            )
        self._readers.append(asyncio.create_task(self._read_reports(self._process, self.report)))
        for command in self._commands:
            self._write(command)

    def send(self, command: str) -> None:
        """Send `write`, `finish` or `compare` to the worker."""
        self._commands.append(command)
        self._write(command)

    def kill(self) -> None:
        """Kill the worker with SIGKILL."""
        if self._process is not None:
            self._process.kill()
            self._process = None
            last = self.report
            self.report = Report(committed=last.committed, committed_bytes=last.committed_bytes)

    async def stop(self) -> None:
        """Shut the worker down gracefully, and kill it if that takes too long."""
        process, self._process = self._process, None
        if process is not None and process.returncode is None:
            with suppress(ProcessLookupError):
                process.terminate()
            try:
                async with asyncio.timeout(STOP_SECONDS_MAX):
                    await process.wait()
            except TimeoutError:
                process.kill()
        await asyncio.gather(*self._readers)

    def check(self) -> None:
        """Raise UnisonoError, with the end of the log, if the worker has exited unexpectedly."""
        if self._process is not None and self._process.returncode is not None:
            raise UnisonoError(
                f"node {self.node_id} exited with status {self._process.returncode}:\n"
                + self.log_tail()
            )

    def log_tail(self) -> str:
        """Return the last lines of the worker's standard error."""
        return read_log_tail(self._log)

    def _write(self, command: str) -> None:
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.write(command.encode() + b"\n")

    async def _read_reports(self, process: asyncio.subprocess.Process, baseline: Report) -> None:
        """Update `report` until `process` exits, adding the commit counts of `baseline`."""
        assert process.stdout is not None
        async for line in process.stdout:
            if process is self._process:
                report = Report(**json.loads(line))
                report.committed += baseline.committed
                report.committed_bytes += baseline.committed_bytes
                self.report = report
        await process.wait()


def create_workers(directory: Path, count: int, source: Path | None) -> list[WorkerProcess]:
    """Return `count` workers on an unused loopback network, without starting them."""
    network = free_network(count)
    node_ids = range(1, count + 1)
    peers = [f"{network}{node_id}:{PORT}" for node_id in node_ids]
    return [WorkerProcess(directory, node_id, peers, source) for node_id in node_ids]
