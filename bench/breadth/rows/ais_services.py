"""The AIS services. Their peer is the store, which shares their replicated log."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager

import unisono
from bench.breadth.data import batches, key
from bench.breadth.lab import Lab, row
from bench.breadth.rings import local_ring


@row(200, 2000)
async def ais_checkpoints(lab: Lab, n: int) -> None:
    from unisono import ais
    from unisono.ais import blocking, sa

    data, attributes = (
        bytes(100),
        ais.table(2**24, sections=n + 300, section_bytes=2**19, key_bytes=20),
    )
    with local_ring(lab, ais=True) as nodes:
        async with (
            ais.connect(nodes[0], timeout=120) as session,
            session.checkpoint("c", create=attributes) as table,
        ):
            for step in "set of a new key", "set of an old key":
                with lab.timed(f"{step}, 100 at a time", n):
                    for batch in batches(n, 100):
                        await asyncio.gather(*(table.set(key(i), data) for i in batch))
        with (
            blocking.connect(nodes[0], timeout=120) as session,
            session.checkpoint("c", create=attributes) as table,
        ):
            calls = {
                "get": lambda i: table.get(key(i)),
                "set": lambda i: table.set(key(i), data),
                "set of a new key": lambda i: table.set(f"n{i}", data),
                "set with an expiry": lambda i: table.set(key(i), data, expires=600),
                "delete": lambda i: table.delete(f"n{i}"),
            }
            for step, call in calls.items():
                with lab.timed(f"{step}, blocking", 200):
                    [*map(call, range(200))]
            with lab.timed("items, blocking, per section", n):
                assert len([*table.items()]) == n
            _, service, _ = sa.saCkptInitialize({}, sa.VERSION, instance=nodes[0])
            _, handle = sa.saCkptCheckpointOpen(
                service, "c", None, sa.SA_CKPT_CHECKPOINT_READ, sa.SA_TIME_END
            )
            with lab.timed("sa: iterate, per section", n):
                _, iteration = sa.saCkptSectionIterationInitialize(
                    handle, sa.SA_CKPT_SECTIONS_ANY, 0
                )
                assert (
                    sum(1 for _ in iter(lambda: sa.saCkptSectionIterationNext(iteration)[1], None))
                    == n
                )
            sa.saCkptFinalize(service)
            large = os.urandom(min(250 * n, 500_000))
            for step, call in (
                ("set", lambda: table.set("large", large)),
                ("get", lambda: table.get("large")),
            ):
                with lab.timed(f"{step} of a large section, per MB", 30 * len(large) / 1e6):
                    for _ in range(30):
                        call()
    if "store" not in lab.peers:
        return
    with as_store(lab):
        table = lab.fill("d", n, data)
        calls = {
            "get": lambda i: table.get(key(i)),
            "set": lambda i: table.set(key(i), data),
            "set of a new key": lambda i: table.set(f"n{i}", data),
            "set with an expiry": lambda i: table.set(key(i), data, ttl=600),
            "delete": lambda i: table.delete(f"n{i}"),
        }
        for step, call in calls.items():
            with lab.timed(f"{step}, blocking", 200, "store"):
                [*map(call, range(200))]
        for step in "items, blocking, per section", "sa: iterate, per section":
            with lab.timed(step, n, "store"):
                assert len([*table.items()]) == n
        for step, call in (
            ("set", lambda: table.set("large", large)),
            ("get", lambda: table.get("large")),
        ):
            with lab.timed(f"{step} of a large section, per MB", 30 * len(large) / 1e6, "store"):
                for _ in range(30):
                    call()


@contextmanager
def as_store(lab: Lab) -> Iterator[None]:
    lab.pids["store"] = lab.pids["unisono"] = []
    lab.start()
    yield


@row(10, 100)
async def ais_messages(lab: Lab, n: int) -> None:
    """`n` subscribers or waiters, and a backlog of 100 `n` messages."""
    from unisono import ais

    async def take(make):
        for _ in range(300 // n):
            async with make():
                await asyncio.sleep(0)

    async def fan_out(system, streams, write):
        with lab.timed("event, per subscriber", 30 * n, system):
            for _ in range(30):
                await asyncio.gather(write(), *map(anext, streams))

    data = bytes(100)
    with local_ring(lab, ais=True) as nodes:
        async with AsyncExitStack() as stack:
            enter = stack.enter_async_context
            with lab.timed("connect", n):
                sessions = [await enter(ais.connect(nodes[i % 3], timeout=120)) for i in range(n)]
            channels = [await enter(each.channel("c")) for each in sessions]
            await fan_out(
                "unisono",
                [await enter(each.subscribe()) for each in channels],
                lambda: channels[0].publish(data, "p"),
            )
            queue = await enter(sessions[0].queue("q", create=ais.QueueAttributes((2**22,) * 4)))
            with lab.timed("send, 100 at a time", 100 * n):
                for _ in range(n):
                    await asyncio.gather(*(sessions[1].send("q", data) for _ in range(100)))
            with lab.timed("receive, one at a time", 300):
                for _ in range(300):
                    await queue.get()
            with lab.timed("lock, per hand-over", 300):
                await asyncio.gather(*(take(lambda each=each: each.lock("l")) for each in sessions))
            with lab.timed("lock, uncontended", 100):
                for _ in range(100):
                    async with sessions[0].lock("l"):
                        pass
            with lab.timed("idle, per second", 3):
                await asyncio.sleep(3)
    if "store" not in lab.peers:
        return
    with as_store(lab):
        async with AsyncExitStack() as stack:
            with lab.timed("connect", n, "store"):
                clients = await lab.connect(stack, n)
            tables = [await each.open("d", unisono.Dict) for each in clients]
            await fan_out(
                "store", [await each.watch() for each in tables], lambda: tables[0].set("p", data)
            )
            queue = await clients[0].open("q", unisono.Queue)
            with lab.timed("send, 100 at a time", 100 * n, "store"):
                for _ in range(n):
                    await asyncio.gather(*(queue.put(data) for _ in range(100)))
            with lab.timed("receive, one at a time", 300, "store"):
                for _ in range(300):
                    async with queue.reserve():
                        pass
            with lab.timed("lock, per hand-over", 300, "store"):
                await asyncio.gather(*(take(lambda each=each: each.lock("l")) for each in clients))
            with lab.timed("lock, uncontended", 100, "store"):
                for _ in range(100):
                    async with clients[0].lock("l"):
                        pass
            with lab.timed("idle, per second", 3, "store"):
                await asyncio.sleep(3)
