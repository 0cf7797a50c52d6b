"""Many objects, and their timers."""

import asyncio
import json
import time
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

import unisono
from bench.breadth.data import VALUE, batches
from bench.breadth.lab import Lab, each_of, row
from bench.breadth.peers import put_with_ttl

TRIES_MAX = 1000


@row(500, 5000)
async def many_objects(lab: Lab, n: int) -> None:
    async def in_batches(function):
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
            await in_batches(write)
        with lab.timed("write to each Dict", n):
            await in_batches(write)
        with lab.timed("read from each Dict", n):
            await in_batches(read)
        with lab.timed("write with a TTL to each Dict", n):
            await in_batches(lambda i: write(i, ttl=3600))
            await asyncio.sleep(1)
        with lab.timed("idle, per second", 3):
            await asyncio.sleep(3)
        with lab.timed("create a Queue", n):
            await in_batches(put)
        with lab.timed("hold a lock", n):
            await in_batches(lambda i: client.lock(f"l{i}").acquire())
        with lab.timed("grant a lease", n):
            await in_batches(lambda i: client.grant_lease(300))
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
    if not lab.etcd:
        return

    async def hold(i):
        lease, build, name = await etcd.lease(300), etcd.transactions, b"l%d" % i
        await etcd.transaction([build.create(name) == 0], [build.put(name, b"", lease)], [])

    async with lab.etcd.connect() as etcd:
        for step, call in {
            "create a Dict": lambda i: etcd.put(b"d%d" % i, VALUE.encode()),
            "write to each Dict": lambda i: etcd.put(b"d%d" % i, VALUE.encode()),
            "read from each Dict": lambda i: etcd.get(b"d%d" % i),
            "write with a TTL to each Dict": lambda i: put_with_ttl(etcd, f"d{i}", 3600),
            "create a Queue": lambda i: etcd.put(b"q%d" % i, VALUE.encode()),
            "hold a lock": hold,
            "grant a lease": lambda _: etcd.lease(300),
        }.items():
            with lab.timed(step, n, "etcd"):
                await in_batches(call)
                await asyncio.sleep(1 if "TTL" in step else 0)  # as above
        with lab.timed("idle with locks and leases, per second", 3, "etcd"):
            await asyncio.sleep(3)
        for step, prefix in ("admin.objects, per object", b"d"), ("admin.locks, per lock", b"l"):
            with lab.timed(step, n, "etcd"):
                assert len([each.key for each in await etcd.get_prefix(prefix)]) == n


@row(300, 3000)
async def view_change(lab: Lab, n: int) -> None:
    """A change of primary, with `n` Dicts that each have a key with a TTL."""
    async with unisono.connect(lab.url, timeout=120, lease=120) as client:
        tables = [await client.open(f"d{i}", unisono.Dict) for i in range(n)]
        for batch in batches(n, 200):
            await asyncio.gather(*(tables[i].set("k", VALUE, ttl=3600) for i in batch))
        await asyncio.sleep(2)
        index = (await client.admin.store_status()).commit_index
        move = client.admin.move_primary(lab.cluster.peers[lab.backup], timeout=120)
        await write_during(lab, "unisono", move, lambda: tables[0].set("x", 1))
        entries = (await client.admin.store_status()).commit_index - index
        lab.note("entries in the log", count=entries)
    if not lab.etcd:
        return

    async def write():
        for _ in range(TRIES_MAX):
            with suppress(Exception):  # a leader refuses writes while it hands over
                return await asyncio.wait_for(etcd.put(b"x", b"1"), 0.5)
        raise AssertionError("etcd accepts no write")

    async with lab.etcd.connect() as etcd:
        await each_of(lambda i: put_with_ttl(etcd, f"d{i}", 3600), range(n))
        listing = json.loads(lab.run(*lab.etcd.command, "member", "list", "-w", "json"))
        other = next(x["ID"] for x in listing["members"] if x["name"] != f"m{lab.etcd.port}")
        move = asyncio.to_thread(lab.run, *lab.etcd.command, "move-leader", f"{other:x}")
        await write_during(lab, "etcd", move, write)


async def write_during(lab: Lab, system: str, move: Awaitable[object], write: Any) -> None:
    longest = 0.0
    with lab.timed("move_primary and 20 writes", 1, system):
        moving = asyncio.ensure_future(move)
        for _ in range(20):
            start = time.perf_counter()
            await write()
            longest = max(longest, time.perf_counter() - start)
            await asyncio.sleep(0.05)
        await moving
    lab.note("the longest of these writes", system, wall=longest)
