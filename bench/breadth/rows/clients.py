"""Many connections, which watch, wait for each other or hold leases."""

import asyncio
import gc
import signal
import time
from contextlib import AsyncExitStack
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any

import redis.asyncio

import unisono
from bench.applications.systems import CLIENT_LIBRARIES
from bench.breadth.data import VALUE, key
from bench.breadth.lab import PATIENT, SECONDS_MAX, Lab, each_of, part_command, row
from bench.breadth.peers import Etcd, put_with_ttl
from tests.rigs.processes.programs import kill_group, spawn, wait_until
from unisono import blocking
from unisono.store.client.remote.channel import IDLE_TICKS, TICK_SECONDS
from unisono.store.wire.tls import load_credentials

CROWD_LEASE = 30
PING_SECONDS = (IDLE_TICKS + 1) * TICK_SECONDS
"""The time in which each idle client sends one ping."""


@row(100, 1000)
async def watchers(lab: Lab, n: int) -> None:
    """Each of `n` connections follows one prefix."""

    async def measure(system, streams, write):
        await write()
        await asyncio.gather(*map(anext, streams))
        with lab.timed("one change, per watcher", 20 * n, system):
            for _ in range(20):
                await asyncio.gather(write(), *map(anext, streams))

        async def drain(stream):
            for _ in range(100):
                await anext(stream)

        async def trickle():
            for _ in range(100):
                await write()

        with lab.timed("a stream of changes, per watcher and change", 100 * n, system):
            await asyncio.gather(trickle(), *map(drain, streams))

    async with AsyncExitStack() as stack:
        tables = [await each.open("d", unisono.Dict) for each in await lab.connect(stack, n + 1)]
        await measure(
            "unisono",
            [await each.watch("w/") for each in tables[1:]],
            lambda: tables[0].set("w/k", VALUE),
        )
    for system, server in lab.redises:
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(
                redis.asyncio.from_url(server.url, max_connections=n + 2)
            )
            subscribers = [
                await stack.enter_async_context(client.pubsub(ignore_subscribe_messages=True))
                for _ in range(n)
            ]
            for each in subscribers:
                await each.subscribe("w")
            await asyncio.sleep(0.5)
            await measure(
                system, [each.listen() for each in subscribers], lambda: client.publish("w", VALUE)
            )
    if lab.etcd:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(lab.etcd.connect()) for _ in range(n)]
            streams = [aiter(await each.watch_prefix(b"w/")) for each in clients]
            await measure("etcd", streams, lambda: clients[0].put(b"w/k", VALUE.encode()))


@row(20, 200)
async def contention(lab: Lab, n: int) -> None:
    """`n` connections share one lock, semaphore or barrier."""

    async def take(make, turns):
        for _ in range(turns):
            async with make():
                await asyncio.sleep(0)

    async def meet(client):
        for _ in range(5):
            await client.barrier("b", n).wait()

    async with AsyncExitStack() as stack:
        clients = await lab.connect(stack, n)
        for step, options in (
            ("lock", {}),
            ("semaphore", {"permits": 5}),
            ("shared lock", {"shared": True}),
        ):
            with lab.timed(f"{step}, per hand-over", 600):
                await asyncio.gather(
                    *(take(lambda c=c: c.lock(step, **options), 600 // n) for c in clients)
                )
        with lab.timed("barrier, per party", 5 * n):
            await asyncio.gather(*map(meet, clients))
        observers = [each.lock("leader").watch() for each in clients]
        await asyncio.gather(*map(anext, observers))
        with lab.timed("election, per observer and change", 10 * n):
            for _ in range(5):
                async with clients[0].lock("leader", value="me"):
                    await asyncio.gather(*map(anext, observers))
                await asyncio.gather(*map(anext, observers))
    if lab.etcd:
        with lab.timed("lock, per hand-over", 200, "etcd"):  # etcd's own recipe, in Go
            script = (
                f"for i in $(seq {200 // n}); do {' '.join(lab.etcd.command)} lock l true; done"
            )
            for each in [spawn("sh", "-c", script) for _ in range(n)]:
                each.wait()
        figures = lab.results["lock, per hand-over"]["etcd"]
        figures["cpu"] -= figures["client"]  # the start of each etcdctl is left out
        del figures["wall"]


@row(1)
async def renewals(lab: Lab, n: int) -> None:
    """Calls that renew a lease, beside a plain write."""
    table, lease = lab.open("d"), lab.store.grant_lease(60)
    lab.pids["write"] = lab.pids["unisono"]
    with lab.store.lock("l") as lock:
        for step, call in ("Acquisition.check", lock.check), ("Lease.renew", lease.renew):
            for system, each in ("unisono", call), ("write", lambda: table.set("k", 1)):
                with lab.timed(step, 50, system):
                    for _ in range(50):
                        each()
    if lab.etcd:
        async with lab.etcd.connect() as client:
            lease = await client.lease(60)
            await client.put(b"l", b"", lease=lease)
            for step, call in (
                ("Acquisition.check", lambda: client.get(b"l")),
                ("Lease.renew", lease.refresh),
            ):
                with lab.timed(step, 50, "etcd"):
                    for _ in range(50):
                        await call()


@row(100, 1000)
async def clients(lab: Lab, n: int) -> None:
    """`n` connections with the default lease."""
    lab.start()
    tls = {"url": f"tls://{lab.cluster.tls[lab.primary]}", "credentials": lab.cluster.credentials}
    for name, options in ("Unix socket", {"url": lab.url}), ("TLS", tls):
        for verb in "get", "add":
            with lab.timed(f"connect, {verb} and close, {name}", 50):
                for _ in range(50):
                    with blocking.connect(**options) as client:
                        getattr(client.open("ready", blocking.Counter), verb)()
    for system, server in lab.redises:
        for verb, call in ("get", redis.Redis.get), ("add", redis.Redis.incr):
            with lab.timed(f"connect, {verb} and close, Unix socket", 50, system):
                for _ in range(50):
                    with redis.from_url(server.url) as client:
                        call(client, "ready")
    async with AsyncExitStack() as stack:
        rss = lab.resident_bytes()
        with lab.timed("connect and write, per client", n):
            connections = await lab.connect(stack, n, lease=None)
        lab.note("memory of a client in its member", bytes=(lab.resident_bytes() - rss) / (n / 3))
        with lab.timed("idle, per client and second", 5 * n):
            await asyncio.sleep(5)
        tables = [await each.open("d", unisono.Dict) for each in connections]
        await asyncio.gather(
            *(each.set(key(i), 1, ephemeral=True) for i, each in enumerate(tables))
        )
        with lab.timed("idle with an ephemeral key, per client and second", 8 * n):
            await asyncio.sleep(8)
        with lab.timed("close, per client", n):
            await asyncio.gather(*(each.close() for each in connections))


@row(1000, 10_000)
async def crowd(lab: Lab, n: int) -> None:
    """`n` connections, of which 30% use TLS and 20% hold an ephemeral key.

    One identity cannot have that many sessions, and three members have no room for more holders,
    each of which has a second connection.

    Idle clients and members exchange pings. That upkeep is a step of its own, and is subtracted
    from the calls: with ten times the clients, each call would be charged ten times as much of it.
    """
    lab.start()
    gc.disable()  # in this process, a collection would visit all clients, as in no real one
    admin, remote = lab.store.admin, 3 * n // 10
    tls = {"urls": [f"tls://{x}" for x in lab.cluster.tls]}
    tls["credentials"] = load_credentials(lab.cluster.credentials)

    def count_connections() -> int:
        return sum(each.admin.store_status().clients["connected"] for each in observers)

    async with AsyncExitStack() as stack:
        observers = [
            stack.enter_context(blocking.connect(x, **PATIENT)) for x in lab.cluster.sockets
        ]
        rss = lab.resident_bytes()
        with lab.timed(step := "connect and write, Unix socket", n - remote):
            connections = await lab.connect(stack, n - remote, lease=CROWD_LEASE)
        idle = {step: (n - remote) / 2}
        with lab.timed(step := "connect and write, TLS", remote):
            connections += await lab.connect(stack, remote, lease=CROWD_LEASE, **tls)
        idle[step] = n - remote / 2
        lab.note("memory of a client in its member", bytes=(lab.resident_bytes() - rss) / (n / 3))
        tables = [await each.open("d", unisono.Dict) for each in connections]
        with lab.timed(upkeep := "upkeep, per idle client and second", PING_SECONDS * n):
            await asyncio.sleep(PING_SECONDS)
        for step, call, some in (
            ("write", lambda x: x.set("k", 1), tables),
            ("read", lambda x: x.get("k"), tables),
            ("set an ephemeral key", lambda x: x.set(id(x), 1, ephemeral=True), tables[::5]),
        ):
            with lab.timed(step, len(some)):
                await each_of(call, some)
            idle[step] = n
        for step, count in idle.items():
            lab.discount(step, upkeep, count)
        async with asyncio.timeout(SECONDS_MAX):
            while await asyncio.to_thread(count_connections) < n + len(some):
                await asyncio.sleep(0.2)
        with lab.timed(upkeep := "upkeep with those keys, per client and second", 3 * n):
            await asyncio.sleep(3)
        with lab.timed("store_status and metrics, per client", n):
            await asyncio.to_thread(lambda: (admin.store_status(), admin.metrics()))
        with lab.timed("move_primary, per client", n):
            await asyncio.to_thread(admin.move_primary, lab.cluster.peers[lab.backup])
            await asyncio.sleep(1)
        with lab.timed(step := "all write at once", n):
            await asyncio.gather(*(each.set("k", 1) for each in tables))
        lab.discount(step, upkeep, n)
        assert await tables[0].count() == 1 + len(some), "a lease has ended"
        with lab.timed("close", n):
            await each_of(lambda each: each.close(), connections)
            lab.settle()
        lab.discount("close", upkeep, n / 2)
    if lab.etcd:
        await crowd_on_etcd(lab, n)


async def connect_to_etcd(stack: AsyncExitStack, etcd: Etcd, count: int) -> list[Any]:
    async def start(client: Any) -> None:
        await stack.enter_async_context(client)
        await client.put(b"ready", b"")

    clients = [etcd.connect() for _ in range(count)]
    await each_of(start, clients)
    return clients


async def crowd_on_etcd(lab: Lab, n: int) -> None:
    async with AsyncExitStack() as stack:
        with lab.timed("connect and write, Unix socket", n, "etcd"):
            clients = await connect_to_etcd(stack, lab.etcd, n)
        for step, call, some in (
            ("write", lambda x: x.put(b"k", b"1"), clients),
            ("read", lambda x: x.get(b"k"), clients),
            ("set an ephemeral key", lambda x: put_with_ttl(x, str(id(x)), 600), clients[::5]),
        ):
            with lab.timed(step, len(some), "etcd"):
                await each_of(call, some)
        with lab.timed("all write at once", n, "etcd"):
            await asyncio.gather(*(each.put(b"k", b"1") for each in clients))
        with lab.timed("close", n, "etcd"):
            await each_of(lambda each: each.close(), clients)


@row(400, 4000)
def exodus(lab: Lab, n: int) -> None:
    """`n` connections to one member end at the same moment."""
    lab.start()
    admin = lab.store.admin
    tls = {"credentials": str(lab.cluster.issue("fleet"))}
    ends = {
        "their process is killed": (lab.url, {}, Popen.kill),
        "their credentials are revoked": (
            f"tls://{lab.cluster.tls[lab.primary]}",
            tls,
            lambda _: admin.revoke("fleet"),
        ),
    }

    def connect(function, *arguments):
        command = part_command(function, arguments, (), lab.programs, {})
        process = lab.spawn("clients", *command, stdout=PIPE, variables={"TMPDIR": str(lab.dir)})
        assert process.stdout.readline() == b"connected\n"
        process.send_signal(signal.SIGSTOP)  # their attempts to come back would hide the step
        return process

    for step, (url, options, end) in ends.items():
        process = connect(stay_connected, url, n, options)
        with lab.timed(f"{step}, per client", n):
            end(process)
            wait_until(lambda: admin.store_status().clients["connected"] < n / 10, pause=0.1)
            time.sleep(0.3)
            lab.settle()
        kill_group(process)
    if lab.etcd:
        process = connect(stay_connected_to_etcd, lab.etcd.port, n)
        files = Path(f"/proc/{lab.pids['etcd'][0]}/fd")
        left = len([*files.iterdir()]) - n * 0.9
        with lab.timed("their process is killed, per client", n, "etcd"):
            process.kill()
            wait_until(lambda: len([*files.iterdir()]) < left, pause=0.1)
            time.sleep(0.3)


async def stay_connected_to_etcd(lab: Lab, port: int, count: int) -> None:
    lab.import_from(CLIENT_LIBRARIES)
    async with AsyncExitStack() as stack:
        await connect_to_etcd(stack, Etcd(port, ()), count)
        print("connected", flush=True)
        await asyncio.sleep(SECONDS_MAX)


async def stay_connected(lab: Lab, url: str, count: int, options: dict[str, str]) -> None:
    async with AsyncExitStack() as stack:
        await lab.connect(stack, count, [url], **options)
        print("connected", flush=True)
        await asyncio.sleep(SECONDS_MAX)
