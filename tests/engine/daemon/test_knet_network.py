"""Transport knet in a daemon: what strangers can make it read, and what it makes of that."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import Mock

import pytest

from tests.engine.daemon.places import LOOP
from unisono._base.config.changes import compare
from unisono._base.config.diagnostics import ConfigErrors
from unisono._base.config.reload_interface import ConfigurationRead
from unisono._base.config.settings import (
    KNET,
    KnetSettings,
    LinkSettings,
    NodeSettings,
    Settings,
    TransportSettings,
)
from unisono._base.ids import NodeId
from unisono._engine.driver.knet_network import KnetNetwork
from unisono._engine.net.knet.wire.packets import Ping, encode_clock, encode_packet

ME, PEER = f"{LOOP}.9.1", f"{LOOP}.9.2"
PORT = 25605
SEALED = KnetSettings(
    cipher="aes256", hash="sha256", secret=bytes(range(128)), links=(LinkSettings(0, PORT),)
)
CLEAR = replace(SEALED, cipher="none", hash="none", secret=b"")


def over(knet: KnetSettings) -> Settings:
    nodes = (NodeSettings(NodeId(1), "one", (ME,)), NodeSettings(NodeId(2), "two", (PEER,)))
    return Settings(NodeId(1), nodes, TransportSettings(KNET, ME, knet=knet))


@contextmanager
def network_of(knet: KnetSettings, load: Mock | None = None) -> Iterator[KnetNetwork]:
    """Node 1's."""
    network = KnetNetwork(
        over(knet),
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
    """What was dropped, by reason, when a ping in clear has come from this port of the peer."""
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


async def test_packet_when_it_does_not_open_then_the_file_is_read_once() -> None:
    """The order to reload may have been lost on its way here."""
    load = Mock(side_effect=ConfigErrors(["it is being written"]))
    with (
        network_of(SEALED, load) as network,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as peer,
    ):
        peer.bind((PEER, PORT))
        for _ in range(3):
            peer.sendto(bytes(range(80)), (ME, PORT))
        async with asyncio.timeout(10):
            while network.transport.counters.received < 3 or network._reader._thread is not None:
                await asyncio.sleep(0)
    assert load.call_count == 1


async def test_file_when_it_says_clear_text_and_nobody_ordered_a_reload_then_none_is_read() -> None:
    """A packet that does not open makes the node read its file: anybody can send one."""
    with network_of(SEALED) as network:
        network._on_read(ConfigurationRead(0, compare(over(SEALED), over(CLEAR))))
        assert await dropped_after_ping(network, PORT) == {"unreadable": 1}
        assert network.transport.status()["crypto"] == "aes256/sha256"


async def test_node_when_a_peer_would_watch_its_daemon_then_there_is_nothing_to_connect_to() -> (
    None
):
    """libknet does not know our way to notice that a daemon has ended."""
    with network_of(SEALED), pytest.raises(ConnectionRefusedError):
        socket.create_connection((ME, PORT))


async def test_packet_when_from_another_port_of_a_node_then_it_is_not_that_nodes() -> None:
    """Every user of its host can send those."""
    with network_of(CLEAR) as network:
        assert await dropped_after_ping(network, PORT) == {}
        assert await dropped_after_ping(network, PORT + 1) == {"stranger": 1}
