"""Many objects, and their timers."""

import asyncio
import time

import unisono
from bench.breadth.data import VALUE, batches
from bench.breadth.lab import Lab, row


@row(500, 5000)
async def many_objects(lab: Lab, n: int) -> None:
    async def each_of(function):
        for batch in batches(n, 200):
            await asyncio.gather(*map(function, batch))

    async def write(i, **options):
        await (await client.open(f"d{i}", unisono.Dict)).set("k", VALUE, **options)

    async def read(i):
        await (await client.open(f"d{i}", unisono.Dict)).get("k")

    async def put(i):
        await (await client.open(f"q{i}", unisono.Queue)).put(VALUE)

    async with unisono.connect(lab.url, timeout=120, lease=120) as client:
        with lab.timed("create a Dict", n):
            await each_of(write)
        with lab.timed("write to each Dict", n):
            await each_of(write)
        with lab.timed("read from each Dict", n):
            await each_of(read)
        with lab.timed("write with a TTL to each Dict", n):
            await each_of(lambda i: write(i, ttl=3600))
            await asyncio.sleep(1)
        with lab.timed("idle, per second", 3):
            await asyncio.sleep(3)
        with lab.timed("create a Queue", n):
            await each_of(put)
        with lab.timed("hold a lock", n):
            await each_of(lambda i: client.lock(f"l{i}").acquire())
        with lab.timed("grant a lease", n):
            await each_of(lambda i: client.grant_lease(300))
        with lab.timed("idle with locks and leases, per second", 3):
            await asyncio.sleep(3)
        with lab.timed("admin.objects, per object", 2 * n):
            await client.admin.objects()
        with lab.timed("admin.locks, per lock", n):
            await client.admin.locks()
        with lab.timed("admin.metrics"):
            await client.admin.metrics()
        with lab.timed("admin.store_status"):
            await client.admin.store_status()


@row(300, 3000)
async def view_change(lab: Lab, n: int) -> None:
    """A change of primary, with `n` Dicts that each have a key with a TTL."""
    async with unisono.connect(lab.url, timeout=120, lease=120) as client:
        tables = [await client.open(f"d{i}", unisono.Dict) for i in range(n)]
        for batch in batches(n, 200):
            await asyncio.gather(*(tables[i].set("k", VALUE, ttl=3600) for i in batch))
        await asyncio.sleep(2)
        index, longest = (await client.admin.store_status()).commit_index, 0
        with lab.timed("move_primary and 20 writes"):
            move = asyncio.ensure_future(
                client.admin.move_primary(lab.cluster.peers[lab.backup], timeout=120)
            )
            for _ in range(20):
                start = time.perf_counter()
                await tables[0].set("x", 1)
                longest = max(longest, time.perf_counter() - start)
                await asyncio.sleep(0.05)
            await move
        entries = (await client.admin.store_status()).commit_index - index
        lab.note("the longest of these writes", wall=longest)
        lab.note("entries in the log", count=entries)
