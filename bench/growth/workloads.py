"""Workloads that make a store large, old or crowded. Each phase prints one line of JSON.

CPU times, sizes and counts mean the same on a busy machine. Elapsed times do not.
"""

import argparse
import asyncio
import base64
import hashlib
import json
import random
import shutil
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, Final

import unisono
from bench.growth.rig import Etcd, Members, Redis, Servers

VALUE: Final = "x" * 100
DAY: Final = 86_400
BATCH_KEYS: Final = 250
JOBS: Final = 300


def token(number: int) -> str:
    """Return a key that is as unordered as a session token."""
    return hashlib.blake2b(b"%d" % number, digest_size=16).hexdigest()


@asynccontextmanager
async def phase(servers: Servers, name: str) -> AsyncIterator[dict[str, Any]]:
    """Measure the first server during a block, which may start it and may add figures."""
    row: dict[str, Any] = {"phase": name}
    cpu, began_at = servers.cpu_seconds(1) if 1 in servers.processes else 0, time.monotonic()
    if isinstance(servers, Members):
        servers.take_longest_step_ms()  # earlier steps include the imports at start-up
    yield row
    row["cpu_s"], row["elapsed_s"] = servers.cpu_seconds(1) - cpu, time.monotonic() - began_at
    row["memory_mib"], row["peak_mib"] = servers.memory_mib(1), servers.memory_mib(1, peak=True)
    row["disk_mib"] = servers.disk_mib(1)
    if isinstance(servers, Members):
        row["step_ms"] = servers.take_longest_step_ms()
    rounded = {key: round(each, 3) if type(each) is float else each for key, each in row.items()}
    print(json.dumps(rounded), flush=True)


async def restart(servers: Servers, name: str, how: int = signal.SIGTERM) -> None:
    await servers.stop(1, how)
    async with phase(servers, name):
        await servers.start(1)


async def in_parallel(
    width: int, call: Callable[[Any], Awaitable[Any]], items: Iterable[Any]
) -> None:
    async def work(shared: Iterable[Any]) -> None:
        for item in shared:
            await call(item)

    await asyncio.gather(*map(work, [iter(items)] * width))


async def fill(table: Any, numbers: range, ttl: Callable[[], float] = lambda: DAY) -> None:
    async def write(start: int) -> None:
        keys = map(token, numbers[start : start + BATCH_KEYS])
        await table.transaction(put=dict.fromkeys(keys, unisono.Put(VALUE, ttl=ttl())))

    await in_parallel(4, write, range(0, len(numbers), BATCH_KEYS))


async def clear(members: Members, table: Any) -> None:
    async with phase(members, "clear"):
        await table.clear()
        await asyncio.sleep(10)


async def sessions(size: int, count: int = 1_000_000) -> None:
    """Write keys with a TTL, then restart, back up, refill and delete."""
    async with Members(size) as members, members.connect(timeout=None) as client:
        table = await client.open("sessions", unisono.Dict)
        async with phase(members, "fill"):
            await fill(table, range(count))
        await restart(members, "restart after a crash", signal.SIGKILL)
        await restart(members, "restart")
        assert await table.count() == count
        async with phase(members, "backup"):
            command = "admin", "backup", "backup", "--url", members.socket(1)
            await asyncio.to_thread(members.run, *command)
        if size > 1:
            await members.stop(1)
            shutil.rmtree(members.data(1))
            async with phase(members, "refill"):
                await members.start(1)
        async with phase(members, "scan and delete a sixteenth"):
            assert sum([1 async for _ in table.items("0")]) == await table.delete_prefix("0")
        await clear(members, table)
        await restart(members, "restart of the empty store")


async def quota(size: int, count: int = 20_000_000) -> None:
    """Write the keys of `sessions` until the default quota refuses them."""
    async with Members(size) as members, members.connect(timeout=None) as client:
        table = await client.open("sessions", unisono.Dict)
        async with phase(members, "fill") as row:
            with suppress(unisono.QuotaExceeded):
                await fill(table, range(count))
            row["keys"] = await table.count()
        await clear(members, table)


async def expiry(size: int, count: int = 200_000) -> None:
    """Write keys whose TTLs end together."""
    async with Members(size) as members, members.connect(timeout=None) as client:
        table, due = await client.open("sessions", unisono.Dict), time.monotonic() + count / 15_000
        async with phase(members, "fill"):
            await fill(table, range(count), lambda: max(1, due - time.monotonic()))
            await asyncio.sleep(due - time.monotonic())
        async with phase(members, "expire"):
            while await table.count():
                await asyncio.sleep(0.2)


async def overwrites(size: int, count: int = 40_000) -> None:
    """Overwrite few keys, to show disk traffic, leaks and the cost of replaying the log."""
    async with Members(size) as members, members.connect(timeout=None) as client:
        table, value = await client.open("sessions", unisono.Dict), 5 * VALUE
        for writers, writes in (1, 300), *[(24, count)] * 3:
            keys = map(token, random.choices(range(20_000), k=writes))
            async with phase(members, f"{writers} writers") as row:
                before = members.read_counter(1, "io", "wchar")
                await in_parallel(writers, lambda key: table.set(key, value, ttl=DAY), keys)
                written = members.read_counter(1, "io", "wchar") - before
                row["written_per_byte"] = written / writes / len(token(0) + value)
        await restart(members, "restart after a crash", signal.SIGKILL)
        await restart(members, "restart")


async def backlog(size: int, count: int = 400_000) -> None:
    """Fill a queue with delayed jobs and dead letters."""

    async def put(number: int) -> None:
        await jobs.put(2 * VALUE, attempts=1, delay=number // 500 % 2 * DAY)

    async def take(number: int) -> None:
        with suppress(ConnectionRefusedError):
            async with jobs.reserve():
                if number // 200 % 2:
                    raise ConnectionRefusedError("the mail server is down")

    async with Members(size) as members, members.connect(timeout=None) as client:
        jobs = await client.open("jobs", unisono.Queue)
        async with phase(members, "fill"):
            await in_parallel(500, put, range(count))
        async with phase(members, "take a tenth"):
            await in_parallel(200, take, range(count // 10))
        await restart(members, "restart")
        async with phase(members, "retry the dead letters"):
            await in_parallel(200, jobs.retry, [job.id async for job in jobs.failed()])


async def consumers(size: int, count: int = 300) -> None:
    """Measure the CPU time of a job beside few and many idle consumers, net of the idle cost."""
    done: asyncio.Queue[object] = asyncio.Queue()

    async def add(name: str) -> None:
        client = await stack.enter_async_context(members.connect(timeout=None))
        queue = await client.open(name, unisono.Queue)
        await queue.count()
        stack.callback(asyncio.create_task(queue.consume(done.put)).cancel)

    async with Members(size) as members, AsyncExitStack() as stack:
        producer = await stack.enter_async_context(members.connect(timeout=None))
        for name, number in ("few", 3), ("many", count):
            jobs = await producer.open(name, unisono.Queue)
            await in_parallel(20, add, [name] * number)
            await asyncio.sleep(4)
            before = members.cpu_seconds()
            await asyncio.sleep(8)
            idle = (members.cpu_seconds() - before) / 8
            async with phase(members, name) as row:
                before, began_at = members.cpu_seconds(), time.monotonic()
                for _ in range(JOBS):
                    await asyncio.gather(jobs.put(1), done.get(), asyncio.sleep(0.02))
                spent = members.cpu_seconds() - before - idle * (time.monotonic() - began_at)
                row["job_ms"], row["idle_cores"] = spent / JOBS * 1000, idle


async def overload(size: int, count: int = 20_000) -> None:
    """Add more and more callers with deadlines."""

    async def call(number: int, outcomes: Counter[str], end: float) -> None:
        table = tables[number % len(tables)]
        while time.monotonic() < end:
            try:
                await table.get(token(number))
                await table.set(token(number), 5 * VALUE, ttl=DAY)
                outcomes["ok"] += 1
            except unisono.UnisonoError as error:
                outcomes[type(error).__name__] += 1

    async with Members(size) as members, AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(members.connect()) for _ in range(100)]
        tables = [await each.open("sessions", unisono.Dict) for each in clients]
        for callers in 100, count // 10, count, 100:
            async with phase(members, f"{callers} callers") as row:
                outcomes, end = Counter[str](), time.monotonic() + 15
                await asyncio.gather(*(call(n, outcomes, end) for n in range(callers)))
                row.update(outcomes)


async def etcd(size: int, count: int = 250_000) -> None:
    """Store the keys of `sessions` in etcd. A hundred share a transaction and a lease."""

    def encode(text: str) -> str:
        return base64.b64encode(text.encode()).decode()

    async with Etcd(size) as servers:
        async with phase(servers, "fill"):
            for first in range(0, count, 100):
                lease = servers.call(1, "lease/grant", TTL=DAY)["ID"]
                keys = map(encode, map(token, range(first, first + 100)))
                puts = ({"key": key, "value": encode(VALUE), "lease": lease} for key in keys)
                servers.call(1, "kv/txn", success=[{"request_put": each} for each in puts])
        await restart(servers, "restart")
        async with phase(servers, "clear"):
            servers.call(1, "kv/deleterange", key=encode("0"), range_end=encode("z"))


async def redis(_size: int, count: int = 1_000_000) -> None:
    """Store the keys of `sessions` in one Redis."""
    async with Redis(1) as servers:
        async with phase(servers, "fill"):
            for first in range(0, count, 2_000):
                keys = map(token, range(first, first + 2_000))
                servers.call(1, [f"SET {key} {VALUE} EX {DAY}" for key in keys])
        await restart(servers, "restart")


def main() -> None:
    """Run one workload."""
    functions: Any = sessions, quota, expiry, overwrites, backlog, consumers, overload, etcd, redis
    workloads = {each.__name__: each for each in functions}
    parser = argparse.ArgumentParser("python -m bench.growth.workloads", description=__doc__)
    parser.add_argument("workload", choices=workloads)
    parser.add_argument("count", nargs="?", type=int, help="number of keys, jobs or clients")
    parser.add_argument("--members", type=int, default=1, help="number of servers (default: 1)")
    options = parser.parse_args()
    asyncio.run(workloads[options.workload](options.members, *filter(None, [options.count])))


if __name__ == "__main__":
    main()
