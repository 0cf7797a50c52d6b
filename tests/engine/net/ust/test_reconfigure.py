"""Tests for reconfiguring nodes, links, priorities and timeouts at run time."""

from dataclasses import replace

from tests.engine.net.links.paths import World, plan
from tests.engine.net.ust.wires import Wires
from unisono._base.ids import MS, NodeId
from unisono._engine.net.links.events import Reconfigure
from unisono._engine.net.links.link_config import LinkConfig
from unisono._engine.net.ust.wire.header import PacketType


def plan_for(wires: Wires, number: int, others: set[int], mode: str = "passive") -> Reconfigure:
    nodes = [NodeId(other) for other in sorted(others - {number})]
    return Reconfigure(LinkConfig(dict.fromkeys(nodes, wires.links), mode))


def reconfigure(wires: Wires, members: set[int], others: set[int]) -> None:
    for number in members:
        wires.submit(number, plan_for(wires, number, others))


def test_priority_change_switches_link_without_outage() -> None:
    one = World([plan(0), plan(1)]).adopt()
    one.run(1)
    assert one.links.chosen() == (0,)
    changes = len(one.changes)
    one.links.reconfigure([plan(0), plan(1, priority=9)], "passive")
    assert one.links.chosen() == (1,)
    one.links.reconfigure([plan(0), plan(1, priority=9)], "active")
    assert one.links.chosen() == (1, 0)
    one.run(1)
    assert len(one.changes) == changes


def test_new_ping_timeouts_take_effect() -> None:
    one = World([plan(0), plan(1)]).adopt()
    one.run(2.05)
    quick = [replace(plan(n), ping_interval_ns=20 * MS, ping_timeout_ns=80 * MS) for n in (0, 1)]
    one.links.reconfigure(quick, "passive")
    one.run(1)
    one.paths[0].there = False
    one.run(0.15)
    assert not one.links.is_up(0)
    assert one.links.is_up(1)


def test_added_node_connects_without_disturbing_others() -> None:
    wires = Wires(3, links=2)
    reconfigure(wires, {1, 2}, {1, 2})
    wires.kill(3)
    wires.run(500)
    wires.start(3)
    wires.run(500)
    wires.send(1, b"to two alone")
    wires.run(5)
    assert wires.frames[3] == []
    events = {number: len(wires.events[number]) for number in (1, 2)}
    reconfigure(wires, {1, 2}, {1, 2, 3})
    wires.run_until(wires.is_formed)
    wires.send(1, b"to both")
    wires.run(5)
    assert wires.frames[3] == [(1, b"to both")]
    assert wires.frames[2] == [(1, b"to two alone"), (1, b"to both")]
    between = [event for event in wires.events[1][events[1] :] if getattr(event, "node", 3) == 2]
    assert between == []


def test_removed_node_gets_bye_and_is_ignored() -> None:
    wires = Wires(3)
    wires.form()
    reconfigure(wires, {1, 2}, {1, 2})
    wires.run(5)
    status = wires.machines[3].status(wires.now)
    peers = {peer["node"]: peer["gone"] for peer in status["peers"]}  # type: ignore[index, attr-defined]  # status holds only JSON values
    assert peers == {1: True, 2: True}
    before = len(wires.frames[1])
    wires.send(3, b"anybody?")
    wires.run(2_000)
    assert len(wires.frames[1]) == before
    assert all(node != 3 for node, _ in wires.contexts[1].sessions.values())
    wires.send(1, b"we two")
    wires.run(5)
    assert wires.frames[2] == [(1, b"we two")]


def test_added_link_is_used() -> None:
    wires = Wires(2, links=2)
    only = LinkConfig({NodeId(2): wires.links[:1]})
    wires.submit(1, Reconfigure(only))
    wires.submit(2, Reconfigure(LinkConfig({NodeId(1): wires.links[:1]})))
    wires.run(3_000)
    wires.send(1, b"over one")
    wires.run(5)
    assert wires.frames[2] == [(1, b"over one")]
    reconfigure(wires, {1, 2}, {1, 2})
    wires.run(3_000)
    wires.send(1, b"over two")
    wires.run(5)
    assert wires.frames[2] == [(1, b"over one"), (1, b"over two")]
    assert {link for source, _, link, _ in wires.recorded[-50:] if source == 1} == {0, 1}


def test_added_node_inherits_interface_limits() -> None:
    wires = Wires(3, limit=1_300)
    reconfigure(wires, {1, 2}, {1, 2})
    reconfigure(wires, {1, 2}, {1, 2, 3})
    wires.run_until(wires.is_formed)
    start = len(wires.recorded)
    wires.send(1, bytes(10_000))
    wires.run(5)
    sizes = [
        len(packet)
        for source, node, _, packet in wires.recorded[start:]
        if (source, node) == (1, 3) and packet[1] & 0x0F == PacketType.GROUP
    ]
    assert sizes
    assert max(sizes) <= 1_300
    assert wires.frames[3][-1] == (1, bytes(10_000))


def test_link_changes_keep_session() -> None:
    wires = Wires(2, links=2)
    wires.form()
    wires.run(1_000)
    events = {number: len(wires.events[number]) for number in (1, 2)}
    for count in (1, 2):
        for number in (1, 2):
            wires.submit(number, plan_with(wires, number, count))
            wires.send(number, b"in the middle")
        wires.run(1_000)
        start = len(wires.recorded)
        wires.send(1, b"over %d" % count)
        wires.run(500)
        assert wires.frames[2][-1] == (1, b"over %d" % count)
        assert {link for _, _, link, _ in wires.recorded[start:]} == set(range(count))
    for number in (1, 2):
        assert len(wires.frames[number]) >= 2
        assert wires.events[number][events[number] :] == []


def plan_with(wires: Wires, number: int, links: int) -> Reconfigure:
    return Reconfigure(LinkConfig({NodeId(3 - number): wires.links[:links]}))
