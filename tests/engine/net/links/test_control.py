"""Control messages between Unisono daemons, on both transports."""

from typing import Any

import pytest

from tests.engine.net.knet.network import CLEAR
from tests.engine.net.knet.network import Network as KnetNetwork
from tests.engine.net.links.network import LinkedNetwork
from tests.engine.net.ust.network import Network as SecureNetwork
from unisono._base.ids import NodeId
from unisono.engine.net.knet.wire import Ping, encode_clock, encode_packet
from unisono.engine.net.links.events import CONTROL_BYTES_MAX, ControlReceived, SendControl, Topic


@pytest.fixture(params=[SecureNetwork, KnetNetwork], ids=["ust", "knet"])
def network(request: pytest.FixtureRequest) -> LinkedNetwork[Any]:
    network: LinkedNetwork[Any] = request.param(2, links=2)
    network.form()
    network.run(500)
    return network


def send(network: LinkedNetwork[Any], payload: bytes) -> list[tuple[int, bytes]]:
    """Send a message from node 1 to node 2, and return its packets with their links."""
    network.recorded.clear()
    network.submit(1, SendControl(NodeId(2), Topic.DIAGNOSIS, payload))
    packets = [(link, packet) for _, _, link, packet in network.recorded]
    network.run(10)
    return packets


def received(network: LinkedNetwork[Any]) -> list[bytes]:
    return [event.payload for event in network.events[2] if isinstance(event, ControlReceived)]


@pytest.mark.parametrize("size", [0, CONTROL_BYTES_MAX])
def test_message_uses_every_link_and_arrives_once(network: LinkedNetwork[Any], size: int) -> None:
    packets = send(network, bytes(size))
    assert [link for link, _ in packets] == [0, 1]
    assert network.events[2][-1] == ControlReceived(NodeId(1), Topic.DIAGNOSIS, bytes(size))
    assert len(received(network)) == 1


def test_message_crosses_a_one_way_path(network: LinkedNetwork[Any]) -> None:
    network.lose = lambda source, *_: source == 2
    network.run(5_000)
    send(network, b"I cannot hear you")
    assert received(network) == [b"I cannot hear you"]


@pytest.mark.parametrize("restarted", [1, 2])
def test_replay_is_rejected_after_a_restart(network: LinkedNetwork[Any], restarted: int) -> None:
    link, packet = send(network, b"old")[0]
    network.start(restarted)
    network.run(3_000)
    network.events[2].clear()
    send(network, b"new")
    network.inject(2, [packet], 1, link)
    assert received(network) == [b"new"]


def test_nothing_is_sent_to_a_peer_that_restarted_as_corosync() -> None:
    network = KnetNetwork(2, crypto=CLEAR)
    network.form()
    assert send(network, b"to Unisono")
    network.inject(1, [encode_packet(Ping(NodeId(2), 0, encode_clock(5), 0))], 2)
    assert not send(network, b"to Corosync")
