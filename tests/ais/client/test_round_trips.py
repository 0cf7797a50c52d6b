"""Tests of the requests and log entries that calls cost, and of what the savings must not lose."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any
from unittest.mock import patch

import pytest

from tests.ais.client.simulated import AisCluster, simulated, until
from tests.ais.client.test_asyncio_api import refused
from tests.ais.client.worlds import Simulated
from unisono import ais
from unisono._base.errors import CsError
from unisono._base.levels import Levels
from unisono._base.limits import KIB, MIB
from unisono.ais import sa
from unisono.ais.client.read_ahead import PAGE_SECONDS_MAX
from unisono.ais.daemon import client_connection
from unisono.ais.daemon.shared_state import SharedState
from unisono.ais.limits import AIS_PARTS_MAX
from unisono.ais.wire.ckpt import Overwrite
from unisono.ais.wire.objects import END

LARGE = ais.table(4 * MIB, sections=2 * AIS_PARTS_MAX, section_bytes=400 * KIB)


def replica(cluster: AisCluster, node: int) -> SharedState:
    shared = cluster._service(node)._state
    assert shared is not None
    return shared


@contextmanager
def costing(cluster: AisCluster, *, requests: int, entries: int) -> Iterator[None]:
    """Check what the block costs the daemon on node 1."""

    def count() -> tuple[int, int]:
        status = cluster._service(1).status()["ais"]
        return status["requests"], status["operations"]

    before = count()
    yield
    assert count() == (before[0] + requests, before[1] + entries)


@asynccontextmanager
async def tables(cluster: AisCluster) -> AsyncIterator[tuple[ais.Checkpoint, ais.Checkpoint]]:
    """Open one checkpoint on nodes 1 and 2."""
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
        here.checkpoint("t", create=LARGE) as mine,
        there.checkpoint("t", create=LARGE) as same,
    ):
        await mine.status()  # node 1 has applied everything
        yield mine, same


async def fill(table: ais.Checkpoint, count: int, data: bytes = b"") -> list[bytes]:
    keys = [b"%d" % number for number in range(count)]
    await asyncio.gather(*(table.set(key, data) for key in keys))
    return keys


@simulated(nodes=3)
async def test_reads_and_refusals_stay_out_of_the_log(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, same):
        await mine.set("a", b"1")
        with costing(cluster, requests=3, entries=0):
            assert await mine.get("a") == b"1"
            assert await mine.get("b") is None
            await refused(CsError.NOT_EXIST, mine.delete("b"))
        for writer, reader in (mine, same), (same, mine):
            for data in b"2", b"3":
                await writer.set("a", data)
                assert await reader.get("a") == data


@pytest.mark.parametrize("is_behind", [False, True])
@simulated(nodes=3)
async def test_read_never_returns_an_expired_section(cluster: AisCluster, is_behind: bool) -> None:
    """No timer expires it. A replica that is behind learns of the deadline during the read."""
    async with tables(cluster) as (mine, same):
        for node in cluster.nodes:
            vars(replica(cluster, node))["_schedule_tick"] = lambda: None
        await mine.set("a", b"1", expires=0.1)
        await asyncio.sleep(0.11)
        shared = replica(cluster, 2)
        assert shared.driver
        assert shared.state.deadline() < END
        if is_behind:
            read = shared.driver.read

            def catch_up(callback: Any) -> None:
                vars(shared.state).pop("deadline", None)
                read(callback)

            vars(shared.state)["deadline"], vars(shared.driver)["read"] = lambda: END, catch_up
        assert await same.get("a") is None


@simulated(nodes=3)
async def test_node_that_is_cut_off_answers_no_read(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, same):
        await mine.set("a", b"old")
        cluster.partition([1], [2, 3])
        read = asyncio.create_task(mine.get("a"))
        await same.set("a", b"new")
        assert not read.done()
        cluster.heal()
        assert await read == b"new"


@simulated(nodes=2)
async def test_set_is_one_request_and_one_entry(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, _):
        for key, expires in ("a", None), ("a", None), ("b", 1), ("a", 1), ("a", None), ("c", None):
            with costing(cluster, requests=1, entries=1):
                await mine.set(key, b"x", expires=expires)
        await asyncio.sleep(1.1)
        assert await mine.keys() == (b"c",)


@simulated(nodes=2)
async def test_concurrent_sets_create_what_is_missing(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, _):
        with costing(cluster, requests=10, entries=1):
            await fill(mine, 10)
        await mine.set("0", b"")  # from now on, they try `Overwrite` first
        keys = await fill(mine, 20, b"x")
        assert [item async for item in mine.items()] == [(key, b"x") for key in keys]


@simulated(nodes=2)
async def test_refused_set_changes_nothing(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, _):
        await mine.set("a", b"1")
        await refused(CsError.INVALID_PARAM, mine.set("a", bytes(401 * KIB), expires=1))
        await refused(CsError.INVALID_PARAM, mine.set("a", b"2", expires=-1))
        await asyncio.sleep(1.1)
        assert await mine.get("a") == b"1"
    async with (
        ais.connect(cluster.user("alice")) as session,
        session.checkpoint("single", create=ais.table(sections=1)) as single,
    ):
        await single.set("", b"1")
        await refused(CsError.NO_SPACE, single.set("a", b"2"))


async def check_sets(table: ais.Checkpoint) -> None:
    for key, expires in ("a", None), ("a", 1), ("a", None), ("b", 1), ("c", None):
        await table.set(key, b"x", expires=expires)
    assert await table.keys() == (b"a", b"b", b"c")
    await asyncio.sleep(1.1)
    assert await table.keys() == (b"c",)


@simulated(nodes=2)
async def test_set_works_while_the_format_level_falls(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, _):
        shared = replica(cluster, 1)
        shared.configure(cluster._service(1)._settings.common, max_level=5)
        await mine.set("c", b"")  # its daemon accepts it, and all of them then refuse it
        await until(lambda: cluster.state.level == 5)
        await mine.delete("c")
        await check_sets(mine)


@simulated(nodes=2)
async def test_set_works_with_an_older_daemon(
    cluster: AisCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_connection, "CLIENT_LEVELS", Levels(5, 5))
    async with tables(cluster) as (mine, _):
        with costing(cluster, requests=2, entries=2):
            await mine.set("a", b"")
        await check_sets(mine)


@simulated(nodes=2)
async def test_items_are_read_in_pages(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, _):
        keys = await fill(mine, AIS_PARTS_MAX + 1)
        with costing(cluster, requests=3, entries=0):
            assert [key async for key, _ in mine.items()] == keys


@simulated(nodes=2)
async def test_items_may_exceed_one_read(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, _):
        keys = await fill(mine, 5, data := bytes(200 * KIB))
        assert [item async for item in mine.items()] == [(key, data) for key in keys]


@simulated(nodes=2)
async def test_items_reflect_changes_during_the_iteration(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, same):
        await fill(mine, 8)
        await mine.set("7", b"", expires=1)
        found = []
        async for key, data in mine.items():
            found.append((key, data))
            if key == b"0":
                await asyncio.gather(mine.delete("2"), mine.delete("3"), mine.set("1", b"new"))
            elif key == b"4":
                await same.delete("5")
                await asyncio.sleep(PAGE_SECONDS_MAX)
            elif key == b"6":
                await asyncio.sleep(1)
        assert found == [(b"0", b""), (b"1", b"new"), (b"4", b""), (b"6", b"")]


@pytest.mark.parametrize(("client", "stored", "requests"), [(6, 6, 1), (6, 5, 8), (5, 6, 4)])
def test_standard_iteration_reads_pages_at_level_6(
    client: int, stored: int, requests: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_connection, "CLIENT_LEVELS", Levels(5, client))
    world = Simulated(cluster := AisCluster(2))
    with world.running():
        world._do(replica(cluster, 1).configure, cluster._service(1)._settings.common, stored)
        _, service, _ = sa.saCkptInitialize({}, sa.VERSION, instance=world.instance(1))
        _, table = sa.saCkptCheckpointOpen(service, "t", LARGE, 7, END)
        for name in b"a", b"b", b"c", b"d", b"e":
            sa.saCkptSectionCreate(table, (name, END), name)
        _, iteration = sa.saCkptSectionIterationInitialize(table, sa.SA_CKPT_SECTIONS_ANY, 0)
        for name in b"b", b"e":
            sa.saCkptSectionDelete(table, name)
        with costing(cluster, requests=requests, entries=0):
            found = [*iter(lambda: sa.saCkptSectionIterationNext(iteration)[1], None)]
        sa.saCkptFinalize(service)
    assert [each.section for each in found] == [b"a", b"c", b"d"]


@simulated(nodes=2)
async def test_only_large_stored_response_is_confirmed_by_itself(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as session,
        session.checkpoint("t") as table,
        session.queue("q") as queue,
    ):
        (client,) = replica(cluster, 1).requests._clients.values()

        async def count_unconfirmed() -> int:
            await asyncio.sleep(0.01)
            return session._link.connection.core._last_number - client.confirmed

        await table.set("a", bytes(KIB))
        assert await count_unconfirmed() == 1
        await table.get("a")
        assert await count_unconfirmed() == 1
        await session.send("q", bytes(KIB))
        await queue.get()
        assert await count_unconfirmed() == 0


@simulated(nodes=3)
async def test_only_a_daemon_without_clients_is_served_in_batches(cluster: AisCluster) -> None:
    def is_idle(node: int) -> bool:
        driver = replica(cluster, node).driver
        assert driver
        assert driver.core.view
        return not driver.core.view.busy_ticks

    async with tables(cluster):
        for _ in range(10):
            await asyncio.sleep(0.1)
            await until(lambda: is_idle(3))
            assert not is_idle(2)


@simulated(nodes=2)
async def test_named_lock_is_released_and_closed_in_one_entry(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as session:
        async with session.lock("l"):
            pass  # it has renewed the lease
        with costing(cluster, requests=4, entries=3):
            async with session.lock("l"):
                pass
        assert not replica(cluster, 1).state.locks.objects


@simulated(nodes=3)
async def test_rounds_of_overwrites_travel_as_one_series_each(cluster: AisCluster) -> None:
    async with tables(cluster) as (mine, _):
        for _ in range(2):
            await fill(mine, 8)
        core = mine._link.connection.core
        with patch.object(core, "send_request", wraps=core.send_request) as send:
            await fill(mine, 8)
        assert [type(call.args[0]) for call in send.call_args_list] == [Overwrite] * 8
