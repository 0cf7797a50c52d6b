"""Tests of unmodified `unisono.ais` applications on a simulated cluster."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from unisono import ais
from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono.ais import LeaseLost
from unisono.testing import Cluster, Process

MakeCluster = Callable[..., Cluster]


class Counter:
    """A client that repeatedly increments a shared counter under a lock."""

    def __init__(self) -> None:
        self.committed = self.attempted = 0

    async def run(self, instance: Process) -> None:
        async with ais.connect(instance, timeout=600) as session:
            while True:
                try:
                    await self.step(session)
                except (ClusterError, LeaseLost):
                    continue  # The lock or the daemon was lost.
                await asyncio.sleep(1)

    async def step(self, session: ais.Session) -> None:
        async with session.lock("counter"), session.checkpoint("counter") as table:
            value = int(await table.get("value", b"0"))
            self.attempted += 1
            await table.set("value", b"%d" % (value + 1))
            self.committed += 1


async def read(instance: Process) -> int:
    async with (
        ais.connect(instance, timeout=600) as session,
        session.checkpoint("counter") as table,
    ):
        return int(await table["value"])


@pytest.mark.long
def test_committed_increments_survive_partitions_and_crashes(
    cluster: MakeCluster,
) -> None:
    c = cluster(3, ais=True)
    counters = [Counter() for _ in c.nodes]

    async def main() -> int:
        programs = [c.spawn(node, each.run) for node, each in zip(c.nodes, counters, strict=True)]
        await asyncio.sleep(2)
        c.partition([1], [2, 3])
        await asyncio.sleep(4)
        c.heal()
        await asyncio.sleep(2)
        c.crash_ais(2)
        await asyncio.sleep(1)
        c.start_ais(2)
        await asyncio.sleep(2)
        c.power_off(3)
        await asyncio.sleep(2)
        c.start(3)
        await asyncio.sleep(3)
        for program in programs:
            program.kill()
        await asyncio.sleep(1)
        return await read(c.process(3))

    value = c.run(main())
    committed, attempted = (
        sum(getattr(each, name) for each in counters) for name in ("committed", "attempted")
    )
    assert committed > 15
    assert committed <= value <= attempted


@pytest.mark.long
def test_section_expiry_ignores_wall_clock_jumps(cluster: MakeCluster) -> None:
    c = cluster(3, ais=True)

    async def watch(instance: Process) -> list[float]:
        async with ais.connect(instance) as session, session.checkpoint("x") as table:
            start_time = c.now
            for key in "ab":
                await table.set(key, b"", expires=10)
                c.set_clock(1, 3600)
                c.set_clock(2, -3600)
                c.set_clock(3, 86_400)
            gone = []
            async with table.changes() as changes:
                for _ in "ab":
                    await changes.next(timeout=60)
                    gone.append(c.now - start_time)
            return gone

    async def main() -> list[float]:
        return list(await c.spawn(1, watch).wait())

    assert [round(each) for each in c.run(main())] == [10, 10]


@pytest.mark.long
def test_clients_recover_after_ais_daemon_restart(
    cluster: MakeCluster,
) -> None:
    c = cluster(3, ais=True)

    async def serve(instance: Process) -> None:
        async with ais.connect(instance) as session, session.queue("jobs") as jobs:
            async for message in jobs:
                await message.reply(message.data.upper())

    async def main() -> Any:
        c.spawn(1, serve)
        async with ais.connect(c.process(2)) as session:
            await asyncio.sleep(1)
            assert (await session.call("jobs", b"a")).data == b"A"
            c.stop_ais(1)
            c.crash_ais(2)
            await asyncio.sleep(5)
            c.start_ais(1)
            c.start_ais(2)
            await asyncio.sleep(5)
            return (await session.call("jobs", b"b")).data

    assert c.run(main()) == b"B"


def test_other_user_is_denied_access(cluster: MakeCluster) -> None:
    c = cluster(2, ais=True)

    async def main() -> CsError:
        async with (
            ais.connect(c.process(1, uid=1001)) as ann,
            ais.connect(c.process(2, uid=1002)) as bob,
            ann.checkpoint("x"),
        ):
            with pytest.raises(ais.Refusal) as caught:
                await bob.checkpoint("x").open()
            return caught.value.code

    assert c.run(main()) is CsError.ACCESS


@pytest.mark.long
def test_run_with_ais_daemons_is_deterministic(cluster: MakeCluster) -> None:
    def digest() -> str:
        c = cluster(3, ais=True)
        counter = Counter()

        async def main() -> None:
            c.spawn(1, counter.run)
            c.partition([1], [2, 3])
            await asyncio.sleep(1)
            c.heal()
            await asyncio.sleep(2)

        c.run(main())
        return f"{c.digest} {counter.committed}"

    assert digest() == digest()


def test_connecting_without_ais_daemon_fails_clearly(cluster: MakeCluster) -> None:
    c = cluster(2)

    async def main() -> None:
        with pytest.raises(UsageError, match="ais=True"):
            await ais.connect(c.process(1)).open()

    c.run(main())
    c = cluster(2, ais=True)

    async def alone() -> None:
        c.crash_ais(1)
        with pytest.raises(ConnectionLost, match="unisono-aisd is not running on node 1"):
            await ais.connect(c.process(1)).open()

    c.run(alone())


def test_daemon_that_is_restarted_at_once_waits_for_its_predecessor() -> None:
    cluster = Cluster(3, ais=True)

    async def main() -> None:
        cluster.stop_ais(1)
        cluster.start_ais(1)
        await asyncio.sleep(5)
        async with ais.connect(cluster.process(1)) as session, session.lock("job") as lock:
            assert lock.is_held

    cluster.run(main())


@pytest.mark.parametrize("options", [{}, {"create": ais.QueueAttributes((100,) * 4)}])
def test_queue_keeps_confirmed_messages_when_its_receiver_dies(
    cluster: MakeCluster, options: dict[str, Any]
) -> None:
    c = cluster(2, ais=True)

    async def busy_receiver(instance: Process) -> None:
        async with ais.connect(instance) as session, session.queue("orders", **options):
            await asyncio.Event().wait()

    async def main() -> list[bytes]:
        receiver = c.spawn(1, busy_receiver)
        await asyncio.sleep(5)
        async with ais.connect(c.process(2)) as session:
            await session.send("orders", b"before")
            receiver.kill()
            await asyncio.sleep(120)
            await session.send("orders", b"after")
            with pytest.raises(UsageError, match="is_persistent=False"):
                session.queue("orders", create=ais.QUEUE._replace(retention=1))
            async with session.queue("orders", **options) as orders:
                return [(await orders.get(timeout=2)).data for _ in range(2)]

    assert c.run(main()) == [b"before", b"after"]


def test_no_section_is_read_while_others_that_expire_with_it_are_removed(
    cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.ais.services.state.AIS_DEADLINES_MAX", 2)
    c = cluster(2, ais=True)

    async def main() -> set[int]:
        async with ais.connect(c.process(2)) as session, session.checkpoint("table") as table:
            await asyncio.gather(*(table.set(f"{n}", b"", expires=3) for n in range(40)))
            await asyncio.sleep(2.9)
            c.pause(1)
            c.pause(2)
            await asyncio.sleep(0.2)
            c.resume(1)
            c.resume(2)
            return {len(await table.keys()) for _ in range(5)}

    assert c.run(main()) == {0}
