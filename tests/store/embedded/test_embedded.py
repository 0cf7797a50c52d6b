"""Tests of embedded members on real sockets, through the public API."""

import asyncio
import errno
import logging
from pathlib import Path
from typing import cast
from unittest.mock import Mock

import pytest

import unisono
from tests.store.embedded.cluster import (
    PORT,
    SECONDS_MAX,
    members,
    unique_addresses,
    until,
    wait_for_view,
)
from tests.support import forked
from unisono import Dict
from unisono._base.errors import ConfigError, UsageError
from unisono._base.ids import NodeId
from unisono.engine.core import NodeCore
from unisono.engine.diagnosis import Observer
from unisono.engine.net.ust.events import PeersReceived
from unisono.engine.net.ust.wire import Peers
from unisono.engine.values import Reason
from unisono.store.embedded import peer_table, running_member
from unisono.store.embedded.node import EmbeddedNode
from unisono.store.embedded.peer_table import PeerTable
from unisono.store.embedded.running_member import _MemberHandle

PROGRAM = """
import asyncio, sys, unisono

async def main(listen, key_file, *peers):
    node = unisono.embedded("test", listen=listen, peers=peers, key_file=key_file)
    async with node, node.group("orders") as group:
        await group.send(b"here")
        async for _ in group:
            pass

asyncio.run(main(*sys.argv[1:]))
"""

FORKING = """
import asyncio, os, sys, unisono
from tests.support.forked import exit_in_child

def sockets():
    with os.scandir("/proc/self/fd") as entries:
        names = [os.readlink(entry.path) for entry in entries if os.path.lexists(entry.path)]
    return {name for name in names if name.startswith("socket:")}

async def main(listen):
    before = sockets()
    async with unisono.embedded("test", listen=listen) as node, node.group("orders") as group:
        assert sockets() > before
        child = os.fork()
        if not child:
            sys.exit(7 if sockets() <= before else 1)  # exits through the `with` blocks
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
        await group.commit(b"the parent goes on")

asyncio.run(exit_in_child(main(*sys.argv[1:])))
"""


@pytest.mark.long
async def test_all_members_see_the_same_message_order(tmp_path: Path) -> None:
    async with members(tmp_path) as nodes:
        groups = [node.group("orders") for node in nodes]
        for group in groups:
            await group.join()
        await asyncio.gather(
            *(group.send(b"%d/%d" % (n, i)) for i in range(20) for n, group in enumerate(groups))
        )
        seen: list[list[bytes]] = []
        for group in groups:
            await wait_for_view(group, 3)
            seen.append([])
            while len(seen[-1]) < 60:
                event = await group.next(SECONDS_MAX)
                assert isinstance(event, unisono.Message)
                seen[-1].append(event.data)
        assert seen[0] == seen[1] == seen[2]
        assert len({node.admin.node_id for node in nodes}) == 3


async def test_commit_requires_a_majority(
    tmp_path: Path,
) -> None:
    peers = unique_addresses(3)
    a, b = (
        unisono.embedded("test", listen=address, peers=peers, key_file=tmp_path / "key")
        for address in peers[:2]
    )
    async with a, a.group("orders") as group:
        with pytest.raises(unisono.CommitUnknown):
            await group.commit(b"alone")
        async with b:
            await until(a, lambda status: status["quorate"])
            await group.commit(b"two of three")


async def test_stopped_member_is_seen_leaving(tmp_path: Path) -> None:
    async with members(tmp_path) as nodes:
        first, last = nodes[0].group("orders"), nodes[2].group("orders")
        async with first:
            await last.join()
            gone = last.me
            await wait_for_view(first, 2)
            await nodes[2].close()
            assert (await wait_for_view(first, 1)).left == {gone: Reason.LEAVE}
            await until(nodes[0], lambda status: len(status["members"]) == 2)
        with pytest.raises(UsageError, match="not joined"):
            await last.send(b"too late")


@pytest.mark.long
@pytest.mark.usefixtures("fast_failover")
async def test_killed_member_is_seen_as_node_down(tmp_path: Path) -> None:
    peers = unique_addresses(2)
    node = unisono.embedded("test", listen=peers[0], peers=peers, key_file=tmp_path / "key")
    async with node, node.group("orders") as group:
        script = tmp_path / "member.py"
        script.write_text(PROGRAM)
        program = await asyncio.to_thread(forked.start, script, peers[1], tmp_path / "key", *peers)
        try:
            view = await wait_for_view(group, 2)
        finally:
            program.kill()
            await asyncio.to_thread(program.wait)
        (gone,) = (member for member in view.members if member != group.me)
        assert (await wait_for_view(group, 1)).left == {gone: Reason.NODEDOWN}


@pytest.mark.parametrize(
    ("name", "is_same_key", "reason"),
    [
        ("test", False, "has a different key: copy"),
        ("other", True, "has the same key but a different cluster name"),
    ],
)
async def test_peer_with_wrong_key_or_name_is_rejected_with_a_reason(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str, is_same_key: bool, reason: str
) -> None:
    peers = unique_addresses(2)
    here = unisono.embedded("test", listen=peers[0], peers=peers, key_file=tmp_path / "key")
    file = tmp_path / ("key" if is_same_key else "key2")
    there = unisono.embedded(name, listen=peers[1], peers=peers, key_file=file)
    async with here, there, asyncio.timeout(SECONDS_MAX):
        while f"test: Rejected: {peers[1]} {reason}" not in caplog.text:
            await asyncio.sleep(0.005)
        assert (await here.admin.status())["members"] == [here.admin.node_id]


async def test_port_in_use_raises_config_error(tmp_path: Path) -> None:
    (address,) = unique_addresses(1)
    async with unisono.embedded("test", listen=address):
        with pytest.raises(ConfigError, match=f"cannot bind to {address}"):
            await unisono.embedded("test", listen=address).__aenter__()


@pytest.mark.parametrize("seconds", [-1, 0.1, 400, float("nan")])
def test_failover_timeout_out_of_range_is_rejected(seconds: float) -> None:
    with pytest.raises(UsageError, match=r"must be 0, or between 0\.2 and 3 seconds"):
        unisono.embedded("test", listen="127.0.0.1:1", failover_timeout=seconds)


async def test_failover_timeout_is_reported() -> None:
    (address,) = unique_addresses(1)
    async with unisono.embedded("test", listen=address, failover_timeout=0.75) as node:
        assert (await node.admin.status())["failover_timeout_ms"] == 750


async def test_closed_node_can_be_reopened() -> None:
    (address,) = unique_addresses(1)
    node = unisono.embedded("test", listen=address)
    for _ in range(2):
        await node.__aenter__()
        assert (await node.admin.status())["members"] == [node.admin.node_id]
        await node.close()
        with pytest.raises(UsageError, match="not open"):
            _ = node.admin.node_id
    await node.close()


async def test_metrics_describe_the_embedded_member() -> None:
    async with unisono.embedded("test", listen=unique_addresses(1)[0]) as node:
        assert "\nunisono_quorate 1.0\n" in await node.admin.metrics()


async def test_objects_fail_instead_of_hanging_after_member_stops(tmp_path: Path) -> None:
    async with unisono.embedded("test", data_dir=tmp_path, reconnect=True) as node:
        carts = await node.open("carts", Dict)
        member = cast(EmbeddedNode, node._node)._ring_member
        assert member is not None
        await member.stop()
        with pytest.raises((unisono.ConnectionLost, unisono.CommitUnknown)):
            async with asyncio.timeout(SECONDS_MAX):
                await carts.set("ann", 1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("component", "method"),
    [(Observer, "expire"), (PeerTable, "expire"), (NodeCore, "submit")],
)
async def test_exception_in_background_work_stops_the_member(
    monkeypatch: pytest.MonkeyPatch, component: type, method: str
) -> None:
    """Unlike a daemon, a member cannot rely on the event loop's exception handler."""
    async with unisono.embedded("test", listen=unique_addresses(1)[0]) as node:
        member = cast(_MemberHandle, cast(EmbeddedNode, node._node)._ring_member)._member
        assert member is not None
        monkeypatch.setattr(component, method, Mock(side_effect=KeyError("injected")))
        asyncio.get_running_loop().call_soon(member.stop_waiting_for, NodeId(1))
        async with asyncio.timeout(SECONDS_MAX):
            assert "injected" in await asyncio.shield(member.stopped)


async def test_exception_in_a_deferred_peer_update_stops_the_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(running_member, "COMPLETE_REFRESH_SECONDS", 2 * SECONDS_MAX)
    monkeypatch.setattr(running_member, "INCOMPLETE_REFRESH_SECONDS", 2 * SECONDS_MAX)
    async with unisono.embedded("test", listen=unique_addresses(1)[0]) as node:
        handle = cast(_MemberHandle, cast(EmbeddedNode, node._node)._ring_member)
        assert handle._member is not None and handle._tracker is not None
        monkeypatch.setattr(PeerTable, "nodes", Mock(side_effect=KeyError("injected")))
        handle._tracker._on_peers(PeersReceived(NodeId(1), Peers(((bytes([127, 0, 0, 9]), 1),))))
        async with asyncio.timeout(SECONDS_MAX):
            assert "injected" in await asyncio.shield(handle._member.stopped)


async def test_peer_refresh_survives_running_out_of_descriptors(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with unisono.embedded("test", listen=unique_addresses(1)[0]) as node:
        resolve = Mock(side_effect=OSError(errno.EMFILE, "Too many open files"))
        monkeypatch.setattr(peer_table, "replace_loopback_addresses", resolve)
        await until(node, lambda _: resolve.call_count >= 2)


async def test_listen_address_must_be_one_of_the_peers(tmp_path: Path) -> None:
    first, second = unique_addresses(2)
    node = unisono.embedded("test", listen=second, peers=[first], key_file=tmp_path / "key")
    with pytest.raises(UsageError, match=f"address {second} is not one of the peers .{first}"):
        await node.__aenter__()


async def test_peer_names_are_resolved(tmp_path: Path) -> None:
    port = int(unique_addresses(1)[0].rpartition(":")[2]) + 1
    node = unisono.embedded("test", peers=[f"localhost:{port}"], key_file=tmp_path / "key")
    async with node:
        assert (await node.admin.status())["quorate"]


async def test_peer_is_found_after_its_name_moves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    here, there, elsewhere = (address.rpartition(":")[0] for address in unique_addresses(3))
    found = {"one.test": here, "two.test": there}
    monkeypatch.setattr(peer_table, "look_up", lambda name, _family: [found[name]])
    peers = [f"{name}:{PORT}" for name in found]
    one, two = (
        unisono.embedded("test", listen=peer, peers=peers, key_file=tmp_path / "key")
        for peer in peers
    )
    async with one:
        for found["two.test"] in (there, elsewhere):
            async with two:
                await until(one, lambda status: len(status["members"]) == 2)
            await until(one, lambda status: status["members"] == [one.admin.node_id])


@pytest.mark.long
async def test_dynamic_members_discover_each_other_through_one_seed(tmp_path: Path) -> None:
    seed, *others, late = unique_addresses(4)
    nodes = [
        unisono.embedded("test", listen=address, peers=[seed], size=3, key_file=tmp_path / "key")
        for address in (seed, *others, late)
    ]
    first, second, third, fourth = nodes
    async with second:
        async with first, third:
            for node in (first, second, third):
                await until(node, lambda status: len(status["members"]) == 3)
            status = await third.admin.status()
            assert len(status["nodes"]) == 3
            assert set(status["members"]) <= set(status["nodes"])
        assert not (await second.admin.status())["quorate"]
        async with first, fourth:
            await until(second, lambda status: len(status["members"]) == 3 and status["quorate"])


async def test_members_with_different_peer_lists_form_one_ring(tmp_path: Path) -> None:
    peers = unique_addresses(3)
    old, new = (
        unisono.embedded("test", listen=listed[-1], peers=listed, key_file=tmp_path / "key")
        for listed in (peers[:2], peers)
    )
    async with old, new:
        for node in (old, new):
            await until(node, lambda status: len(status["members"]) == 2)


def test_forked_child_closes_the_member_sockets(tmp_path: Path) -> None:
    """Inherited sockets would keep the port bound and hide the parent's exit from its peers."""
    script = tmp_path / "forking.py"
    script.write_text(FORKING)
    result = forked.run(script, *unique_addresses(1), timeout=SECONDS_MAX)
    assert result.returncode == 0, result.stderr


async def test_normal_start_and_stop_log_no_warnings(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "unisono")
    async with members(tmp_path) as nodes:
        named = (await nodes[0].admin.status())["daemon"]["nodelist"].values()
    assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == []
    assert f"test: Members: {', '.join(name for (name,) in named)}" in caplog.messages
    assert "test: Majority reached" in caplog.messages


async def test_diagnosis_includes_the_other_member(tmp_path: Path) -> None:
    peers = unique_addresses(2)
    here, there = (
        unisono.embedded("test", listen=address, peers=peers, key_file=tmp_path / "key")
        for address in peers
    )
    async with here, there, asyncio.timeout(SECONDS_MAX):
        assert "diagnosis" not in await here.admin.status()
        while len((status := await here.admin.status(diagnosis=True))["diagnosis"]["matrix"]) < 2:
            await asyncio.sleep(0.02)
        assert status["names"][str(there.admin.node_id)] == peers[1]
