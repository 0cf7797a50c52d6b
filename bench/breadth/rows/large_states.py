"""Members with a large state. Each step's longest pause matters as much as its cost."""

import asyncio
import os
import time

import unisono
from bench.breadth.data import VALUE, batches, key
from bench.breadth.lab import BIN, PATIENT, SECONDS_MAX, Lab, row
from tests.rigs.processes.programs import wait_until

TTL_SECONDS_MIN = 5
"""The shortest TTL with which keys are told to expire together."""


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


async def fill_objects(lab: Lab, n: int, value: object, ttl: float | None = None) -> None:
    async def write(number: int) -> None:
        items = await client.open(f"d{number}", unisono.Dict)
        await items.set("k", value, ttl=ttl)

    lab.start()
    async with unisono.connect(lab.url, **PATIENT) as client:
        with lab.timed("create a Dict", n):
            for batch in batches(n, 200):
                await asyncio.gather(*map(write, batch))
            lab.settle()
        with lab.timed("admin.objects, per object", n):
            await client.admin.objects()
    inspect_and_restart(lab, "object", n)


@row(3_000, 30_000)
async def large_objects(lab: Lab, n: int) -> None:
    """Dicts that are just too large to be packed."""
    await fill_objects(lab, n, os.urandom(17_000))


@row(10_000, 100_000)
async def objects_with_timers(lab: Lab, n: int) -> None:
    """Dicts with one key each. In the end, a quarter of the keys expire together."""
    await fill_objects(lab, n, VALUE, ttl=3600)
    async with unisono.connect(lab.url, **PATIENT) as client:
        tables = [await client.open(f"d{number}", unisono.Dict) for number in range(n // 4)]
        pace = lab.results["create a Dict"]["unisono"]["wall"]
        due = time.monotonic() + 1.2 * pace * len(tables) + TTL_SECONDS_MIN
        with lab.timed("change a TTL", len(tables)):
            for batch in batches(len(tables), 200):
                ttl = max(due - time.monotonic(), TTL_SECONDS_MIN)
                await asyncio.gather(*(tables[number].expire("k", ttl) for number in batch))
        await asyncio.sleep(due - time.monotonic())
        with lab.timed("expire, per object", len(tables)):
            used = None
            while used != (used := lab.store.admin.quota().used_bytes) or await tables[-1].count():
                await asyncio.sleep(0.3)


@row(500_000, 5_000_000)
def large_dict(lab: Lab, n: int) -> None:
    """One Dict with small keys, which are then removed in each of the three ways."""
    lab.start()
    with lab.timed("load, per key", n):
        items = lab.fill("d", n, 1)
    with lab.timed("count a prefix"):
        items.count(key(0)[:2])
    inspect_and_restart(lab, "key", n)
    prefix = key(0)[:2]
    with lab.timed("delete_prefix, per key", items.count(prefix)):
        items.delete_prefix(prefix)
    expiring = unisono.Put(1, ttl=TTL_SECONDS_MIN)
    with lab.timed("set with a TTL and expire, per key", count := n // 20):
        for batch in batches(count, 1_000):
            items.transaction(put={f"expires/{number}": expiring for number in batch})
        wait_until(lambda: not items.count("expires/"), SECONDS_MAX, pause=0.2)
    with lab.timed("clear, per key", items.count()):
        items.clear()
        time.sleep(2)  # members free the memory afterwards


@row(100, 1_000)
def refill(lab: Lab, n: int) -> None:
    """One Dict of `n` MB in values of 10 kB."""
    lab.start()
    with lab.timed("load, per MB", n):
        lab.fill("d", 100 * n, os.urandom(10_000), 10)
    inspect_and_restart(lab, "MB", n)
    with lab.timed("delete the Dict, per MB", n):
        lab.store.delete("d")
        time.sleep(2)
