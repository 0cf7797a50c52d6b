"""The workloads' operations on Unisono. This module also runs against the baseline commit."""

from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from typing import Any

import unisono
from bench.applications.workloads import ACCOUNTS, Store
from unisono.replicated import Counter, Dict, Queue, Replicated, command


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

    def __init__(self, node: Any, items: Any, counter: Any, queue: Any, bank: Any) -> None:
        self.set, self.update, self.transfer = items.set, items.update, bank.transfer
        self.lock = node.lock
        self._items, self._counter, self._queue = items, counter, queue

    async def read(self, key: str) -> object:
        return (await self._items.latest()).get(key)

    def increment(self) -> Awaitable[int]:
        result: Awaitable[int] = self._counter.add(1)
        return result

    async def run_job(self, job: int) -> None:
        await self._queue.put(job)
        ticket, _ = await self._queue.reserve()
        await self._queue.finish(ticket)


async def _open_objects(node: Any, file_prefix: str | None = None) -> Store:
    objects = []
    for kind in Dict, Counter, Queue, Bank:
        options = {"file": f"{file_prefix}-{kind.__name__}.db"} if file_prefix else {}
        objects.append(await node.replicated(kind.__name__, kind, **options))
    return Objects(node, *objects)


@asynccontextmanager
async def member(file_prefix: str | None = None, **options: Any) -> AsyncIterator[Store]:
    """Run an embedded member. The baseline takes `file_prefix` instead of `data_dir`."""
    async with unisono.embedded("applications", **options) as node:
        store = await _open_objects(node, file_prefix)
        await node.barrier("start", len(options["peers"])).wait()
        yield store


@asynccontextmanager
async def client(members: list[str], **options: Any) -> AsyncIterator[Store]:
    """Connect to standalone members."""
    async with unisono.client(*members, **options) as node:
        yield await _open_objects(node)
