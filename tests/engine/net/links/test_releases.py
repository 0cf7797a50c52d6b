"""Nodes of different releases, on both transports."""

from typing import Any

import pytest

from tests.engine.net.knet.network import Network as KnetNetwork
from tests.engine.net.links.network import LinkedNetwork
from tests.engine.net.ust.network import Network as SecureNetwork
from unisono._base.ids import NodeId
from unisono._base.levels import Levels
from unisono._base.log_events import LogEvent
from unisono._base.version import VERSION
from unisono.engine.net.links.events import ControlReceived, SendControl, Topic
from unisono.engine.wire.announcement import RING_LEVELS, Announcement

NEXT = Announcement(Levels(RING_LEVELS.high, RING_LEVELS.high + 1), "8.0.0")
DISTANT = Announcement(Levels(RING_LEVELS.high + 1, RING_LEVELS.high + 2), "9.0.0")


@pytest.fixture(params=[SecureNetwork, KnetNetwork], ids=["ust", "knet"])
def network(request: pytest.FixtureRequest) -> LinkedNetwork[Any]:
    network: LinkedNetwork[Any] = request.param(3)
    network.form()
    return network


def test_next_release_is_admitted(network: LinkedNetwork[Any]) -> None:
    network.announcements[3] = NEXT
    network.start(3)
    network.form()
    network.exchange()


@pytest.mark.parametrize("refused", [1, 3])
def test_distant_release_is_refused_until_it_is_rolled_back(
    network: LinkedNetwork[Any], refused: int
) -> None:
    """Both sides name both releases, whichever of them has precedence in a handshake."""
    other = 4 - refused
    network.announcements[refused] = DISTANT
    network.start(refused)
    network.run(3_000)
    for number in network.machines:
        network.send(number, b"frame")
    network.submit(refused, SendControl(NodeId(2), Topic.DIAGNOSIS, b"control"))
    network.run(10)
    assert network.frames == {refused: [], 2: [(other, b"frame")], other: [(2, b"frame")]}
    assert not any(isinstance(event, ControlReceived) for event in network.events[2])
    for number, peers in ((2, [refused]), (refused, sorted((2, other)))):
        lines = network.logged(number, LogEvent.NODE_INCOMPATIBLE)
        assert sorted(line.a for line in lines) == peers
        assert all("release 9.0.0" in line.text for line in lines)
        assert all(f"release {VERSION}" in line.text for line in lines)

    del network.announcements[refused]
    network.start(refused)
    network.run_until(network.is_formed, limit_ms=30_000)


@pytest.mark.parametrize("version", [1, 3])
def test_unknown_header_version_is_not_taken_for_another_transport(version: int) -> None:
    network = SecureNetwork(2)
    hello = bytes.fromhex(f"55{version}1 0000 01020304 00000002").ljust(148, b"\0")
    network.inject(1, [hello], 2)
    [line] = network.logged(1, LogEvent.INVALID_DIGEST)
    assert "the releases are incompatible" in line.text


def test_forged_announcement_is_not_reported_as_a_release() -> None:
    network = SecureNetwork(2)
    network.form()
    hello = next(packet for source, _, _, packet in network.recorded if source == 2)
    network.run(1_100)
    network.inject(1, [hello[:-64] + bytes(DISTANT.levels) + hello[-62:]], 2)
    assert network.logged(1, LogEvent.INVALID_DIGEST)
    assert not network.logged(1, LogEvent.NODE_INCOMPATIBLE)
