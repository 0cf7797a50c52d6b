"""The keys of one Dict or Set: scans, batches, contention and removal."""

import asyncio
import time
from contextlib import AsyncExitStack

import redis.asyncio

import unisono
from bench.breadth.data import VALUE, batches, key
from bench.breadth.lab import BIN, Lab, row
from bench.breadth.peers import fill_etcd, fill_redis
from tests.rigs.processes.programs import wait_until
from unisono import Put


@row(10_000, 100_000)
async def scan(lab: Lab, n: int) -> None:
    lab.start()
    with lab.timed("load by update, per key", n):
        table = lab.fill("d", n)
    with lab.timed("items, blocking, per key", n):
        assert sum(1 for _ in table.items()) == n
    async with unisono.connect(lab.url, timeout=120) as client:
        other = await client.open("d", unisono.Dict)
        with lab.timed("items, asyncio, per key", n):
            assert len([each async for each in other.items()]) == n
    with lab.timed("mirror start, per key", n), table.mirror(max_staleness=60) as mirror:
        assert len(mirror) == n
    with lab.timed("data get, per key", n):
        assert lab.run(BIN / "unisono", "data", "get", "d", "--url", lab.url).count(b"\n") == n
    with lab.timed("data get --json, per key", n):
        lab.run(BIN / "unisono", "data", "get", "d", "--json", "--url", lab.url)
    table.update({f"few/{i}": VALUE for i in range(10)})
    with lab.timed("items of a prefix with 10 keys", 200):
        for _ in range(200):
            assert len([*table.items("few/")]) == 10
    with lab.timed("count of a prefix with all keys", 200):
        for _ in range(200):
            assert table.count("k") == n
    for system, client in lab.redises:
        with lab.timed("load by update, per key", n, system):
            fill_redis(client, n)
        with lab.timed("items, blocking, per key", n, system):
            cursor = None
            while cursor != 0:
                cursor, keys = client.scan(cursor or 0, count=1000)
                client.mget(keys)
    if lab.etcd:
        async with lab.etcd.connect() as client:
            with lab.timed("load by update, per key", n, "etcd"):
                await fill_etcd(client, n)
            with lab.timed("items, asyncio, per key", n, "etcd"):
                assert len([(each.key, each.value) for each in await client.get_prefix(b"k")]) == n
        with lab.timed("data get, per key", n, "etcd"):
            lab.run(*lab.etcd.command, "get", "--prefix", "k")
        with lab.timed("data get --json, per key", n, "etcd"):
            lab.run(*lab.etcd.command, "get", "--prefix", "k", "-w", "json")


@row(100, 1000)
def multi(lab: Lab, n: int) -> None:
    table = lab.fill("d", 20_000)
    groups = [{key(i): VALUE for i in batch} for batch in batches(20_000, n)]
    with lab.timed("get_many, per key", 20_000):
        for group in groups:
            assert len(table.get_many(group)) == len(group)
    with lab.timed("update, per key", 20_000):
        for group in groups:
            table.update(group)
        lab.settle()
    with lab.timed("transaction with TTLs, per key", 20_000):
        for group in groups:
            table.transaction(put={each: Put(VALUE, 600) for each in group})
        lab.settle()
    with lab.timed("transaction that deletes, per key", 20_000):
        for group in groups:
            table.transaction(delete=group)
        lab.settle()
    for system, client in lab.redises:
        fill_redis(client, 20_000)
        with lab.timed("get_many, per key", 20_000, system):
            [*map(client.mget, map(list, groups))]
        with lab.timed("update, per key", 20_000, system):
            [*map(client.mset, groups)]
        with lab.timed("transaction with TTLs, per key", 20_000, system):
            for group in groups:
                pipeline = client.pipeline()
                for each in group:
                    pipeline.set(each, VALUE, ex=600)
                pipeline.execute()
        with lab.timed("transaction that deletes, per key", 20_000, system):
            for group in groups:
                client.delete(*group)


@row(1000, 10_000)
def multi_pages(lab: Lab, n: int) -> None:
    """One `get_many` of `n` values of 4 kB, which takes many pages."""
    table, keys = lab.fill("d", n, bytes(4000), 200), [*map(key, range(n))]
    lab.wait_until_idle()  # only the larger fill is followed by a checkpoint
    with lab.timed("get_many of 4 kB values, per key", 3 * n):
        for _ in range(3):
            assert len(table.get_many(keys)) == n
    lab.pids["items"] = lab.pids["unisono"]
    with lab.timed("get_many of 4 kB values, per key", 3 * n, "items"):
        for _ in range(3):
            assert len([*table.items()]) == n
    for system, client in lab.redises:
        fill_redis(client, n, bytes(4000), 200)
        with lab.timed("get_many of 4 kB values, per key", 3 * n, system):
            for _ in range(3):
                client.mget(keys)


@row(2, 20)
async def hot_key(lab: Lab, n: int) -> None:
    async def swap(table):
        for _ in range(200 // n):
            while True:
                entry = await table.entry("c")
                if await table.set("c", entry.value + 1, if_revision=entry.revision):
                    break

    async def repeat(call):
        for _ in range(2000 // n):
            await call("c")

    async def swap_redis(client):
        async def attempt(pipeline):
            value = int(await pipeline.get("c"))
            pipeline.multi()
            pipeline.set("c", value + 1)

        for _ in range(200 // n):
            await client.transaction(attempt, "c")

    async with AsyncExitStack() as stack:
        tables = [await each.open("d", unisono.Dict) for each in await lab.connect(stack, n)]
        with lab.timed("increment", 2000):
            await asyncio.gather(*(repeat(each.increment) for each in tables))
        with lab.timed("compare and set, per success", 200):
            await asyncio.gather(*map(swap, tables))
        for system, server in lab.redises:
            clients = [
                await stack.enter_async_context(redis.asyncio.from_url(server.url))
                for _ in range(n)
            ]
            with lab.timed("increment", 2000, system):
                await asyncio.gather(*(repeat(each.incr) for each in clients))
            with lab.timed("compare and set, per success", 200, system):
                await asyncio.gather(*map(swap_redis, clients))


@row(10_000, 100_000)
def removal(lab: Lab, n: int) -> None:
    for step, remove in (
        ("delete_prefix", lambda table: table.delete_prefix("k")),
        ("clear", lambda table: table.clear()),
    ):
        table = lab.fill("d", n)
        with lab.timed(f"{step}, per key", n):
            assert remove(table) == n
            lab.settle()
    lab.fill("d", n)
    with lab.timed("delete of the Dict, per key", n):
        lab.store.delete("d")
        lab.settle()
    table = lab.open("e")
    end = time.monotonic() + 2 + n / 4000
    for batch in batches(n):
        table.transaction(
            put=dict.fromkeys(map(key, batch), Put(VALUE, max(0.1, end - time.monotonic())))
        )
    time.sleep(max(0, end - time.monotonic() - 0.1))
    with lab.timed("expiry at one moment, per key", n):
        wait_until(lambda: not table.count(), pause=0.05)
        lab.settle()
    for system, client in lab.redises:
        fill_redis(client, n)
        with lab.timed("clear, per key", n, system):
            client.flushall()
        fill_redis(client, n)
        with lab.timed("delete_prefix, per key", n, system):
            cursor = None
            while cursor != 0:
                cursor, keys = client.scan(cursor or 0, "k*", 1000)
                keys and client.delete(*keys)
        end = time.time() + 1 + n / 20_000
        for batch in batches(n):
            pipeline = client.pipeline()
            for i in batch:
                pipeline.set(key(i), VALUE, pxat=int(end * 1000))
            pipeline.execute()
        time.sleep(max(0, end - time.time() - 0.1))
        with lab.timed("expiry at one moment, per key", n, system):
            wait_until(lambda: not client.dbsize(), pause=0.05)


@row(10_000, 100_000)
async def sets(lab: Lab, n: int) -> None:
    async with unisono.connect(lab.url, timeout=120) as client:
        members = await client.open("s", unisono.Set)
        with lab.timed("add, 1,000 at a time", n):
            for batch in batches(n):
                await asyncio.gather(*(members.add(key(i)) for i in batch))
        with lab.timed("members, per element", n):
            assert len([each async for each in members.members()]) == n
    for system, server in lab.redises:
        with lab.timed("add, 1,000 at a time", n, system):
            for batch in batches(n):
                server.sadd("s", *map(key, batch))
        with lab.timed("members, per element", n, system):
            server.smembers("s")
