"""Three programs with embedded members: no daemon, no configuration, a key that the first makes."""

import asyncio
import json
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._cli.demo.daemons import LOG_LINES_SHOWN, STOP_SECONDS_MAX, free_network
from unisono._cli.demo.replica import Report

PORT: Final = 5405
LINE_BYTES_MAX: Final = 1 << 20


class Program:
    """One program, startable again after it was killed."""

    def __init__(self, directory: Path, number: int, peers: list[str], source: Path | None) -> None:
        self._command = [
            *(sys.executable, "-m", "unisono._cli.demo.program"),
            *(str(number), str(directory / "demo.key"), str(source or ""), *peers),
        ]
        self._log = directory / f"log{number}"
        self._process: asyncio.subprocess.Process | None = None
        self._reader: asyncio.Task[None] | None = None
        self._starting: asyncio.Task[None] | None = None
        self._orders: list[str] = []
        self._confirmed = (0, 0)
        """By those that were killed."""
        self.report = Report()

    @property
    def pid(self) -> int:
        """Its process id, 0 while it does not run."""
        is_running = self._process is not None and self._process.returncode is None
        return self._process.pid if is_running and self._process is not None else 0

    def start(self) -> None:
        """Start it; what it was told before, it is told again."""
        self._starting = asyncio.get_running_loop().create_task(self._start())

    def order(self, what: str) -> None:
        """Tell it to `write`, `finish` or `compare`."""
        self._orders.append(what)
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.write(what.encode() + b"\n")

    def kill(self) -> None:
        """SIGKILL: no goodbye, no cleaning up."""
        if self._process is not None:
            self._process.kill()
            self._confirmed = self.report.confirmed, self.report.confirmed_bytes
            self.report = Report(confirmed=self._confirmed[0], confirmed_bytes=self._confirmed[1])
            self._process = None

    async def stop(self) -> None:
        """Let it leave the ring and end; killed if it takes too long."""
        if self._starting is not None:
            await self._starting
        process, self._process = self._process, None
        if process is not None and process.returncode is None:
            with suppress(ProcessLookupError):
                process.send_signal(signal.SIGTERM)
            try:
                async with asyncio.timeout(STOP_SECONDS_MAX):
                    await process.wait()
            except TimeoutError:
                process.kill()
        if self._reader is not None:
            await self._reader

    def check(self) -> None:
        """UnisonoError with the end of its log when it ended by itself."""
        if self._process is not None and self._process.returncode is not None:
            raise UnisonoError(
                f"a program ended with status {self._process.returncode}:\n{self.log_end()}"
            )

    def log_end(self) -> str:
        """The last lines that it wrote."""
        if not self._log.exists():
            return ""
        return "\n".join(self._log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:])

    async def _start(self) -> None:
        with self._log.open("ab") as log:
            process = self._process = await asyncio.create_subprocess_exec(
                *self._command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
                limit=LINE_BYTES_MAX,
            )
        for what in self._orders:
            assert process.stdin is not None
            process.stdin.write(what.encode() + b"\n")
        former = self._reader
        self._reader = asyncio.get_running_loop().create_task(self._read(process, former))

    async def _read(
        self, process: asyncio.subprocess.Process, former: "asyncio.Task[None] | None"
    ) -> None:
        """Take its reports until it ends."""
        if former is not None:
            await former
        assert process.stdout is not None
        async for line in process.stdout:
            if process is self._process:
                report = Report(**json.loads(line))
                report.confirmed += self._confirmed[0]
                report.confirmed_bytes += self._confirmed[1]
                self.report = report
        await process.wait()


class Programs:
    """The cluster that needs nothing but three programs."""

    killed = "the program"

    def __init__(self, directory: Path, count: int, source: Path | None) -> None:
        network = free_network(count)
        peers = [f"{network}{index + 1}:{PORT}" for index in range(count)]
        self.participants = [Program(directory, index + 1, peers, source) for index in range(count)]

    async def start(self) -> None:
        """See Cluster."""
        for program in self.participants:
            program.start()

    async def stop(self) -> None:
        """See Cluster."""
        await asyncio.gather(*(program.stop() for program in self.participants))

    def write(self) -> None:
        """See Cluster."""
        self._order("write")

    def finish(self) -> None:
        """See Cluster."""
        self._order("finish")

    def compare(self) -> None:
        """See Cluster."""
        self._order("compare")

    def check(self) -> None:
        """See Cluster."""
        for program in self.participants:
            program.check()

    def log_end(self) -> str:
        """See Cluster."""
        return "\n".join(program.log_end() for program in self.participants)

    def _order(self, what: str) -> None:
        for program in self.participants:
            program.order(what)
