"""Tests of stopping all AIS daemons and of losing their disks, on a simulated cluster."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from unisono import ais
from unisono._base.errors import ClusterError
from unisono._base.ids import SECOND, NodeId
from unisono._os.wall_clock import wall_time
from unisono.testing import Cluster

YEAR = 365 * 86_400
PERSISTENT = ais.QueueAttributes((4096,) * 4, is_persistent=True)


def health(cluster: Cluster, node: int) -> dict[str, Any]:
    service = cluster._ais_daemons._daemons[node].service
    assert service is not None
    status: dict[str, Any] = service.status()["ais"]
    return status


async def restart(
    cluster: Cluster, stop: Callable[[int], None], *nodes: int, while_down: Any = None
) -> None:
    """Stop all daemons, and start those on `nodes`, or all."""
    for node in cluster.nodes:
        stop(node)
    await asyncio.sleep(1)
    for node in cluster.nodes if while_down else ():
        while_down(node)
    for node in nodes or cluster.nodes:
        cluster.start_ais(node)
    await asyncio.sleep(3)


async def take_token(session: ais.Session) -> int:
    async with session.lock("lock") as lock:
        return lock.token


@pytest.mark.parametrize(
    ("size", "how", "jump"),
    [
        (1, "stop_ais", YEAR),
        (2, "crash_ais", -YEAR),
        pytest.param(3, "crash_ais", YEAR, marks=pytest.mark.long),
        pytest.param(5, "stop_ais", -YEAR, marks=pytest.mark.long),
    ],
)
def test_objects_survive_a_full_stop_and_a_clock_jump(size: int, how: str, jump: int) -> None:
    cluster = Cluster(size, ais=True)

    async def main() -> None:
        async with (
            ais.connect(cluster.process(1)) as session,
            session.checkpoint("open", create=ais.table(keep=0)) as table,
            session.queue("jobs", create=PERSISTENT) as jobs,
        ):
            async with session.checkpoint("closed", create=ais.table(keep=60)) as closed:
                await closed.set("k", b"kept")
                await closed.set("login", b"valid", expires=60)
            await table.set("k", b"paid")
            for data in (b"taken", b"waiting"):
                await session.send("jobs", data)
            assert (await jobs.get(1)).data == b"taken"
            token = await take_token(session)

            stop = getattr(cluster, how)
            await restart(cluster, stop, while_down=lambda node: cluster.set_clock(node, jump))

            assert await table.get("k") == b"paid"
            assert (await jobs.get(1)).data == b"waiting"
            assert await take_token(session) > token
            async with session.checkpoint("closed", create=None) as closed:
                assert await closed.get("k") == b"kept"
                assert await closed.get("login") == (None if jump > 0 else b"valid")
            await session.send("jobs", b"new")
            sent = (await jobs.get(1)).details.sent
            assert abs(sent - wall_time() - jump * SECOND) < 60 * SECOND

    cluster.run(main())


@pytest.mark.parametrize(
    ("size", "stopped"), [(1, (1,)), (2, (2,)), pytest.param(3, (1, 2), marks=pytest.mark.long)]
)
def test_outage_counts_towards_expiration_but_not_retention(
    size: int, stopped: tuple[int, ...]
) -> None:
    cluster = Cluster(size, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(1)) as session:
            async with session.checkpoint("logins", create=ais.table(keep=4)) as table:
                await table.set("short", b"", expires=4)
                await table.set("long", b"", expires=12)
        for node in stopped:
            cluster.crash_ais(node)
        await asyncio.sleep(7)
        for node in stopped:
            cluster.start_ais(node)
        await asyncio.sleep(2)
        async with (
            ais.connect(cluster.process(size)) as session,
            session.checkpoint("logins", create=None) as table,
        ):
            assert (await table.get("short"), await table.get("long")) == (None, b"")
            await table.set("new", b"", expires=6)
            await asyncio.sleep(4)
            assert (await table.get("long"), await table.get("new")) == (None, b"")

    cluster.run(main())


@pytest.mark.long
def test_one_wrong_clock_expires_nothing_after_a_full_stop() -> None:
    cluster = Cluster(2, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(2)) as session, session.checkpoint("t") as table:
            await table.set("k", b"valid", expires=60)
            await restart(
                cluster, cluster.crash_ais, while_down=lambda _: cluster.set_clock(1, YEAR)
            )
            assert await table.get("k") == b"valid"

    cluster.run(main())


def test_timestamps_follow_a_clock_that_is_set_while_serving() -> None:
    cluster = Cluster(1, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(1)) as session, session.queue("jobs") as jobs:
            cluster.set_clock(1, YEAR)
            await session.send("jobs", b"")
            sent = (await jobs.get(1)).details.sent
            assert abs(sent - wall_time() - YEAR * SECOND) < 2 * SECOND

    cluster.run(main())


@pytest.mark.long
def test_majority_serves_after_a_full_stop_and_a_minority_does_not_age_the_state() -> None:
    cluster = Cluster(3, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(1)) as session:
            async with session.checkpoint("closed", create=ais.table(keep=20)) as table:
                await table.set("k", b"paid")
            await restart(cluster, cluster.crash_ais, 1)
            await asyncio.sleep(30)
            status = health(cluster, 1)
            assert not status["serves"]
            assert "no majority" in status["reason"]
            assert status["voters"]["missing"] == ["node2", "node3"]
            cluster.start_ais(3)
            async with session.checkpoint("closed", create=None) as table:
                assert await table.get("k") == b"paid"

    cluster.run(main())


@pytest.mark.long
@pytest.mark.parametrize("fault", ["wipe", "damage"])
def test_daemons_without_data_do_not_serve_an_empty_state(fault: str) -> None:
    """Node 3 has the only intact replica. It is absent at first."""
    cluster = Cluster(3, ais=True)

    def lose_data(node: int) -> None:
        for _ in range(30 if node < 3 else 0):
            getattr(cluster._disks[NodeId(node)], fault)()

    async def main() -> None:
        async with ais.connect(cluster.process(1)) as session, session.checkpoint("t") as table:
            await table.set("k", b"paid")
            await restart(cluster, cluster.stop_ais, 1, 2, while_down=lose_data)
            assert not any(health(cluster, node)["serves"] for node in (1, 2))
            cluster.start_ais(3)
            await asyncio.sleep(3)
            assert "force-new-cluster" in health(cluster, 1)["reason"]

    cluster.run(main())


def test_daemon_with_a_full_disk_reports_it_and_recovers() -> None:
    cluster = Cluster(1, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(1)) as session, session.checkpoint("t") as table:
            cluster.fill_disk(1)
            write = asyncio.create_task(table.set("k", b"paid"))
            await asyncio.sleep(2)
            assert not write.done()
            assert not health(cluster, 1)["serves"]
            assert "No space left" in health(cluster, 1)["reason"]
            cluster.fill_disk(1, full=False)
            await write
            assert await table.get("k") == b"paid"

    cluster.run(main())


def test_total_loss_is_reported_and_tokens_keep_rising() -> None:
    cluster = Cluster(1, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(1)) as session, session.checkpoint("t") as table:
            await table.set("k", b"paid")
            token, state_id = await take_token(session), health(cluster, 1)["state_id"]
            await restart(
                cluster, cluster.crash_ais, while_down=lambda node: cluster._disks[node].wipe()
            )
            with pytest.raises(ClusterError):
                await table.get("k")
            assert await take_token(session) > token
            assert health(cluster, 1)["state_id"] not in ("", state_id)
            assert "all earlier objects are lost" in health(cluster, 1)["warnings"][-1]
        assert sum("starts with an empty state" in line for line in cluster._ais_daemons.lines) == 2

    cluster.run(main())
