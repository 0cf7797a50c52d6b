"""Tests for reconfiguring nodes, links, priorities and timeouts at run time."""

from dataclasses import replace

import pytest

from tests.engine.net.links.paths import LinksToPeer, plan
from tests.engine.net.ust.network import Network
from unisono._base.ids import MS, NodeId
from unisono.engine.net.links.events import Reconfigure
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.net.ust.wire import PacketType


def plan_for(network: Network, number: int, others: set[int], mode: str = "passive") -> Reconfigure:
    nodes = [NodeId(other) for other in sorted(others - {number})]
    return Reconfigure(LinkConfig(dict.fromkeys(nodes, network.links), mode))


def reconfigure(network: Network, members: set[int], others: set[int]) -> None:
    for number in members:
        network.submit(number, plan_for(network, number, others))


def test_priority_change_switches_link_without_outage() -> None:
    world = LinksToPeer([plan(0), plan(1)]).adopt()
    world.run(1)
    assert world.links.chosen() == (0,)
    changes = len(world.changes)
    world.links.reconfigure([plan(0), plan(1, priority=9)], "passive")
    assert world.links.chosen() == (1,)
    world.links.reconfigure([plan(0), plan(1, priority=9)], "active")
    assert world.links.chosen() == (1, 0)
    world.run(1)
    assert len(world.changes) == changes


def test_new_ping_timeouts_take_effect() -> None:
    world = LinksToPeer([plan(0), plan(1)]).adopt()
    world.run(2.05)
    quick = [replace(plan(n), ping_interval_ns=20 * MS, ping_timeout_ns=80 * MS) for n in (0, 1)]
    world.links.reconfigure(quick, "passive")
    world.run(1)
    world.paths[0].there = False
    world.run(0.15)
    assert not world.links.is_up(0)
    assert world.links.is_up(1)


def test_added_node_connects_without_disturbing_others() -> None:
    network = Network(3, links=2)
    reconfigure(network, {1, 2}, {1, 2})
    network.kill(3)
    network.run(500)
    network.start(3)
    network.run(500)
    network.send(1, b"to two alone")
    network.run(5)
    assert network.frames[3] == []
    events = {number: len(network.events[number]) for number in (1, 2)}
    reconfigure(network, {1, 2}, {1, 2, 3})
    network.run_until(network.is_formed)
    network.send(1, b"to both")
    network.run(5)
    assert network.frames[3] == [(1, b"to both")]
    assert network.frames[2] == [(1, b"to two alone"), (1, b"to both")]
    between = [event for event in network.events[1][events[1] :] if getattr(event, "node", 3) == 2]
    assert between == []


def test_removed_node_gets_bye_and_is_ignored() -> None:
    network = Network(3)
    network.form()
    reconfigure(network, {1, 2}, {1, 2})
    network.run(5)
    status = network.machines[3].status(network.now)
    peers = {peer["node"]: peer["gone"] for peer in status["peers"]}  # type: ignore[index, attr-defined]  # status holds only JSON values
    assert peers == {1: True, 2: True}
    before = len(network.frames[1])
    network.send(3, b"anybody?")
    network.run(2_000)
    assert len(network.frames[1]) == before
    assert all(node != 3 for node, _ in network.contexts[1].sessions.values())
    network.send(1, b"we two")
    network.run(5)
    assert network.frames[2] == [(1, b"we two")]


def test_added_link_is_used() -> None:
    network = Network(2, links=2)
    only = LinkConfig({NodeId(2): network.links[:1]})
    network.submit(1, Reconfigure(only))
    network.submit(2, Reconfigure(LinkConfig({NodeId(1): network.links[:1]})))
    network.run(3_000)
    network.send(1, b"over one")
    network.run(5)
    assert network.frames[2] == [(1, b"over one")]
    reconfigure(network, {1, 2}, {1, 2})
    network.run(3_000)
    network.send(1, b"over two")
    network.run(5)
    assert network.frames[2] == [(1, b"over one"), (1, b"over two")]
    assert {link for source, _, link, _ in network.recorded[-50:] if source == 1} == {0, 1}


def test_added_node_inherits_interface_limits() -> None:
    network = Network(3, limit=1_300)
    reconfigure(network, {1, 2}, {1, 2})
    reconfigure(network, {1, 2}, {1, 2, 3})
    network.run_until(network.is_formed)
    start = len(network.recorded)
    network.send(1, bytes(10_000))
    network.run(5)
    sizes = [
        len(packet)
        for source, node, _, packet in network.recorded[start:]
        if (source, node) == (1, 3) and packet[1] & 0x0F == PacketType.GROUP
    ]
    assert sizes
    assert max(sizes) <= 1_300
    assert network.frames[3][-1] == (1, bytes(10_000))


def test_link_changes_keep_session() -> None:
    network = Network(2, links=2)
    network.form()
    network.run(1_000)
    events = {number: len(network.events[number]) for number in (1, 2)}
    for count in (1, 2):
        for number in (1, 2):
            network.submit(number, plan_with(network, number, count))
            network.send(number, b"in the middle")
        network.run(1_000)
        start = len(network.recorded)
        network.send(1, b"over %d" % count)
        network.run(500)
        assert network.frames[2][-1] == (1, b"over %d" % count)
        assert {link for _, _, link, _ in network.recorded[start:]} == set(range(count))
    for number in (1, 2):
        assert len(network.frames[number]) >= 2
        assert network.events[number][events[number] :] == []


def plan_with(network: Network, number: int, links: int) -> Reconfigure:
    return Reconfigure(LinkConfig({NodeId(3 - number): network.links[:links]}))


@pytest.mark.parametrize(("number", "other"), [(1, 2), (2, 1)])
def test_first_frame_arrives_after_a_removal_that_the_peer_missed(number: int, other: int) -> None:
    network = Network(2)
    network.form()
    network.lose = lambda *_: True
    network.submit(number, plan_for(network, number, set()))
    network.submit(number, plan_for(network, number, {other}))
    network.run(5_000)
    network.lose = lambda *_: False
    network.run(3_000)
    network.exchange()
