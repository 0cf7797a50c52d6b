"""Tests of groups over both libqb transports, against an in-process CPG server."""

import asyncio
import gc
import os
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import unisono
import unisono.blocking
from tests.engine.ipc.local_cpg import LocalCpg, make_servers
from unisono import Message, Ring, View
from unisono._base.errors import ClusterError, CommitUnknown, ConnectionLost, CsError
from unisono._base.ids import ClientId, NodeId, Pid, RingId, RingSeq
from unisono._base.limits import MESSAGE_BYTES_MAX
from unisono.engine.ipc_interface import Service
from unisono.engine.values import GroupMember, Reason
from unisono.engine.wire.ipc import cpg


@pytest.fixture(params=["shm", "socket"])
async def server(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[LocalCpg]:
    handler = LocalCpg(frozenset([0]), pause_every=20)
    make_servers(handler, request.param, tmp_path, (Service.CPG, Service.CFG, Service.QUORUM))
    yield handler
    for server in handler.servers.values():
        server.close()


pytestmark = pytest.mark.root  # the server's ring files belong to root in these tests


async def messages(group: unisono.Group, count: int) -> list[bytes]:
    received: list[bytes] = []
    while len(received) < count:
        event = await group.next(timeout=60)
        if isinstance(event, Message):
            received.append(event.data)
    return received


async def test_group_works_over_libqb(server: LocalCpg, tmp_path: Path) -> None:
    async with unisono.connect(tmp_path) as node:
        assert (node.admin.protocol, node.admin.node_id) == ("qb", 7)
        async with node.group("g", rings=True) as group:
            assert await group.next(timeout=60) == View(
                (group.me,), {group.me: Reason.JOIN}, {}, None
            )
            assert isinstance(await group.next(timeout=60), Ring)
            assert await node.admin.group_members("g") == (group.me,)
            await group.send(b"hello")
            await group.send(b"safe", safe=True)
            assert await messages(group, 2) == [b"hello", b"safe"]
        assert await node.admin.group_members("g") == ()
        with pytest.raises(ClusterError) as caught:
            await node.admin.status()
        assert caught.value.code is CsError.NOT_SUPPORTED


async def test_commit_is_unknown_across_ring_change(
    server: LocalCpg, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with unisono.connect(tmp_path) as node, node.group("g") as group:
        await asyncio.gather(*(group.commit(b"%d" % number) for number in range(30)))
        assert {*await messages(group, 30)} == {b"%d" % number for number in range(30)}
        multicast = server.multicast

        def break_ring(client: ClientId, payload: memoryview) -> None:
            multicast(client, payload)
            if payload == b"write":
                ring = cpg.encode_totem_confchg(RingId(NodeId(7), RingSeq(8)), [NodeId(7)])
                for each in server.group_of:
                    server.notify(each, [ring])

        monkeypatch.setattr(server, "multicast", break_ring)
        with pytest.raises(CommitUnknown, match="the ring changed"):
            await group.commit(b"write")
        commit = asyncio.create_task(group.commit(b"uncounted"))
        assert await messages(group, 2) == [b"write", b"uncounted"]
        server.count_votes(RingId(NodeId(7), RingSeq(8)), quorate=False)
        with pytest.raises(CommitUnknown, match="without quorum"):
            await commit
        server.count_votes(RingId(NodeId(7), RingSeq(8)), quorate=True)
        await group.commit(b"again")
        assert await messages(group, 1) == [b"again"]


async def test_flow_control_preserves_order(server: LocalCpg, tmp_path: Path) -> None:
    sent = [b"%d" % number for number in range(1_000)]
    async with unisono.connect(tmp_path) as node, node.group("g") as group:
        for message in sent[:500]:
            await group.send(message)
        await group.send_many(sent[500:])
        assert await messages(group, 1_000) == sent


@pytest.mark.parametrize("size", [0, 100_000, 1_047_552, 1_047_553, MESSAGE_BYTES_MAX])
async def test_large_message_arrives_intact_and_in_order(
    server: LocalCpg, tmp_path: Path, size: int
) -> None:
    large = (bytes(range(251)) * 4200)[:size]
    async with unisono.connect(tmp_path, protocol="qb") as node, node.group("g") as group:
        await group.send(b"before")
        await group.send(large)
        await group.send(b"after")
        assert await messages(group, 3) == [b"before", large, b"after"]


async def test_slow_reader_loses_nothing(server: LocalCpg, tmp_path: Path) -> None:
    payload = bytes(50_000)
    async with unisono.connect(tmp_path) as node, node.group("g") as group:

        async def flood() -> None:
            for number in range(200):
                await group.send(b"%3d" % number + payload)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(flood())
            await asyncio.sleep(0.2)
            seen = await messages(group, 200)
    assert [int(message[:3]) for message in seen] == list(range(200))


async def test_daemon_restart_raises_connection_lost_or_delivers_gap(
    server: LocalCpg, tmp_path: Path
) -> None:
    async with (
        unisono.connect(tmp_path) as node,
        unisono.connect(tmp_path, reconnect=True) as reconnecting,
        node.group("g") as group,
        reconnecting.group("h") as survivor,
    ):
        assert isinstance(await survivor.next(timeout=60), View)
        kind = type(server.clients.connections[ClientId(1)]).__name__
        for each in server.servers.values():
            each.close()
        await group.next(timeout=60)
        with pytest.raises(ConnectionLost):
            await group.next(timeout=60)
        make_servers(server, "shm" if "Shm" in kind else "socket", tmp_path)
        assert isinstance(await survivor.next(timeout=60), unisono.Gap)
        assert isinstance(await survivor.next(timeout=60), View)
        await survivor.send(b"again")
        assert await messages(survivor, 1) == [b"again"]


async def test_node_failure_is_reported_as_nodedown(server: LocalCpg, tmp_path: Path) -> None:
    gone = cpg.Member(NodeId(9), Pid(5), cpg.Reason.NODEDOWN)
    async with unisono.connect(tmp_path) as node, node.group("g") as group:
        await group.next(timeout=60)
        server.change(b"g", [gone], [])
        event = await group.next(timeout=60)
        assert isinstance(event, View)
        assert event.left == {GroupMember(NodeId(9), Pid(5)): Reason.NODEDOWN}


async def test_blocking_group_works_over_libqb(server: LocalCpg, tmp_path: Path) -> None:
    def exchange_messages() -> list[bytes]:
        seen: list[bytes] = []
        with unisono.blocking.connect(tmp_path, protocol="qb") as node, node.group("g") as group:
            group.send_many([b"%d" % number for number in range(300)])
            group.send(bytes(MESSAGE_BYTES_MAX))
            group.send(b"end")
            assert node.admin.group_members("g") == (group.me,)
            for event in group:
                if isinstance(event, Message):
                    seen.append(event.data)
                    if event.data == b"end":
                        break
            with pytest.raises(TimeoutError):
                group.next(timeout=0.01)
        return seen

    with ThreadPoolExecutor(1) as threads:
        seen = await asyncio.wrap_future(threads.submit(exchange_messages))
    assert seen[:300] == [b"%d" % number for number in range(300)]
    assert seen[300:] == [bytes(MESSAGE_BYTES_MAX), b"end"]


async def test_leaked_blocking_client_warns_and_closes_descriptors(
    server: LocalCpg, tmp_path: Path
) -> None:
    def forget() -> None:
        leave_open()
        gc.collect()

    def leave_open() -> None:
        node = unisono.blocking.connect(tmp_path, protocol="qb")
        node._node.open()
        node.group("g").join()

    def descriptors() -> int:
        return len(os.listdir("/proc/self/fd"))

    def run() -> int:
        before = descriptors()
        with pytest.warns(ResourceWarning, match="unclosed connection"):
            forget()
        return before

    with ThreadPoolExecutor(1) as threads:
        before = await asyncio.wrap_future(threads.submit(run))
        async with asyncio.timeout(60):
            while descriptors() > before:  # the server has to close its end too
                await asyncio.sleep(0.01)
