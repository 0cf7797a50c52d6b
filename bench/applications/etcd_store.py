"""The workloads' operations on etcd, through the asyncio gRPC client aetcd."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib import import_module
from typing import Any, Final

from bench.applications.redis_store import LOCK_SECONDS, to_bytes
from bench.applications.workloads import ACCOUNTS, Store

TRANSACTION_OPERATIONS_MAX: Final = 128
"""The default of etcd's `--max-txn-ops`."""


class Etcd:
    """A `Store` on an etcd cluster."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._build = client.transactions

    async def set(self, key: str, value: Any) -> None:
        await self._client.put(key.encode(), to_bytes(value))

    async def update(self, items: dict[str, Any]) -> None:
        puts = [self._build.put(key.encode(), to_bytes(value)) for key, value in items.items()]
        for start in range(0, len(puts), TRANSACTION_OPERATIONS_MAX):
            await self._client.transaction([], puts[start : start + TRANSACTION_OPERATIONS_MAX], [])

    async def read(self, key: str) -> object:
        return await self._client.get(key.encode())

    async def increment(self) -> int:
        """Count with the version of a key, which needs no retries."""
        response = await self._client.put(b"counter", b"", prev_kv=True)
        return int(response.prev_kv.version) + 1

    async def transfer(self, source: str, target: str, amount: int) -> None:
        """Read both accounts, and write them unless either has changed."""
        changes = {f"account/{source}".encode(): -amount}
        key = f"account/{target}".encode()
        changes[key] = changes.get(key, 0) + amount
        build, reads = self._build, [*map(self._build.get, changes)]
        _, responses = await self._client.transaction([], reads, [])
        has_succeeded = False
        while not has_succeeded:
            rows = [row for ((_, row),) in responses]
            has_succeeded, responses = await self._client.transaction(
                [build.mod(row.key) == row.mod_revision for row in rows],
                [build.put(row.key, to_bytes(int(row.value) + changes[row.key])) for row in rows],
                reads,
            )

    async def run_job(self, job: int) -> None:
        """Reserve the job that was just queued, so that consumers never conflict."""
        build, queued, reserved = self._build, b"jobs/%d" % job, b"reserved/%d" % job
        await self._client.put(queued, to_bytes(job))
        has_succeeded, _ = await self._client.transaction(
            [build.version(queued) > 0], [build.delete(queued), build.put(reserved, b"")], []
        )
        assert has_succeeded
        await self._client.delete(reserved)

    @asynccontextmanager
    async def lock(self, name: str) -> AsyncIterator[None]:
        # The library's own context manager gives up after 10 s and runs the block regardless.
        lock = self._client.lock(name.encode(), ttl=LOCK_SECONDS)
        is_acquired = await lock.acquire(timeout=None)
        assert is_acquired
        try:
            yield
        finally:
            await lock.release()


@asynccontextmanager
async def client(port: int) -> AsyncIterator[Store]:
    """Connect to the leader."""
    aetcd = import_module("aetcd")  # not a dependency of the project
    async with aetcd.Client("127.0.0.1", port) as connection:
        store = Etcd(connection)
        await store.update({"counter": ""} | {f"account/{n}": 1000 for n in range(ACCOUNTS)})
        yield store
