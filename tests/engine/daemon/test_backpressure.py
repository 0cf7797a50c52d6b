"""Tests of back-pressure between the ring and local clients."""

import asyncio
import gc
import os
import socket

import pytest

from unisono._base.ids import MS
from unisono._base.log_events import LogEvent
from unisono._daemon.daemon import (
    COLLECT_OBJECTS_MIN,
    IDLE_DATAGRAMS_PER_CHECK,
    IdleGarbageCollector,
)
from unisono.engine.ipc.server import process_name
from unisono.engine.ring_interface import Delivered, Multicast
from unisono.engine.services.readers import Bounds
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import encode_batch

SECONDS_MAX = 30


async def test_multicasts_refused_by_a_full_ring_are_delivered_in_order(ring):
    ring.start(1)
    await ring.until_agreed(1)
    node, delivered = ring.nodes[1], []
    node._core._observed = frozenset([Delivered])

    def on_delivered(effect: Delivered) -> None:
        if effect.group == b"test":
            delivered.append(effect.payload[0])

    node._driver.register_handler(on_delivered, Delivered)
    for number in range(20):
        payload = bytes([number]) * (20 if number % 2 else 900_000)
        node._driver.submit(Multicast(b"test", payload))
    assert node._core.refused > 0
    await node.until(lambda: len(delivered) == 20)
    assert delivered == list(range(20))
    await node.until(lambda: not node.status_report()["clients_paused"])
    assert node._core.refused == 0


async def test_quorum_device_is_served_while_clients_are_paused(ring):
    ring.start(1)
    await ring.until_agreed(1)
    servers = ring.nodes[1]._ipc
    servers.pause()
    paused = {service.name for service, server in servers._servers.items() if server.paused}
    assert paused == {"CMAP", "CFG", "CPG", "QUORUM", "STREAM"}
    servers.answer()
    paused = {service.name for service, server in servers._servers.items() if server.paused}
    assert paused == {"CPG", "STREAM"}
    servers.resume()
    assert not any(server.paused for server in servers._servers.values())


@pytest.mark.long
async def test_large_backlog_of_tiny_multicasts_is_delivered(ring):
    """Such a backlog arises when a Corosync member joins and batches must be split up."""
    ring.start(1)
    await ring.until_agreed(1)
    node, count, delivered = ring.nodes[1], 66_000, []
    node._core._observed = frozenset([Delivered])
    node._driver.register_handler(
        lambda effect: delivered.append(1) if effect.group == b"test" else None, Delivered
    )
    for number in range(count):
        node._driver.submit(Multicast(b"test", bytes(0 if number > 4 else 900_000)))
    await node.until(lambda: len(delivered) == count)


async def test_stalled_client_is_reported_and_releases_its_group(ring):
    ring.start(1)
    await ring.until_agreed(1)
    node = ring.nodes[1]
    node._core.readers._bounds = Bounds(stall_timeout_ns=50 * MS)
    who = f"pid {os.getpid()}, process {process_name(os.getpid())}, group g"
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        client.setblocking(False)
        async with asyncio.timeout(SECONDS_MAX):
            await loop.sock_connect(client, str(ring.path(1) / "unisono.sock"))
            await loop.sock_sendall(
                client, stream_protocol.encode_hello() + stream_protocol.encode_join(b"g")
            )
            message = stream_protocol.encode_send(encode_batch([bytes(100_000)]))
            for _ in range(60):
                await loop.sock_sendall(client, message)
            await node.until(lambda: node.texts(LogEvent.CLIENT_ASLEEP) != [])
            assert node.texts(LogEvent.CLIENT_BACKLOG_STARTED) == [who]
            assert node.texts(LogEvent.CLIENT_ASLEEP) == [who]
            assert node._services.status()["groups_held"] == []
            (backlog,) = node.status_report()["unread"]
            assert (backlog["who"], backlog["reads"]) == (who, False)
            # The client still receives its backlog and everything sent in the meantime.
            await loop.sock_sendall(client, message)
            received = 0
            while received < 61 * 100_000:
                received += len(await loop.sock_recv(client, 1 << 20))
            await node.until(lambda: node.counters.counts[LogEvent.CLIENT_AWAKE] == 1)
            assert node.status_report()["unread"] == []


async def test_garbage_is_collected_only_when_idle():
    work = 0
    collector = IdleGarbageCollector(asyncio.get_running_loop(), lambda: work)
    collector.start()
    try:
        assert not gc.isenabled()
        kept = [[] for _ in range(COLLECT_OBJECTS_MIN + 1_000)]
        work = IDLE_DATAGRAMS_PER_CHECK + 1
        assert not collector.check()
        work += 10
        assert collector.check()
        assert not collector.check()  # no new allocations
        del kept
    finally:
        collector.stop()
    assert gc.isenabled()
