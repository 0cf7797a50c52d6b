"""A queue with a long backlog."""

import asyncio
import threading
import time

import unisono
from bench.breadth import seeds
from bench.breadth.data import VALUE, batches, key
from bench.breadth.lab import PATIENT, Lab, row
from bench.breadth.peers import Postgres
from tests.store.support.lab import NAME

SAMPLE = 30_000
"""The most jobs that are put on top of a long backlog."""
READY = "FROM jobs WHERE state = 'ready' ORDER BY priority DESC, id"
TAKE = (
    "UPDATE jobs SET state = 'reserved' WHERE id IN "
    f"(SELECT id {READY} LIMIT 100 FOR UPDATE SKIP LOCKED) RETURNING id, value"
)


@row(10_000, 100_000)
async def backlog(lab: Lab, n: int) -> None:
    async with unisono.connect(lab.url, timeout=120, lease=120) as client:
        jobs, later = (
            await client.open("q", unisono.Queue),
            await client.open("later", unisono.Queue),
        )
        rss = lab.resident_bytes()
        with lab.timed("put, 1,000 at a time", n):
            for batch in batches(n):
                await asyncio.gather(*(jobs.put(VALUE) for _ in batch))
            lab.settle()
        lab.note("memory of a job", bytes=(lab.resident_bytes() - rss) / n)
        queue = lab.open("q", "Queue")
        with lab.timed("reserve, blocking, one at a time", 300):
            for _ in range(300):
                with queue.reserve():
                    pass
        stop, left = threading.Event(), iter(range(299, -1, -1))
        with lab.timed("consume, blocking, one at a time", 300):
            queue.consume(lambda job: next(left) or stop.set(), stop=stop)
        with lab.timed("take 100 and acknowledge, blocking, per job", 1000):
            for _ in range(10):
                for job in queue.take(100):
                    queue.acknowledge(job, wait=False)
        with lab.timed("waiting, per job", n):
            sum(1 for _ in queue.waiting())
        with lab.timed("purge, per job", n):
            queue.purge()
            lab.settle()
        end = time.monotonic() + 2 + n / 5000
        with lab.timed("put with a delay, 1,000 at a time", n):
            for batch in batches(n):
                await asyncio.gather(
                    *(later.put(VALUE, delay=max(0.1, end - time.monotonic())) for _ in batch)
                )
        await asyncio.sleep(end - time.monotonic() - 0.1)
        with lab.timed("delayed jobs become ready and are taken, per job", n):
            left = n
            while left:
                taken = await later.take(256)
                await asyncio.gather(*map(later.acknowledge, taken))
                left -= len(taken)
    for system, server in lab.redises:
        used = server.info("memory")["used_memory"]
        for batch in batches(n):
            server.rpush("q", *[VALUE] * len(batch))
        lab.note("memory of a job", system, bytes=(server.info("memory")["used_memory"] - used) / n)
        for step in "reserve", "consume":
            with lab.timed(f"{step}, blocking, one at a time", 300, system):
                for _ in range(300):
                    server.lrem("taken", 1, server.blmove("q", "taken", 0))


@row(100_000, 1_000_000)
async def long_backlog(lab: Lab, n: int) -> None:
    """The calls and events that could take longer as a queue grows."""
    sample, rounds = min(SAMPLE, n // 10), min(50, n // 1000)
    left = n - 100 * rounds
    lab.restore(seeds.one_queue(n - sample, VALUE))
    async with unisono.connect(lab.url, **PATIENT) as client:
        jobs = await client.open(NAME.decode(), unisono.Queue)
        with lab.timed("put, 1,000 at a time", sample):
            for batch in batches(sample):
                await asyncio.gather(*(jobs.put(VALUE, priority=i % 2) for i in batch))
            lab.settle()
        with lab.timed("take 100 and acknowledge, per job", 100 * rounds):
            for _ in range(rounds):
                await asyncio.gather(*map(jobs.acknowledge, await jobs.take(100)))
        with lab.timed("count and the first waiting job", 20):
            for _ in range(20):
                assert await jobs.count() == left
                await anext(jobs.waiting())
        with lab.timed("admin.objects and metrics"):
            await client.admin.objects()
            await client.admin.metrics()
        lab.cluster.wipe(lab.backup)
        with lab.timed("refill of a member, per job", n):
            lab.start_members(lab.backup)
        with lab.timed("move_primary"):
            await client.admin.move_primary(lab.cluster.peers[lab.backup], timeout=120)
        with lab.timed("purge, per job", n):
            assert await jobs.purge() == left
            lab.settle()
    if database := lab.postgres:
        database.create_jobs()
        database.seed_jobs(n - sample)
        database.run("ANALYZE jobs")
        with lab.timed("put, 1,000 at a time", sample, "postgres"):
            for batch in batches(sample):
                database.put_jobs([None] * len(batch))
        with lab.timed("take 100 and acknowledge, per job", 100 * rounds, "postgres"):
            for _ in range(rounds):
                ids = [number for number, _ in database.run(TAKE)]
                database.run("DELETE FROM jobs WHERE id = ANY(%s::bigint[])", ids)
        with lab.timed("count and the first waiting job", 20, "postgres"):
            for _ in range(20):
                assert database.run("SELECT count(*) FROM jobs").fetchone() == (left,)
                database.run(f"SELECT * {READY} LIMIT 1").fetchone()
        with lab.timed("purge, per job", n, "postgres"):
            assert database.run("DELETE FROM jobs WHERE state = 'ready'").rowcount == left


@row(10_000, 100_000)
async def job_lookups(lab: Lab, n: int) -> None:
    """Calls about single jobs in a queue that has `n`, all with keys."""
    async with unisono.connect(lab.url, **PATIENT) as client:
        jobs, ids = await client.open("q", unisono.Queue), []
        with lab.timed("put with a key, 1,000 at a time", n):
            for batch in batches(n):
                ids += await asyncio.gather(*(jobs.put(VALUE, key=key(i)) for i in batch))
            lab.settle()
    queue, chosen = lab.open("q", "Queue"), range(0, n, max(1, n // 200))
    calls = {
        "get by ID": lambda i: queue.get(ids[i]),
        "get by key": lambda i: queue.get(key=key(i)),
        "cancel by key": lambda i: queue.cancel(key=key(i)),
    }
    for step, call in calls.items():
        with lab.timed(step, len(chosen)):
            assert all(map(call, chosen))
    for state in "dead", "delayed", "reserved":
        with lab.timed(f"list the {state} jobs, of which there are none", 10):
            for _ in range(10):
                assert not [*queue.jobs(state)]
    with lab.timed("list all, per job", n):
        assert sum(1 for _ in queue.jobs()) == n - len(chosen)
    if database := lab.postgres:
        look_up_in_postgres(lab, database, n, chosen)


def look_up_in_postgres(lab: Lab, database: Postgres, n: int, chosen: range) -> None:
    database.create_jobs()
    with lab.timed("put with a key, 1,000 at a time", n, "postgres"):
        for batch in batches(n):
            database.put_jobs([*map(key, batch)])
    database.run("ANALYZE jobs")
    calls = {
        "get by ID": lambda i: database.run("SELECT * FROM jobs WHERE id = %s", i + 1),
        "get by key": lambda i: database.run("SELECT * FROM jobs WHERE key = %s", key(i)),
        "cancel by key": lambda i: database.run(
            "DELETE FROM jobs WHERE key = %s RETURNING id", key(i)
        ),
    }
    for step, call in calls.items():
        with lab.timed(step, len(chosen), "postgres"):
            assert all(call(i).fetchone() for i in chosen)
    for state in "dead", "delayed", "reserved":
        with lab.timed(f"list the {state} jobs, of which there are none", 10, "postgres"):
            for _ in range(10):
                assert not database.run("SELECT * FROM jobs WHERE state = %s", state).fetchall()
    with lab.timed("list all, per job", n, "postgres"):
        assert len(database.run("SELECT * FROM jobs ORDER BY id").fetchall()) == n - len(chosen)
