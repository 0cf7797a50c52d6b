"""Reads the sources of host fencing, for unisono-fenced and for `unisono admin pair watch`.

A running host is read about too. That tests each source before a failure depends on it, and shows
which entries of its history are old.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import product
from typing import Final, TypeAlias

from unisono._base.ids import SECOND, Nanos
from unisono.replication.takeover.evidence import Ledger, Reading
from unisono.replication.takeover.sources import Host, NotInUse, Source

TICK_SECONDS: Final = 0.5
LOST_SECONDS: Final = 2.0
"""Interval between readings about a lost host."""
INTERVAL_SECONDS_MAX: Final = 30.0
"""The limit up to which the interval grows with the number of hosts, to keep the load constant."""

Ledgers: TypeAlias = dict[int, dict[str, Ledger]]
"""The ledgers by node ID and name of the source."""


def loop_time() -> Nanos:
    """Return the monotonic time by which fencings and signs of life are dated."""
    return Nanos(int(asyncio.get_running_loop().time() * SECOND))


class SourceWatch:
    """Keeps a ledger of each source for each host, and logs why a source would fail."""

    def __init__(
        self, sources: Sequence[Source], ledgers: Ledgers, log: Callable[[str], None]
    ) -> None:
        self.sources = sources
        self.problems: dict[tuple[str, int], str] = {}
        """The result of the latest test of each source for each node: a reason, or ""."""
        self.unused: set[str] = set()
        """The sources that are installed but not running."""
        self._ledgers = ledgers
        self._log = log
        self._off: dict[tuple[str, int], Host] = {}
        """The hosts that a source has reported as off while they were present."""
        self._mistaken: set[tuple[str, int]] = set()

    async def run(
        self,
        list_hosts: Callable[[], Sequence[Host]],
        on_reading: Callable[[str, Host], Awaitable[None]],
    ) -> None:
        """Read regularly and whenever a host changes, until cancelled. No source delays another."""
        polls: dict[tuple[str, int], tuple[Host, Nanos, asyncio.Task[None]]] = {}

        async def poll(source: Source, host: Host) -> None:
            await self._read(source, host)
            await on_reading(source.name, host)

        async with asyncio.TaskGroup() as tasks:
            while self.sources:
                hosts, now = list_hosts(), loop_time()
                for source, host in product(self.sources, hosts):
                    shared = min(source.interval_seconds * len(hosts), INTERVAL_SECONDS_MAX)
                    seconds = LOST_SECONDS if host.is_lost else max(source.interval_seconds, shared)
                    last, at, task = polls.get((source.name, host.node), (None, now, None))
                    is_due = host != last or now >= at + seconds * SECOND
                    if is_due and (task is None or task.done()):
                        task = tasks.create_task(poll(source, host))
                        polls[source.name, host.node] = host, now, task
                await asyncio.sleep(TICK_SECONDS)

    async def _read(self, source: Source, host: Host) -> None:
        key, began = (source.name, host.node), loop_time()
        try:
            reading = self._check_power(key, host, await source.read(host))
        except (OSError, RuntimeError) as reason:  # on Python 3.11, a subprocess needs a thread
            problem, is_unused = str(reason), isinstance(reason, NotInUse)
        else:
            ledger = self._ledgers.setdefault(host.node, {}).setdefault(source.name, Ledger())
            ledger.add(reading, began, loop_time())
            problem, is_unused = reading.problem, False
        (self.unused.add if is_unused else self.unused.discard)(source.name)
        if problem:
            problem = f"{source.name} cannot report a fencing of {host.name}: {problem}"
            if problem != self.problems.get(key):
                self._log(problem)
        self.problems[key] = problem

    def _check_power(self, key: tuple[str, int], host: Host, reading: Reading) -> Reading:
        """Disregard a source that has twice called a running host off, until it says otherwise.

        Once is not enough, because a host that has just lost power is present for a few seconds.
        """
        before = self._off.pop(key, None)
        if not reading.is_off:
            self._mistaken.discard(key)
        elif host.is_present:
            self._off[key] = host
            if before == host:
                self._mistaken.add(key)
        if key in self._mistaken or key in self._off:
            problem = "it reports the running host as off: check its address and plug"
            return Reading(is_off=key not in self._mistaken, problem=problem)
        return reading
