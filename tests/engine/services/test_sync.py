"""Tests of synchronisation: phases, peers with other services, and aborts at every step."""

from collections.abc import Iterable

import pytest

from tests.engine.services.bus import Bus, Node, cluster, settings, stub_manager
from tests.support.cases import in_one_test, one_in
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.log_events import LogEvent
from unisono.engine.config.settings import QuorumSettings
from unisono.engine.ring_interface import Multicast
from unisono.engine.services import ServiceManager
from unisono.engine.wire.service import header
from unisono.engine.wire.service.cpg import DOWNLIST, JOINLIST
from unisono.engine.wire.service.header import GROUP_SYNC
from unisono.engine.wire.service.sync import Barrier, ServiceBuild, decode_sync, encode_barrier
from unisono.engine.wire.service.votequorum import NODEINFO, decode_nodeinfo


def kinds(bus: Bus, origin: int) -> list[str]:
    """Return a short label for each message that `origin` has sent."""
    own_messages = []
    for _, sender, message in bus.sent:
        if sender != origin:
            continue
        view = memoryview(bytes(message.payload))
        if message.group == header.GROUP_EXTENSION:
            own_messages.append("hello")
        elif message.group == GROUP_SYNC:
            match decode_sync(view):
                case Barrier():
                    own_messages.append("barrier")
                case ServiceBuild() as build:
                    own_messages.append(f"services {build.services}")
        else:
            own_messages.append(
                f"{header.message_id(view) >> 16}.{header.message_id(view) & 0xFFFF}"
            )
    return own_messages


@pytest.mark.parametrize("nodes", [1, 2, 3, 4])
def test_nodes_starting_together_finish_sync(nodes: int) -> None:
    bus = cluster(nodes)
    for node in bus.nodes.values():
        assert node.engine.accepting
        assert [(one.all_unisono, one.ring) for one in node.finished] == [(True, node.ring)]
        assert node.engine.status()["members"] == list(range(1, nodes + 1))


def test_sync_messages_are_in_corosync_order() -> None:
    bus = cluster(1)
    assert kinds(bus, 1) == [
        "5.0",  # the node's votes must precede the quorum device's
        "services [0, 2, 3, 5]",
        "hello",
        "0.0",
        "barrier",
        "2.5",
        "barrier",
        "barrier",
        "5.0",
        "5.0",
        "barrier",
    ]
    infos = [
        decode_nodeinfo(memoryview(bytes(message.payload))).node_id
        for _, _, message in bus.sent
        if message.group == header.GROUP_SERVICES
        and header.message_id(memoryview(bytes(message.payload))) == NODEINFO
    ]
    assert infos == [1, 1, 0]


def test_requests_wait_until_sync_ends() -> None:
    bus = Bus([Node(1, ServiceManager(settings(1)))])
    node = bus.nodes[NodeId(1)]
    seen = [node.engine.accepting]
    bus.form([1])
    while bus.step():
        assert node.engine.accepting == node.engine.agreed == (not node.is_syncing)
    seen.append(node.engine.accepting)
    bus.form([1])
    seen.append(node.engine.accepting)
    assert seen == [False, True, False]


def test_member_without_votequorum_syncs_but_has_no_vote() -> None:
    without = QuorumSettings(votequorum=False)
    bus = Bus(
        [
            Node(1, ServiceManager(settings(1, 3))),
            Node(2, ServiceManager(settings(2, 3))),
            Node(3, ServiceManager(settings(3, 3, quorum=without))),
        ]
    )
    bus.form([1, 2, 3])
    bus.settle()
    assert all(node.engine.accepting for node in bus.nodes.values())
    votes = bus.nodes[NodeId(1)].engine.status()["votes"]
    assert votes == {"expected": 3, "total": 2, "quorum": 2}
    assert "services [0, 2, 3]" in kinds(bus, 3)
    # It sends one barrier per service in the union, including the one that it lacks.
    assert kinds(bus, 3).count("barrier") == 4


@in_one_test("services", [[], [0, 2, 3, 5, 40], [7], [0, 1_000_000], [3], [-5]])
def test_sync_completes_with_unknown_peer_services(
    services: Iterable[int],
) -> None:
    bus = Bus(
        [
            Node(1, ServiceManager(settings(1))),
            Node(2, stub_manager(2, services), is_corosync=True),
            Node(3, ServiceManager(settings(3))),
        ]
    )
    bus.form([1, 2, 3])
    bus.settle()
    for one in (1, 3):
        node = bus.nodes[NodeId(one)]
        assert node.engine.accepting
        assert [finished.all_unisono for finished in node.finished] == [False]


@pytest.mark.parametrize("corosync_ids", [[1], [2], [1, 3]])
def test_ring_with_corosync_member_is_not_all_unisono(corosync_ids: list[int]) -> None:
    bus = cluster(3, corosync_ids=corosync_ids)
    assert {one.all_unisono for node in bus.nodes.values() for one in node.finished} == {False}


def test_barrier_from_other_ring_is_ignored() -> None:
    bus = Bus([Node(1, ServiceManager(settings(1))), Node(2, ServiceManager(settings(2)))])
    bus.form([1, 2])
    one, two = bus.nodes[NodeId(1)], bus.nodes[NodeId(2)]
    while one.engine._sync.phase_service != 0:
        assert bus.step()
    barriers = [RingId(NodeId(1), RingSeq(99)), RingId(NodeId(2), RingSeq(4))]
    for node in (one, two):
        node.urgent.clear()
        node.urgent.extend(Multicast(GROUP_SYNC, encode_barrier(ring)) for ring in barriers)
    bus.settle()
    assert one.engine._sync.phase_service == 0
    for node in (one, two):
        ring = node.ring
        assert ring is not None
        node.urgent.append(Multicast(GROUP_SYNC, encode_barrier(ring)))
    bus.settle()
    assert one.engine.accepting


def test_silent_member_blocks_sync_until_it_leaves() -> None:
    bus = Bus([Node(one, ServiceManager(settings(one))) for one in (1, 2, 3)])
    bus.form([1, 2, 3])
    bus.nodes[NodeId(3)].urgent.clear()
    bus.settle()
    assert not bus.nodes[NodeId(1)].engine.accepting
    bus.form([1, 2])
    bus.settle()
    assert bus.nodes[NodeId(1)].engine.accepting


def abort_at(position: int, tail: int) -> tuple[Bus, bool]:
    """Lose node 3, abort the following sync after `position` messages and restart the node."""
    bus = cluster(3)
    clients = {one: bus.libcpg(one) for one in (1, 2, 3)}
    for client in clients.values():
        assert client.join(b"g") == 1
    bus.settle()
    bus.form([1, 2])
    done = bus.steps(position)
    # The dead node's client must not reappear, whatever the aborted sync had sent.
    bus.crash(3, ServiceManager(settings(3, 3)))
    bus.form([1, 2, 3], tail=tail)
    bus.settle()
    return bus, done < position


@pytest.mark.parametrize("tail", one_in(3, [1, 0, 50]))
def test_abort_at_any_message_leaves_no_ghost(tail: int) -> None:
    for position in range(200):
        bus, was_complete = abort_at(position, tail)
        engines = [node.engine for node in bus.nodes.values()]
        assert all(engine.accepting for engine in engines)
        groups = [engine.status()["groups"] for engine in engines]
        assert groups == [{"g": [{"node": 1, "pid": 1001}, {"node": 2, "pid": 1002}]}] * 3
        for one in (1, 2):
            (client,) = bus.nodes[NodeId(one)].clients.values()
            assert client.members == ((1, 1001), (2, 1002))
            lost = [left for view in client.views for left in view.left]
            assert lost == [(3, 1003, 3)]
        if was_complete:
            assert position > 10
            return
    raise AssertionError("the synchronisation never completed")


def test_stale_joinlist_is_ignored() -> None:
    bus = cluster(2)
    client = bus.libcpg(2)
    client.join(b"g")
    bus.settle()
    bus.form([1, 2])
    two = bus.nodes[NodeId(2)]
    # Run until node 2 has queued its join list, but not sent it.
    while not any(
        header.message_id(memoryview(bytes(one.payload))) == JOINLIST
        for one in two.urgent
        if one.group == header.GROUP_SERVICES
    ):
        assert bus.step()
    # Its client dies, and the outdated list is sent on the next ring.
    bus.form([1, 2])
    client.die()
    bus.settle()
    assert [node.engine.status()["groups"] for node in bus.nodes.values()] == [{}, {}]
    assert bus.nodes[NodeId(1)].logged(LogEvent.JOINLIST_STALE)


@pytest.mark.parametrize("origin", one_in(2, [2, 1]))
def test_client_dying_during_sync_stays_gone(origin: int) -> None:
    """A leave can be queued before the join list is built and delivered before the list."""
    for position in range(80):
        bus = cluster(2)
        client = bus.libcpg(origin)
        client.join(b"g")
        bus.settle()
        bus.form([1, 2])
        done = bus.steps(position)
        client.die()
        bus.settle()
        assert [node.engine.status()["groups"] for node in bus.nodes.values()] == [{}, {}]
        if done < position:
            return
    raise AssertionError("the synchronisation never completed")


def test_node_down_is_reported_despite_aborted_sync() -> None:
    """Node 3 restarts so quickly that the others see its exit and return as one change."""
    bus = cluster(3)
    survivor, victim = bus.libcpg(1), bus.libcpg(3, pid=42)
    survivor.join(b"g")
    victim.join(b"g")
    bus.settle()
    bus.crash(3, ServiceManager(settings(3, 3)))
    bus.form([1, 2, 3])
    bus.steps(4)
    bus.form([1, 2, 3])
    bus.settle()
    restarted_client = bus.libcpg(3, pid=42)
    restarted_client.join(b"g")
    bus.settle()
    notifications = [(view.left, view.joined) for view in survivor.views[-2:]]
    assert notifications == [(((3, 42, 3),), ()), ((), ((3, 42, 1),))]
    downlists = [
        message
        for _, sender, message in bus.sent
        if sender == 1
        and message.group == header.GROUP_SERVICES
        and header.message_id(memoryview(bytes(message.payload))) == DOWNLIST
    ]
    assert len(downlists) >= 2


def test_aborted_sync_is_counted_and_logged() -> None:
    bus = cluster(2)
    bus.form([1, 2])
    bus.steps(3)
    bus.form([1, 2])
    bus.settle()
    node = bus.nodes[NodeId(1)]
    assert len(node.logged(LogEvent.SYNC_ABORTED)) == 1
    assert node.engine.status()["sync"] == {"state": "finished", "service": None, "aborted": 1}
