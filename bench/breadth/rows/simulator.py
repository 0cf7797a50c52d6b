"""The simulated cluster and the fixtures of `unisono.testing`."""

import asyncio

import unisono
from bench.breadth.data import key
from bench.breadth.lab import Lab, row
from unisono import blocking


@row(60, 600)
def simulator(lab: Lab, n: int) -> None:
    """A test that lasts `n` simulated seconds, and the fixture with a real member."""
    from unisono import testing

    async def idle(cluster):
        await asyncio.sleep(n)

    async def use_store(cluster):
        cluster.start_members()
        async with unisono.connect(cluster.url) as client:
            table = await client.open("d", unisono.Dict)
            for i in range(n // 10):
                await table.set("k", i)
                await asyncio.sleep(10)

    async def hold_lock(cluster):
        cluster.start_members()
        async with unisono.connect(cluster.url) as client, client.lock("l"):
            await asyncio.sleep(n)

    async def write(cluster):
        cluster.start_members()
        async with unisono.connect(cluster.url) as client:
            table = await client.open("d", unisono.Dict)
            for i in range(n * 3):
                await table.set(key(i), i)

    (cluster := testing.Cluster(3, ais=True)).run(
        use_store(cluster) if n < 100 else asyncio.sleep(1)
    )  # the imports
    for step, main, units, options in (
        ("idle daemons, per simulated second", idle, n, {}),
        ("the same with failover_timeout=0.4", idle, n, {"failover_timeout": 0.4}),
        ("the same with ais=True", idle, n, {"ais": True}),
        ("a store with a write in 10 s, per simulated second", use_store, n, {}),
        ("a store with a held lock, per simulated second", hold_lock, n, {}),
        ("a store, per write", write, 3 * n, {}),
    ):
        with lab.timed(step, units):
            cluster = testing.Cluster(3, **options)
            cluster.run(main(cluster))
    with lab.timed("testing.Store with one write", 10):
        for _ in range(10):
            with testing.Store() as store, store.connect_blocking() as client:
                client.open("d", blocking.Dict).set("k", 1)
