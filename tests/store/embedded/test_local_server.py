"""Tests of the direct calls between an embedded member and the clients on its event loop."""

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import unisono
from tests.store.embedded.cluster import SECONDS_MAX, members, until, wait_for_view
from unisono._base.errors import ConnectionLost
from unisono._base.ids import SECOND
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono.engine.client.core import CLIENT_INBOX_BYTES_MAX
from unisono.engine.client.stream import StreamCore
from unisono.engine.limits import CLIENT_OUTPUT_BYTES_SLOW
from unisono.engine.ring_interface import Leave
from unisono.engine.services.readers import Bounds
from unisono.engine.wire import stream_protocol

PAYLOAD = bytes(100_000)


def ring_member(cluster: Any) -> Any:
    return cluster._node._running._member


def unsent_bytes(group: Any) -> int:
    return int(group._connection.core.unsent_bytes)


async def receive(group: unisono.Group, count: int) -> list[bytes]:
    payloads: list[bytes] = []
    while len(payloads) < count:
        if isinstance(event := await group.next(SECONDS_MAX), unisono.Message):
            payloads.append(event.data)
    return payloads


@pytest.mark.long
async def test_members_exchange_no_frames_with_their_rings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    framing = Mock(side_effect=AssertionError("the stream protocol's framing was used"))
    monkeypatch.setattr(StreamCore, "__init__", framing)
    monkeypatch.setattr(stream_protocol, "frame_header", framing)
    async with members(tmp_path, has_store=True) as nodes, asyncio.timeout(SECONDS_MAX):
        counters = await asyncio.gather(*(node.open("count", unisono.Counter) for node in nodes))
        assert [await counter.add() for counter in counters] == [1, 2, 3]
    framing.assert_not_called()


async def test_paused_member_blocks_a_sender_at_the_limit() -> None:
    payloads = [b"%d" % n + PAYLOAD for n in range(3 * CLIENT_UNSENT_BYTES_MAX // len(PAYLOAD))]
    async with unisono.embedded("test") as node, node.group("g") as group:
        ring_member(node).pause()
        sender = asyncio.create_task(group.send_many(payloads))
        await asyncio.sleep(0)
        assert not sender.done()
        assert unsent_bytes(group) < CLIENT_UNSENT_BYTES_MAX + 2 * len(PAYLOAD)
        ring_member(node).resume()
        assert await receive(group, len(payloads)) == payloads
        await sender


async def test_unread_events_hold_the_group_until_they_are_read() -> None:
    count = (CLIENT_INBOX_BYTES_MAX + CLIENT_OUTPUT_BYTES_SLOW) // len(PAYLOAD) + 1
    async with unisono.embedded("test") as node, node.group("g") as group:
        ring_member(node)._driver._core.readers._bounds = Bounds(stall_timeout_ns=600 * SECOND)
        await group.send_many([PAYLOAD] * count)
        await until(node, lambda status: status["groups_held"] == ["g"])
        await receive(group, count)
        assert not any(each.output_bytes for each in ring_member(node).clients.connections.values())
        await until(node, lambda status: not status["groups_held"])


@pytest.mark.parametrize("is_held", [False, True])
async def test_queued_messages_are_sent_after_close(tmp_path: Path, is_held: bool) -> None:
    async with members(tmp_path, 2) as (a, b), b.group("g") as reader, a.group("g") as writer:
        await wait_for_view(reader, 2)
        member = ring_member(a)
        member.pause()
        if is_held:
            member.clients.hold(max(member.clients.connections), True)
        await writer.send(b"last")
        writer.close()
        member.resume()
        assert await receive(reader, 1) == [b"last"]
        assert (await wait_for_view(reader, 1)).left == {writer.me: unisono.Reason.PROCDOWN}


async def test_dropped_client_reads_its_events_before_the_error() -> None:
    async with unisono.embedded("test") as node, node.group("g") as group:
        await group.commit(b"last")
        clients = ring_member(node).clients
        clients.disconnect(max(clients.connections), "injected")
        assert await receive(group, 1) == [b"last"]
        with pytest.raises(ConnectionLost):
            await group.next()


async def test_request_of_a_dismissed_replica_does_not_crash_its_member(tmp_path: Path) -> None:
    async with members(tmp_path, 2) as nodes, asyncio.timeout(SECONDS_MAX):
        await asyncio.gather(*(node.open("count", unisono.Counter) for node in nodes))
        member = ring_member(nodes[0])
        member._driver.submit(Leave())
        for client in [*member.clients.connections.values()]:
            client.core.request_status()
            client.serve()
        assert not member.stopped.done()
        await member.stop()
