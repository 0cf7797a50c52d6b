"""The workloads' operations on Unisono."""

from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from typing import Any

import unisono
from bench.applications.workloads import ACCOUNTS, Store
from unisono import Counter, Dict, Queue, Replicated, command


class Bank(Replicated):
    """The user-defined object."""

    def __init__(self) -> None:
        self.balance = {str(n): 1000 for n in range(ACCOUNTS)}

    @command
    def transfer(self, source: str, target: str, amount: int) -> None:
        """Move an amount between two accounts."""
        self.balance[source] -= amount
        self.balance[target] += amount


class Objects:
    """A `Store` made of replicated objects."""

    def __init__(self, cluster: Any, items: Any, counter: Any, queue: Any, bank: Any) -> None:
        self.set, self.update, self.transfer = items.set, items.update, bank.transfer
        self.read, self.lock = items.get, cluster.lock
        self._counter, self._queue = counter, queue

    def increment(self) -> Awaitable[int]:
        result: Awaitable[int] = self._counter.add(1)
        return result

    async def run_job(self, job: int) -> None:
        await self._queue.put(job)
        async with self._queue.reserve():
            pass


async def _open_objects(cluster: unisono.Cluster) -> Store:
    await cluster.ready()
    kinds = Dict, Counter, Queue, Bank
    return Objects(cluster, *[await cluster.open(kind.__name__, kind) for kind in kinds])


@asynccontextmanager
async def member(**options: Any) -> AsyncIterator[Store]:
    """Run an embedded member."""
    in_memory = "data_dir" not in options
    async with unisono.embedded("applications", in_memory=in_memory, **options) as cluster:
        store = await _open_objects(cluster)
        await cluster.barrier("start", len(options["peers"])).wait()
        yield store


@asynccontextmanager
async def client(**options: Any) -> AsyncIterator[Store]:
    """Connect to standalone members."""
    async with unisono.connect(**options) as cluster:
        yield await _open_objects(cluster)
