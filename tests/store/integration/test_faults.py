"""Faults that depend on how the daemon delivers events, which the protocol's simulator omits."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

import pytest

import unisono
from tests.store.support.workload import disable_direct_channel
from tests.support.hanging import HungNodes
from unisono import Dict
from unisono._base.limits import KIB
from unisono.replication.protocol.storage import Transaction
from unisono.replication.store import ThreadedStore
from unisono.store.wire.plain_values import encode
from unisono.testing import Cluster


async def start_members(cluster: Cluster, stack: AsyncExitStack) -> list[unisono.Cluster]:
    return [
        await stack.enter_async_context(cluster.member(node, timeout=None))
        for node in cluster.nodes
    ]


async def open_carts(members: list[unisono.Cluster]) -> list[Dict]:
    await asyncio.gather(*(each.ready() for each in members))
    return [await each.open("carts", Dict) for each in members]


async def open_everywhere(cluster: Cluster, stack: AsyncExitStack) -> list[Dict]:
    return await open_carts(await start_members(cluster, stack))


def has_applied(member: unisono.Cluster, key: str, value: int) -> bool:
    """Return True if the member's replica has this value, without waiting for a majority."""
    state = member._route.member.catalog.read_builtin("Dict", b"carts")
    return bool(state._items[key].endswith(encode(value)))


@pytest.mark.parametrize("loses_quorum", [True, False])
def test_write_survives_if_the_others_pause_before_it_is_delivered(loses_quorum: bool) -> None:
    """The reader has missed the write, and gets it from the other backup in their next view."""
    cluster = Cluster(3, seed=3)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            members = await start_members(cluster, stack)
            one, two, _ = await open_carts(members)
            await one.set("a", 1)
            await asyncio.sleep(0.001)
            await one.set("a", 2)
            cluster.cut(1, 2)
            await one.set("a", 3)
            cluster.partition([1], [2], [3])
            await asyncio.sleep(4.5)  # the token is lost, and no new ring has formed yet
            assert [has_applied(each, "a", 3) for each in members] == [True, False, True]
            cluster.pause(2)
            cluster.pause(3)
            await asyncio.sleep(20)
            cluster.resume(2)
            cluster.resume(3)
            if loses_quorum:
                await asyncio.sleep(4)  # their daemons, and then they, stop waiting
                assert not members[1]._route.member.is_synced
            cluster.heal()
            cluster.partition([1], [2, 3])
            assert await two.get("a") == 3
            assert members[1]._route.member.is_synced

    cluster.run(main(), hours=0.1)


@pytest.mark.long
@pytest.mark.parametrize("is_direct", [True, False])
@pytest.mark.parametrize("is_read", [True, False])
def test_hung_primary_is_replaced(
    monkeypatch: pytest.MonkeyPatch, is_direct: bool, is_read: bool
) -> None:
    if not is_direct:
        disable_direct_channel(monkeypatch)
    cluster, hung = Cluster(3), HungNodes(monkeypatch)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two, three = await open_everywhere(cluster, stack)
            await two.set("a", 1)
            hung.add(1)
            call = asyncio.ensure_future(two.get("a") if is_read else two.set("b", 2))
            await asyncio.sleep(0.1)
            assert not call.done(), "node 1 is not the primary"
            assert await asyncio.wait_for(call, 1.2)
            await three.set("a", 3)
            hung.clear()
            assert await one.get("a") == 3

    cluster.run(main(), hours=0.1)


@pytest.mark.long
@pytest.mark.parametrize("is_direct", [True, False])
def test_hung_replica_is_evicted_and_rejoins(
    monkeypatch: pytest.MonkeyPatch, is_direct: bool
) -> None:
    if not is_direct:
        disable_direct_channel(monkeypatch)
    cluster, hung = Cluster(3), HungNodes(monkeypatch)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, two, three = await open_everywhere(cluster, stack)
            hung.add(3)
            async with asyncio.timeout(0.1):
                await one.set("a", 1)
            async with asyncio.timeout(2), cluster.member(1) as newcomer:
                assert await (await newcomer.open("carts", Dict)).get("a") == 1
                members = (await newcomer.admin.store_status()).members
                assert [each.name for each in members if each.state != "present"] == ["node3"]
            async with asyncio.timeout(0.5):  # the view changes no longer wait for it
                await two.set("b", 2)
            hung.add(2)
            write = asyncio.ensure_future(one.set("c", 3))
            await asyncio.sleep(10)
            assert not write.done()
            hung.clear()
            await write
            assert {key: value async for key, value in three.items()} == {"a": 1, "b": 2, "c": 3}

    cluster.run(main(), hours=0.1)


@pytest.mark.long
def test_backlog_of_a_hung_replica_does_not_hold_up_the_majority(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, hung = Cluster(3), HungNodes(monkeypatch)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            one, _, three = await open_everywhere(cluster, stack)
            hung.add(3)
            for number in range(24):
                async with asyncio.timeout(2):
                    await one.set("a", (number, bytes(512 * KIB)))
            hung.clear()
            assert (await three.get("a"))[0] == 23

    cluster.run(main(), hours=0.1)


@pytest.mark.long
def test_process_that_echoes_and_garbles_messages_is_ignored() -> None:
    cluster, random = Cluster(3), Random(1)

    async def echo(group: unisono.Group) -> None:
        async for event in group:
            if isinstance(event, unisono.Message) and event.sender != group.me:
                garbled = bytearray(event.data)
                garbled[random.randrange(len(garbled))] ^= 1 << random.randrange(8)
                await group.send_many([event.data, bytes(garbled), b"", random.randbytes(20)])

    async def main() -> None:
        async with AsyncExitStack() as stack:
            stranger = await stack.enter_async_context(cluster.connect(1))
            replicas = await open_everywhere(cluster, stack)
            async with stranger.group("unisono/default") as group:
                task = asyncio.create_task(echo(group))
                async with asyncio.timeout(2):
                    for number, replica in enumerate(replicas):
                        await replica.set(number, number)
                task.cancel()
            assert [await each.count() for each in replicas] == [3, 3, 3]

    cluster.run(main(), hours=0.1)


@pytest.mark.long
def test_member_with_a_hung_disk_stays_out_and_can_be_closed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster, write = Cluster(3), ThreadedStore.write

    async def hang(store: ThreadedStore, transaction: Transaction) -> None:
        if store.location == str(tmp_path / "3"):
            await asyncio.Event().wait()
        await write(store, transaction)

    async def main() -> None:
        nodes = [cluster.member(node, data_dir=tmp_path / str(node)) for node in cluster.nodes]
        async with nodes[0], nodes[1]:
            async with asyncio.timeout(60), nodes[2]:
                one, *_ = await open_carts(nodes)
                monkeypatch.setattr(ThreadedStore, "write", hang)
                async with cluster.member(1) as newcomer:
                    await newcomer.ready()
                await asyncio.sleep(4)
                core = nodes[0]._route.member.driver.core
                view = core.state.view
                await asyncio.sleep(10)
                await one.set("a", 1)
                assert core.state.view == view
                assert not nodes[2]._route.member.is_synced
            await one.set("a", 2)

    cluster.run(main(), hours=0.1)
    assert f"Slow disk: still writing {tmp_path / '3'}" in caplog.text
