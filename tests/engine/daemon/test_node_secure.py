"""Tests of whole nodes on the secure transport, with real sockets and key files."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.engine.daemon.conftest import LONG_TIMEOUTS, SECONDS_MAX, Ring
from tests.support.loopback import LOOP
from unisono._base.errors import ConfigError
from unisono._base.ids import SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.config.settings import (
    UST,
    Failover,
    LinkSettings,
    NodeSettings,
    SecureSettings,
    Settings,
    TransportSettings,
)
from unisono.engine.net.ust.channel import Channel

PORT = 26505
KEY = bytes(range(1, 251))


class SecureRing(Ring):
    """A `Ring` that uses `transport: ust` with two links and a key file per node."""

    def settings(self, node: int) -> Settings:
        nodes = tuple(
            NodeSettings(NodeId(number), f"n{number}", (f"{LOOP}.2.{number}", f"{LOOP}.3.{number}"))
            for number in range(1, self.size + 1)
        )
        self.path(node).mkdir(exist_ok=True)
        key_file = self.path(node) / "authkey"
        if not key_file.exists():
            key_file.write_bytes(KEY)
            key_file.chmod(0o400)
        secure = SecureSettings(
            key_file=str(key_file), links=(LinkSettings(0, PORT), LinkSettings(1, PORT + 1))
        )
        transport = TransportSettings(UST, f"{LOOP}.2.{node}", port=PORT, secure=secure)
        return replace(super().settings(node), nodes=nodes, transport=transport)

    def write_key(self, node: int, key: bytes) -> None:
        self.path(node).mkdir(mode=0o700, exist_ok=True)
        file = self.path(node) / "authkey"
        file.write_bytes(key)
        file.chmod(0o400)


@pytest.fixture
async def ring(tmp_path: Path) -> AsyncIterator[SecureRing]:
    ring = SecureRing(tmp_path, 3)
    yield ring
    ring.close()


def tokens_lost(ring: SecureRing, *numbers: int) -> int:
    return sum(ring.nodes[number].counters.counts[LogEvent.TOKEN_LOST] for number in numbers)


@pytest.mark.long
async def test_crashed_node_is_removed_without_token_loss(ring):
    ring.start(1, 2, 3, ring=LONG_TIMEOUTS, failover=Failover(SECOND))
    await ring.until_agreed(1, 2, 3)
    lost = tokens_lost(ring, 1, 3)
    ring.nodes[2].close()
    await ring.until_agreed(1, 3)
    assert tokens_lost(ring, 1, 3) == lost
    ring.start(2)
    await ring.until_agreed(1, 2, 3)


async def test_clean_stop_notifies_the_peers(ring, monkeypatch):
    """Watch for the event: a reordered packet can clear the peer's `gone` flag afterwards."""
    departures = []
    mark_gone = Channel._mark_gone

    def record_departure(channel, now):
        departures.append(channel.node)
        mark_gone(channel, now)

    monkeypatch.setattr(Channel, "_mark_gone", record_departure)
    ring.start(1, 2, 3, ring=LONG_TIMEOUTS)
    await ring.until_agreed(1, 2, 3)
    lost = tokens_lost(ring, 1)
    ring.nodes[3].stop("Node was shut down by a signal")
    assert await ring.nodes[3].stopped == 0
    await ring.until_agreed(1, 2)
    # The shutdown notice may arrive after the new ring has formed, so wait for it before closing
    # the sockets.
    await ring.until(lambda: departures == [3, 3])
    ring.nodes[3].close()
    for number in (1, 2):
        assert ring.nodes[number].counters.counts[LogEvent.PEER_GONE] == 0
    assert tokens_lost(ring, 1) == lost


async def test_status_lists_peers_and_links_but_no_keys(ring):
    ring.start(1, 2, 3)
    await ring.until_agreed(1, 2, 3)
    assert len({node.status_report()["ring"] for node in ring.nodes.values()}) == 1
    transport = ring.nodes[1].status_report()["transport"]
    assert transport["kind"] == "ust"
    assert [peer["node"] for peer in transport["peers"]] == [2, 3]
    assert [link["link"] for link in transport["peers"][0]["links"]] == [0, 1]
    text = json.dumps(ring.nodes[1].status_report())
    for secret in (KEY.hex(), KEY[:8].hex(), str(list(KEY[:8]))):
        assert secret not in text


async def test_nodes_with_different_keys_stay_apart_and_log_it(ring):
    ring.write_key(2, KEY[::-1])
    ring.start(1, 2)
    await ring.until_agreed(1)
    await ring.until_agreed(2)
    keys = {number: ring.nodes[number].status_report()["transport"]["key"] for number in (1, 2)}
    assert keys[1] != keys[2]
    for number, other in ((1, 2), (2, 1)):
        node = ring.nodes[number]
        await node.until(lambda node=node: node.texts(LogEvent.INVALID_DIGEST))
        line = node.texts(LogEvent.INVALID_DIGEST)[0]
        assert f"theirs={keys[other]} ours={keys[number]}" in line
        assert node.status_report()["transport"]["complaints"]
        assert node.status_report()["members"] == [number]


async def test_start_without_a_key_file_fails(ring):
    settings = ring.settings(1)
    (ring.path(1) / "authkey").unlink()
    secure = settings.transport.secure
    assert secure is not None
    node = ring.make(1, transport=replace(settings.transport, secure=secure))
    (ring.path(1) / "authkey").unlink()
    with pytest.raises(ConfigError, match="unisono auth keygen"):
        node.start()


async def test_transport_exception_stops_the_node(ring, monkeypatch):
    ring.start(1, 2)
    await ring.until_agreed(1, 2)
    node = ring.nodes[1]
    monkeypatch.setattr(node._network.transport, "_receive", None)  # the next frame raises
    async with asyncio.timeout(SECONDS_MAX):
        assert await node.stopped == 15
