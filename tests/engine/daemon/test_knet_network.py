"""Tests of how the knet network reacts to unauthenticated packets."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import Mock

import pytest

from tests.support.loopback import LOOP
from unisono._base.config.grammar import ConfigErrors
from unisono._base.ids import NodeId
from unisono.engine.config.changes import ConfigurationRead, compare
from unisono.engine.config.settings import (
    KNET,
    KnetSettings,
    LinkSettings,
    NodeSettings,
    Settings,
    TransportSettings,
)
from unisono.engine.driver.knet_network import KnetNetwork
from unisono.engine.net.knet.wire import Ping, encode_clock, encode_packet

ME, PEER = f"{LOOP}.9.1", f"{LOOP}.9.2"
PORT = 25605
ENCRYPTED = KnetSettings(
    cipher="aes256", hash="sha256", secret=bytes(range(128)), links=(LinkSettings(0, PORT),)
)
UNENCRYPTED = replace(ENCRYPTED, cipher="none", hash="none", secret=b"")


def make_settings(knet: KnetSettings) -> Settings:
    nodes = (NodeSettings(NodeId(1), "one", (ME,)), NodeSettings(NodeId(2), "two", (PEER,)))
    return Settings(NodeId(1), nodes, TransportSettings(KNET, ME, knet=knet))


@contextmanager
def open_network(knet: KnetSettings, load: Mock | None = None) -> Iterator[KnetNetwork]:
    """Open the network of node 1."""
    network = KnetNetwork(
        make_settings(knet),
        knet,
        Mock(),
        load=load or Mock(),
        on_log=Mock(),
        on_failure=Mock(),
        clock=lambda: 10**12,
        loop=asyncio.get_running_loop(),
    )
    try:
        yield network
    finally:
        network.close()
        network.transport.close()


async def dropped_after_ping(network: KnetNetwork, port: int) -> dict[str, int]:
    """Send an unencrypted ping from the peer's `port` and return the drop counts by reason."""
    before = network.transport.counters.received
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as peer:
        peer.bind((PEER, port))
        peer.sendto(encode_packet(Ping(NodeId(2), 0, encode_clock(1), 1)), (ME, PORT))
        async with asyncio.timeout(10):
            while network.transport.counters.received == before:
                await asyncio.sleep(0)
    dropped = network.transport.status()["dropped"]
    assert isinstance(dropped, dict)
    return {reason: count for reason, count in dropped.items() if count}


async def test_undecryptable_packets_trigger_one_reload() -> None:
    """The reload request may have been lost on its way to this node."""
    load = Mock(side_effect=ConfigErrors(["it is being written"]))
    with (
        open_network(ENCRYPTED, load) as network,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as peer,
    ):
        peer.bind((PEER, PORT))
        for _ in range(3):
            peer.sendto(bytes(range(80)), (ME, PORT))
        async with asyncio.timeout(10):
            while network.transport.counters.received < 3 or network._reloader._thread is not None:
                await asyncio.sleep(0)
    assert load.call_count == 1


async def test_unprompted_reload_never_disables_encryption() -> None:
    """Anyone can trigger such a reload by sending an undecryptable packet."""
    with open_network(ENCRYPTED) as network:
        network._on_read(
            ConfigurationRead(0, compare(make_settings(ENCRYPTED), make_settings(UNENCRYPTED)))
        )
        assert await dropped_after_ping(network, PORT) == {"unreadable": 1}
        assert network.transport.status()["crypto"] == "aes256/sha256"


async def test_knet_opens_no_failure_detector_port() -> None:
    """libknet does not implement our TCP failure detector."""
    with open_network(ENCRYPTED), pytest.raises(ConnectionRefusedError):
        socket.create_connection((ME, PORT))


async def test_packet_from_the_wrong_source_port_is_dropped() -> None:
    """Any user on the peer's host could send such a packet."""
    with open_network(UNENCRYPTED) as network:
        assert await dropped_after_ping(network, PORT) == {}
        assert await dropped_after_ping(network, PORT + 1) == {"stranger": 1}
