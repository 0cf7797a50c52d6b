"""The default demo: write, kill a node, restart it, and compare the replicas.

The `Runner` controls one `WorkerProcess` for each node. The workers need no daemon and no
configuration file, and the first one to start creates the shared key. Progress is shown by a
`TerminalView` on a terminal, and by a `PlainView` elsewhere.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, TextIO, TypeAlias

from unisono._base.errors import UnisonoError
from unisono.cli.demo.local_cluster import PORT, STOP_SECONDS_MAX, free_network, read_log_tail
from unisono.cli.demo.store import Report, digest_items, read_items

TIMEOUT_SECONDS: Final = 110.0
"""Time limit for the whole run."""
KILL_FRACTION: Final = 0.25
"""Fraction of the writing time after which the last node is killed."""
RESTART_FRACTION: Final = 0.5
"""Fraction of the writing time after which the killed node is restarted."""
DOWNTIME_SECONDS_MIN: Final = 1.0
POLL_INTERVAL_SECONDS: Final = 0.05
RATE_WINDOW_SECONDS: Final = 1.0
FRAME_INTERVAL_SECONDS: Final = 0.1
PLAIN_INTERVAL_SECONDS: Final = 2.0
PHASE_WIDTH: Final = 20
DISPLAY_WIDTH_MAX: Final = 100


class Runner:
    """One run of the demo, on workers that have not been started yet."""

    def __init__(
        self, workers: Sequence[WorkerProcess], source: Path | None, seconds: float, view: View
    ) -> None:
        self._workers = workers
        self._view = view
        self._source = source
        self._seconds = seconds
        self._items = read_items(source)
        self._deadline = time.monotonic() + TIMEOUT_SECONDS
        self._writing_since = 0.0
        self._rate_samples: list[tuple[float, int]] = []
        self._phase = "starting"

    async def run(self) -> bool:
        """Run the scenario and return True if all replicas match the input.

        Raises:
            UnisonoError: If a worker exits unexpectedly or the run times out.
        """
        start_ns = time.monotonic_ns()
        self._log_input()
        self._update_view()
        try:
            for worker in self._workers:
                await worker.start()
            await self._wait_synced()
            self._log_duration("three nodes formed a cluster", time.monotonic_ns() - start_ns)
            await self._write()
            return await self._compare()
        finally:
            await asyncio.gather(*(worker.stop() for worker in self._workers))

    # -- scenario ----------------------------------------------------------------------------------

    def _log_input(self) -> None:
        unit = "lines" if self._source is not None and self._source.is_file() else "files"
        size = sum(len(value) for _, value in self._items)
        self._view.log(
            f"Input: {self._source or 'the Python standard library'}, "
            f"{len(self._items)} {unit}, {size / 1e6:.1f} MB\n"
            f"Three nodes write it concurrently and repeatedly for {self._seconds:g} s.\n"
        )

    async def _write(self) -> None:
        self._writing_since = time.monotonic()
        self._phase = "writing"
        self._broadcast("write")
        await self._write_until(self._seconds * KILL_FRACTION)
        await self._kill_last_node()
        await self._write_until(self._seconds * RESTART_FRACTION)
        await self._restart_last_node()
        await self._write_until(self._seconds)
        self._phase = "finishing"
        self._broadcast("finish")
        await self._wait(
            lambda: all(worker.report.has_finished for worker in self._workers),
            "the writers to finish",
        )

    async def _kill_last_node(self) -> None:
        *survivors, victim = self._workers
        start_ns = time.monotonic_ns()
        self._view.log(f"{'':11}kill -KILL {victim.pid} (node {victim.node_id}); writes continue")
        victim.kill()
        self._phase = f"node {victim.node_id} is down"
        detected_ns = await self._wait_for_view(survivors)
        self._log_duration("the two survivors detected the failure", detected_ns - start_ns)
        await self._write_until(self._elapsed() + DOWNTIME_SECONDS_MIN)

    async def _restart_last_node(self) -> None:
        victim = self._workers[-1]
        start_ns = time.monotonic_ns()
        await victim.start()
        self._phase = f"restarting node {victim.node_id}"
        rejoined_ns = await self._wait_for_view(self._workers)
        self._log_duration("the restarted node rejoined", rejoined_ns - start_ns)
        self._phase = f"syncing node {victim.node_id}"
        await self._wait_synced()
        report = victim.report
        self._log_duration(
            f"its replica is in sync ({report.received_bytes / 1e6:.1f} MB transferred)",
            report.synced_ns - rejoined_ns,
        )
        self._phase = "writing"

    async def _compare(self) -> bool:
        seconds, workers = self._elapsed(), self._workers
        self._phase = "comparing"
        count = sum(worker.report.committed for worker in workers)
        size = sum(worker.report.committed_bytes for worker in workers)
        await self._wait(
            lambda: (
                len({worker.report.applied for worker in workers}) == 1
                and workers[0].report.applied >= count
            ),
            "the replicas to apply all writes",
        )
        self._broadcast("compare")
        await self._wait(lambda: all(worker.report.digest for worker in workers), "the digests")
        reports = {worker.node_id: worker.report for worker in workers}
        expected = digest_items(dict(self._items).items())
        outcomes = {(report.digest, report.order) for report in reports.values()}
        matches = outcomes == {(expected, workers[0].report.order)}
        lines = [
            "",
            "SHA-256 of each replica and of the input:",
            *(f"  {report.digest}  replica {node}" for node, report in reports.items()),
            f"  {expected}  input",
            "",
            "Digest of the order in which each replica applied the writes:",
            *(f"  {report.order[:16]}  replica {node}" for node, report in reports.items()),
            "",
            f"{count:,} messages in {seconds:.1f} s, including failure and recovery:",
            f"{count / seconds:,.0f} messages/s, {size / seconds / 1e6:.1f} MB/s",
            "All replicas are equal, nothing was lost."
            if matches
            else "FAILED: the replicas differ.",
        ]
        self._view.log("\n".join(lines))
        return matches

    def _broadcast(self, command: str) -> None:
        for worker in self._workers:
            worker.send(command)

    # -- waiting -----------------------------------------------------------------------------------

    def _elapsed(self) -> float:
        """Return the number of seconds since writing began, or 0 before that."""
        return time.monotonic() - self._writing_since if self._writing_since else 0.0

    async def _write_until(self, seconds: float) -> None:
        await self._wait(lambda: self._elapsed() >= seconds, "the writing time to elapse")

    async def _wait_for_view(self, workers: Sequence[WorkerProcess]) -> int:
        """Wait until exactly `workers` form the group; return when the last one saw that, in ns."""
        members = [worker.node_id for worker in workers]
        await self._wait(
            lambda: all(worker.report.members == members for worker in workers),
            f"the replicas to agree on members {members}",
        )
        return max(worker.report.view_changed_ns for worker in workers)

    async def _wait_synced(self) -> None:
        await self._wait(
            lambda: all(
                worker.report.is_synced and len(worker.report.members) == len(self._workers)
                for worker in self._workers
            ),
            "the replicas to synchronise",
        )

    async def _wait(self, condition: Callable[[], object], description: str) -> None:
        while not condition():
            if time.monotonic() > self._deadline:
                logs = "\n".join(worker.log_tail() for worker in self._workers)
                raise UnisonoError(
                    f"timed out after {TIMEOUT_SECONDS:g} s waiting for {description}\n{logs}"
                )
            for worker in self._workers:
                worker.check()
            self._update_view()
            await asyncio.sleep(POLL_INTERVAL_SECONDS)

    # -- output ------------------------------------------------------------------------------------

    def _log_duration(self, event: str, duration_ns: int) -> None:
        self._view.log(f"{duration_ns / 1e9:7.2f} s  {event}")

    def _update_rate(self, applied: int) -> float:
        """Record the number of applied operations and return its recent growth per second."""
        now = time.monotonic()
        recent = [sample for sample in self._rate_samples if sample[0] > now - RATE_WINDOW_SECONDS]
        self._rate_samples = [*recent, (now, applied)]
        start, applied_before = self._rate_samples[0]
        return max(0, applied - applied_before) / (now - start) if now > start else 0.0

    def _update_view(self) -> None:
        applied = max(worker.report.applied for worker in self._workers)
        summary = f"{applied:>9,} messages {self._update_rate(applied):>8,.0f}/s"
        rows = [_format_node(worker) for worker in self._workers]
        fraction = min(self._elapsed() / self._seconds, 1.0)
        self._view.update(Progress(rows, fraction, self._phase, summary))


def _format_node(worker: WorkerProcess) -> tuple[str, ...]:
    name, report = f"node {worker.node_id}", worker.report
    if not worker.pid or not report.members:
        return name, "starting" if worker.pid else "DOWN"
    return (
        name,
        "in sync" if report.is_synced else "catching up",
        f"{report.keys:,} keys",
        f"ring {' '.join(map(str, report.nodes))}",
        f"replicas {' '.join(map(str, report.members))}",
    )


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


class Progress(NamedTuple):
    """The current state of the demo."""

    nodes: Sequence[Sequence[str]]
    """One table row for each node."""
    fraction: float
    """Elapsed fraction of the writing time, from 0 to 1."""
    phase: str
    summary: str


def supports_live_output(stream: TextIO) -> bool:
    """Return True if `stream` is a terminal that supports cursor movement."""
    return stream.isatty() and os.environ.get("TERM", "dumb") != "dumb"


class PlainView:
    """Output without escape sequences, for pipes and log files."""

    def __init__(self) -> None:
        self._updated_at = -math.inf

    def log(self, line: str) -> None:
        """Print a line."""
        print(line, flush=True)

    def update(self, progress: Progress) -> None:
        """Print a progress line, at most once per `PLAIN_INTERVAL_SECONDS`."""
        now = time.monotonic()
        if now - self._updated_at >= PLAIN_INTERVAL_SECONDS:
            self._updated_at = now
            self.log(f"{progress.fraction:4.0%}  {progress.phase:<{PHASE_WIDTH}}{progress.summary}")

    def close(self) -> None:
        """Do nothing, since plain output leaves no terminal state to restore."""


class TerminalView:
    """A table of nodes and a progress bar, redrawn in place below the logged lines."""

    def __init__(self, stream: TextIO | None = None) -> None:
        from rich.console import Console
        from rich.live import Live

        self._console = Console(file=stream, force_terminal=True, markup=False, highlight=False)
        self._live = Live(console=self._console, auto_refresh=False, transient=True)
        self._live.start()
        self._updated_at = -math.inf

    def log(self, line: str) -> None:
        """Print a line above the live display."""
        self._console.print(line, emoji=False, soft_wrap=True)

    def update(self, progress: Progress) -> None:
        """Redraw the live display, at most once per `FRAME_INTERVAL_SECONDS`."""
        from rich.console import Group
        from rich.progress_bar import ProgressBar
        from rich.table import Column, Table

        now = time.monotonic()
        if now - self._updated_at < FRAME_INTERVAL_SECONDS:
            return
        self._updated_at = now
        nodes = Table.grid("", Column(min_width=11), Column(justify="right"), padding=(0, 2))
        for row in progress.nodes:
            nodes.add_row(*row)
        bar = Table.grid(
            Column(width=PHASE_WIDTH, no_wrap=True), Column(ratio=1), Column(no_wrap=True)
        )
        bar.width = min(self._console.width - 1, DISPLAY_WIDTH_MAX)
        bar.add_row(
            progress.phase,
            ProgressBar(total=1.0, completed=progress.fraction),
            f" {progress.fraction:4.0%} {progress.summary}",
        )
        self._live.update(Group(nodes, bar), refresh=True)

    def close(self) -> None:
        """Erase the live display and show the cursor again."""
        self._live.stop()


View: TypeAlias = PlainView | TerminalView
