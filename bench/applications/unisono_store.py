"""The workloads' operations on Unisono."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from typing import Any

import unisono
from bench.applications.workloads import ACCOUNTS, Store
from unisono import Counter, Dict, Queue


class Objects:
    """A `Store` made of replicated objects."""

    def __init__(self, cluster: Any, items: Any, counter: Any, queue: Any, bank: Any) -> None:
        self.set, self.update = items.set, items.update
        self.read, self.lock = items.get, cluster.lock
        self._counter, self._queue, self._bank = counter, queue, bank

    def increment(self) -> Awaitable[int]:
        result: Awaitable[int] = self._counter.add(1)
        return result

    async def transfer(self, source: str, target: str, amount: int) -> None:
        """Read both accounts, and write them unless either has changed."""
        changes = {source: -amount}
        changes[target] = changes.get(target, 0) + amount
        revision = None
        while revision is None:
            entries = await asyncio.gather(*map(self._bank.entry, changes))
            revision = await self._bank.transaction(
                require={each.key: each.revision for each in entries},
                put={each.key: each.value + changes[each.key] for each in entries},
            )

    async def run_job(self, job: int) -> None:
        await self._queue.put(job)
        async with self._queue.reserve():
            pass


async def _open_objects(cluster: unisono.Cluster) -> Store:
    await cluster.ready()
    bank = await cluster.open("bank", Dict)
    await bank.update({str(n): 1000 for n in range(ACCOUNTS)})
    kinds = Dict, Counter, Queue
    return Objects(cluster, *[await cluster.open(kind.__name__, kind) for kind in kinds], bank)


@asynccontextmanager
async def member(**options: Any) -> AsyncIterator[Store]:
    """Run an embedded member."""
    async with unisono.embedded("applications", **options) as cluster:
        store = await _open_objects(cluster)
        await cluster.admin.end_lock_delay()
        await cluster.barrier("start", len(options["peers"])).wait()
        yield store


@asynccontextmanager
async def client(**options: Any) -> AsyncIterator[Store]:
    """Connect to standalone members."""
    async with unisono.connect(**options) as cluster:
        yield await _open_objects(cluster)
