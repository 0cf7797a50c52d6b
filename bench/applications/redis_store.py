"""The workloads' operations on Redis, through redis-py's asyncio client.

Each write is pipelined with `WAIT 1`, so that it returns once two of the three servers have it.
"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib import import_module
from typing import Any, Final

from bench.applications.workloads import TASKS, Store

LOCK_SECONDS: Final = 120
TRANSFER: Final = """
redis.call('HINCRBY', KEYS[1], ARGV[1], -ARGV[3])
redis.call('HINCRBY', KEYS[1], ARGV[2], ARGV[3])
"""


def to_bytes(value: Any) -> bytes:
    """Serialise a value as an application would."""
    if isinstance(value, dict):
        value = json.dumps(value, separators=(",", ":"))
    return value if isinstance(value, bytes) else str(value).encode()


class Redis:
    """A `Store` on a primary with two replicas."""

    def __init__(self, client: Any, transfer_script: str) -> None:
        self._client = client
        self._transfer_script = transfer_script

    async def _write(self, *command: Any) -> Any:
        pipeline = self._client.pipeline(transaction=False)
        result, replicas = await pipeline.execute_command(*command).wait(1, 0).execute()
        assert replicas >= 1
        return result

    async def set(self, key: str, value: Any) -> None:
        await self._write("SET", key, to_bytes(value))

    async def update(self, items: dict[str, Any]) -> None:
        await self._write("MSET", *(part for key in items for part in (key, to_bytes(items[key]))))

    async def read(self, key: str) -> object:
        return await self._client.get(key)

    async def increment(self) -> int:
        return int(await self._write("INCR", "counter"))

    async def transfer(self, source: str, target: str, amount: int) -> None:
        await self._write("EVALSHA", self._transfer_script, 1, "bank", source, target, amount)

    async def run_job(self, job: int) -> None:
        await self._write("LPUSH", "jobs", job)
        reserved = await self._write("LMOVE", "jobs", "reserved", "RIGHT", "LEFT")
        await self._write("LREM", "reserved", -1, reserved)

    @asynccontextmanager
    async def lock(self, name: str) -> AsyncIterator[None]:
        async with self._client.lock(name, timeout=LOCK_SECONDS):
            # `WAIT` covers one connection's writes, and the lock may have used another one.
            await self._write("INCR", "fencing-token")
            yield


@asynccontextmanager
async def client(port: int) -> AsyncIterator[Store]:
    """Connect to the primary, and wait until both replicas follow it."""
    redis = import_module("redis.asyncio")  # not a dependency of the project
    pool = redis.BlockingConnectionPool(port=port, max_connections=TASKS, timeout=None)
    async with redis.Redis.from_pool(pool) as connection:
        pipeline = connection.pipeline(transaction=False)
        _, replicas = await pipeline.set("k", "").wait(2, 0).execute()
        assert replicas == 2
        yield Redis(connection, await connection.script_load(TRANSFER))
