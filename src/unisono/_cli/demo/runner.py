"""The course of the demonstration: write, kill, start again, compare."""

import asyncio
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._cli.demo.cluster import Cluster, Participant
from unisono._cli.demo.replica import digest_items
from unisono._cli.demo.source import read_items
from unisono._cli.demo.view import View

STANDARD_LIBRARY: Final = "Python's standard library"
SECONDS_DEFAULT: Final = 20.0
SECONDS_MAX: Final = 110.0
"""The whole run ends with an error when it takes longer."""
KILL_SHARE: Final = 0.25
"""Part of the writing time after which a process is killed; restarted later, at this one:"""
RESTART_SHARE: Final = 0.5
AWAY_SECONDS_MIN: Final = 1.0
WAIT_SECONDS: Final = 0.05
RATE_SECONDS: Final = 1.0
NANOS: Final = 1e9


class Runner:
    """Runs the demonstration once, on a cluster that has not started."""

    def __init__(self, cluster: Cluster, source: Path | None, seconds: float, view: View) -> None:
        self._cluster = cluster
        self._view = view
        self._source = source
        self._seconds = seconds
        self._items = read_items(source)
        self._end = time.monotonic() + SECONDS_MAX
        self._written_from = 0.0
        self._rates: list[tuple[float, int]] = []
        self._phase = "starting"

    async def run(self) -> bool:
        """The whole course, and whether all went well; UnisonoError when it cannot go on."""
        begin = time.monotonic_ns()
        self._introduce()
        self._draw()
        try:
            await self._cluster.start()
            await self._wait_synced()
            self._note("three nodes in one cluster, three replicas", time.monotonic_ns() - begin)
            await self._write()
            return await self._compare()
        except BaseExceptionGroup as reasons:
            raise reasons.exceptions[0] from None
        finally:
            await self._cluster.stop()

    # -- the course --------------------------------------------------------------------------------

    def _introduce(self) -> None:
        unit = "lines" if self._source is not None and self._source.is_file() else "files"
        total = sum(len(value) for _, value in self._items)
        self._view.say(
            f"source data: {self._source or STANDARD_LIBRARY}, "
            f"{len(self._items)} {unit}, {total / 1e6:.1f} MB,\n"
            f"written again and again for {self._seconds:g} s by three writers at once\n"
        )

    async def _write(self) -> None:
        self._written_from = time.monotonic()
        self._phase = "writing"
        self._cluster.write()
        await self._write_until(self._seconds * KILL_SHARE)
        await self._kill_one()
        await self._write_until(self._seconds * RESTART_SHARE)
        await self._start_again()
        await self._write_until(self._seconds)
        self._phase = "finishing"
        self._cluster.finish()
        everybody = self._cluster.participants
        await self._wait(
            lambda: all(each.report.has_finished for each in everybody),
            "the writers did not finish",
        )

    async def _kill_one(self) -> None:
        *others, victim = self._cluster.participants
        number = len(self._cluster.participants)
        begin = time.monotonic_ns()
        self._view.say(
            f"{'':11}kill -KILL {victim.pid}, {self._cluster.killed} of node {number}; "
            "writing goes on"
        )
        victim.kill()
        self._phase = f"node {number} is down"
        at = await self._wait_views(others)
        self._note("failure detected by the two survivors", at - begin)
        await self._write_until(time.monotonic() - self._written_from + AWAY_SECONDS_MIN)

    async def _start_again(self) -> None:
        everybody = self._cluster.participants
        victim, number = everybody[-1], len(everybody)
        begin = time.monotonic_ns()
        victim.start()
        self._phase = f"node {number} restarts"
        at = await self._wait_views(everybody)
        self._note("restarted node rejoined", at - begin)
        self._phase = f"node {number} catches up"
        await self._wait_synced()
        report = victim.report
        self._note(
            f"its replica is in sync ({report.received_bytes / 1e6:.1f} MB copied)",
            report.synced_at - at,
        )
        self._phase = "writing"

    async def _compare(self) -> bool:
        seconds = time.monotonic() - self._written_from
        self._phase = "comparing"
        everybody = self._cluster.participants
        count = sum(each.report.confirmed for each in everybody)
        size = sum(each.report.confirmed_bytes for each in everybody)
        await self._wait(
            lambda: (
                len({each.report.applied for each in everybody}) == 1
                and everybody[0].report.applied >= count
            ),
            "the replicas did not apply all writes",
        )
        self._cluster.compare()
        await self._wait(lambda: all(each.report.digest for each in everybody), "no digests")
        digests = [each.report.digest for each in everybody]
        expected = digest_items(dict(self._items).items())
        is_good = {*digests} == {expected} and len({each.report.order for each in everybody}) == 1
        lines = ["", "SHA-256 of each replica and of the source data:"]
        lines += [f"  {digest}  replica {n}" for n, digest in enumerate(digests, 1)]
        lines += [f"  {expected}  source data", ""]
        lines.append("Digest of the order in which each replica applied the writes:")
        lines += [f"  {each.report.order[:16]}  replica {n}" for n, each in enumerate(everybody, 1)]
        lines += [
            "",
            f"{count:,} messages in {seconds:.1f} s, failure and recovery included:",
            f"{count / seconds:,.0f} messages/s, {size / seconds / 1e6:.1f} MB/s",
            "All replicas are equal, nothing was lost."
            if is_good
            else "FAILED: the replicas differ.",
        ]
        for line in lines:
            self._view.say(line)
        return is_good

    # -- waiting -----------------------------------------------------------------------------------

    def _note(self, what: str, nanoseconds: int) -> None:
        self._view.say(f"{nanoseconds / NANOS:7.2f} s  {what}")

    async def _write_until(self, seconds: float) -> None:
        await self._wait(lambda: time.monotonic() - self._written_from >= seconds, "writing")

    async def _wait_views(self, some: Sequence[Participant]) -> int:
        """When the last of them saw a view of exactly these."""
        nodes = list(range(1, len(some) + 1))
        await self._wait(
            lambda: all(each.report.members == nodes for each in some),
            f"the replicas did not agree on members {nodes}",
        )
        return max(each.report.viewed_at for each in some)

    async def _wait_synced(self) -> None:
        everybody = self._cluster.participants
        await self._wait(
            lambda: all(
                each.report.is_synced and len(each.report.members) == len(everybody)
                for each in everybody
            ),
            "the replicas are not in sync",
        )

    async def _wait(self, condition: Callable[[], object], what: str) -> None:
        while not condition():
            if time.monotonic() > self._end:
                raise UnisonoError(
                    f"Timed out after {SECONDS_MAX:g} s: {what}\n{self._cluster.log_end()}"
                )
            self._cluster.check()
            self._draw()
            await asyncio.sleep(WAIT_SECONDS)

    # -- the picture -------------------------------------------------------------------------------

    def _rate(self, applied: int) -> float:
        now = time.monotonic()
        self._rates = [entry for entry in self._rates if entry[0] > now - RATE_SECONDS]
        self._rates.append((now, applied))
        (start, before), (end, after) = self._rates[0], self._rates[-1]
        return max(0, after - before) / (end - start) if end > start else 0.0

    def _draw(self) -> None:
        rows = []
        applied = 0
        for number, each in enumerate(self._cluster.participants, 1):
            report = each.report
            applied = max(applied, report.applied)
            if not each.pid or not report.members:
                rows.append(f"node {number}  {'starting' if each.pid else 'DOWN'}")
                continue
            doing = "in sync" if report.is_synced else "catching up"
            rows.append(
                f"node {number}  {doing:<12} {report.keys:>7,} keys   "
                f"nodes {' '.join(map(str, report.nodes)):<7} "
                f"replicas {' '.join(map(str, report.members))}"
            )
        written = time.monotonic() - self._written_from if self._written_from else 0.0
        summary = f"{applied:>9,} messages {self._rate(applied):>8,.0f}/s"
        self._view.show(rows, min(written / self._seconds, 1.0), self._phase, summary)
