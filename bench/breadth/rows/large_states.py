"""Members with a large state. Each step's longest pause matters as much as its cost."""

import asyncio
import os
import time

import unisono
from bench.breadth import seeds
from bench.breadth.data import VALUE, batches
from bench.breadth.lab import BIN, CALLERS, PATIENT, SECONDS_MAX, Lab, each_of, row
from bench.breadth.peers import put_with_ttl
from tests.rigs.processes.programs import wait_until
from tests.store.support.lab import NAME
from unisono.store.server.capacity import VOLUME_POLL_SECONDS

SAMPLE = 3_000
"""The most objects that a step uses, which is more than a member keeps unpacked."""


def inspect_and_restart(lab: Lab, unit: str, count: float) -> None:
    """Time what operators and failures do to a state that has `count` of `unit`."""
    admin, backup = lab.store.admin, lab.backup
    with lab.timed("status, metrics and quota"):
        admin.store_status(), admin.metrics(), admin.quota()
    with lab.timed(f"backup, per {unit}", count):
        lab.run(BIN / "unisono", "admin", "backup", lab.dir / str(backup), "backup")
    (lab.dir / "backup").unlink()
    with lab.timed("move the primary and back"):
        for number in backup, lab.primary:
            admin.move_primary(lab.cluster.peers[number], timeout=SECONDS_MAX)
    for step, end in ("restart", lab.cluster.kill), ("refill", lab.cluster.wipe):
        end(backup)
        with lab.timed(f"{step} a member, per {unit}", count):
            lab.start_members(backup)


def copy_postgres(lab: Lab, unit: str, count: float) -> None:
    """Time the steps of `inspect_and_restart` that copy the data."""
    with lab.timed(f"backup, per {unit}", count, "postgres"):
        lab.run(*lab.postgres.command("pg_dump", "--format=custom", "--compress=0", "-f", "dump"))
    with lab.timed(f"refill a member, per {unit}", count, "postgres"):
        lab.run(*lab.postgres.command("pg_basebackup", "--checkpoint=fast", "--pgdata=standby"))


def wait_until_freed(lab: Lab) -> None:
    """Include the checkpoint after a deletion, which begins when a member next polls its volume."""
    time.sleep(2 * VOLUME_POLL_SECONDS)
    lab.wait_until_idle()


async def use_objects(lab: Lab, n: int, value: object, ttl: int | None = None) -> None:
    async def write(name: str) -> None:
        items = await client.open(name, unisono.Dict)
        await items.set("k", value, ttl=ttl)

    lab.restore(seeds.many_dicts(n, value, ttl))
    async with unisono.connect(lab.url, **PATIENT) as client:
        for step, suffix in ("create a Dict", "+"), ("write to an idle Dict", ""):
            with lab.timed(step, len(sample_names(n))):
                await each_of(write, [name + suffix for name in sample_names(n)])
                lab.settle()
        with lab.timed("admin.objects, per object", n):
            assert len(await client.admin.objects()) > n
    inspect_and_restart(lab, "object", n)


def sample_names(n: int) -> list[str]:
    count = min(SAMPLE, n)
    return [seeds.object_name(number * n // count) for number in range(count)]


@row(10_000, 100_000)
async def large_objects(lab: Lab, n: int) -> None:
    """Dicts that are just too large to be packed."""
    value, names = os.urandom(17_000), sample_names(n)
    await use_objects(lab, n, value)
    if database := lab.postgres:
        database.create_items()
        for batch in batches(n, 100):
            database.put([*map(seeds.object_name, batch)], value)
        for step, suffix in ("create a Dict", "+"), ("write to an idle Dict", ""):
            with lab.timed(step, len(names), "postgres"):
                for batch in batches(len(names), CALLERS):  # as many as the store has in flight
                    with database.connection.pipeline(), database.connection.transaction():
                        for i in batch:
                            database.put([names[i] + suffix], value)
        with lab.timed("admin.objects, per object", n, "postgres"):
            assert len(database.run("SELECT key, length(value) FROM items").fetchall()) > n
        copy_postgres(lab, "object", n)


@row(10_000, 100_000)
async def objects_with_timers(lab: Lab, n: int) -> None:
    """Dicts with one key each. In the end, some of the keys expire together."""
    await use_objects(lab, n, VALUE, ttl=3600)
    async with unisono.connect(lab.url, **PATIENT) as client:
        tables = [await client.open(name, unisono.Dict) for name in sample_names(n)]
        due = time.monotonic() + len(tables) * lab.results["create a Dict"]["unisono"]["wall"]
        with lab.timed("change a TTL and expire, per object", len(tables)):
            await each_of(lambda x: x.expire("k", max(due - time.monotonic(), 0.1)), tables)
            await asyncio.sleep(due - time.monotonic())
            async with asyncio.timeout(SECONDS_MAX):
                while any([await each.count() for each in tables[-1 :: -len(tables) // 20]]):
                    await asyncio.sleep(0.1)
            lab.settle()
    if lab.etcd:
        await use_leases_of_etcd(lab, n)


async def use_leases_of_etcd(lab: Lab, n: int) -> None:
    names = sample_names(n)
    async with lab.etcd.connect() as client:
        await each_of(lambda i: put_with_ttl(client, seeds.object_name(i), 3600), range(n))
        for step, suffix in ("create a Dict", "+"), ("write to an idle Dict", ""):
            with lab.timed(step, len(names), "etcd"):
                await each_of(lambda name: put_with_ttl(client, name + suffix, 3600), names)
        with lab.timed("admin.objects, per object", n, "etcd"):
            assert len([each.key for each in await client.get_all()]) > n
        with lab.timed("change a TTL and expire, per object", len(names), "etcd"):
            await each_of(lambda name: put_with_ttl(client, name, 2), names)
            async with asyncio.timeout(SECONDS_MAX):
                while await client.get(names[-1].encode()):
                    await asyncio.sleep(0.1)
    with lab.timed("backup, per object", n, "etcd"):
        lab.run(*lab.etcd.command, "snapshot", "save", "snapshot")


@row(500_000, 5_000_000)
def large_dict(lab: Lab, n: int) -> None:
    """One Dict with small keys, which are then removed in each of the three ways."""
    lab.restore(seeds.one_dict(n))
    lab.start()
    with lab.timed("update with new keys, per key", count := min(n // 5, 100_000)):
        items = lab.fill(NAME.decode(), count, 1)
    with lab.timed("count a prefix, per 1,000 keys", (count := items.count("k0")) / 1_000):
        items.count("k0")
    with lab.timed("delete_prefix, per key", count):
        items.delete_prefix("k0")
        lab.settle()
    expiring = unisono.Put(1, ttl=1)
    with lab.timed("set with a TTL and expire, per key", count := min(n // 20, 25_000)):
        for batch in batches(count, 1_000):
            items.transaction(put={f"expires/{number}": expiring for number in batch})
        wait_until(lambda: not items.count("expires/"), SECONDS_MAX, pause=0.1)
    inspect_and_restart(lab, "key", n)
    with lab.timed("clear, per key", items.count()):
        items.clear()
        wait_until_freed(lab)
    if database := lab.postgres:
        database.create_items()
        seed = "INSERT INTO items SELECT 'k' || left(md5(n::text), 16), '1' "
        database.run(seed + "FROM generate_series(1, %s) n", n)
        with lab.timed("update with new keys, per key", count := min(n // 5, 100_000), "postgres"):
            database.fill(count, b"1")
        prefix = "FROM items WHERE key >= 'k0' AND key < 'k1'"
        (count,) = database.run(f"SELECT count(*) {prefix}").fetchone()
        with lab.timed("count a prefix, per 1,000 keys", count / 1_000, "postgres"):
            database.run(f"SELECT count(*) {prefix}")
        with lab.timed("delete_prefix, per key", count, "postgres"):
            database.run(f"DELETE {prefix}")
        copy_postgres(lab, "key", n)


@row(100, 1_000)
def refill(lab: Lab, n: int) -> None:
    """One Dict of `n` MB in values of 10 kB."""
    lab.start()
    with lab.timed("load, per MB", n):
        lab.fill("d", 100 * n, os.urandom(10_000), 10)
    inspect_and_restart(lab, "MB", n)
    with lab.timed("delete the Dict, per MB", n):
        lab.store.delete("d")
        wait_until_freed(lab)
    if database := lab.postgres:
        database.create_items()
        with lab.timed("load, per MB", n, "postgres"):
            database.fill(100 * n, os.urandom(10_000), 10)
        copy_postgres(lab, "MB", n)
