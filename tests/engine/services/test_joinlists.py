"""Tests of join lists interleaved with joins and leaves in one synchronisation phase."""

import pytest

from tests.engine.services.bus import cluster
from unisono._base.ids import NodeId, Pid
from unisono.engine.limits import CPG_PROCESSES_MAX
from unisono.engine.ring_interface import Multicast
from unisono.engine.services.cpg import Joinlists
from unisono.engine.wire.service import cpg as wire
from unisono.engine.wire.service.cpg import Process
from unisono.engine.wire.service.header import GROUP_SERVICES

NODE = NodeId(2)
ONE, TWO = Process(b"g", Pid(1)), Process(b"g", Pid(2))


def opened() -> Joinlists:
    joinlists = Joinlists()
    joinlists.begin(frozenset())
    joinlists.open()
    return joinlists


def test_close_returns_listed_processes_once() -> None:
    joinlists = opened()
    assert joinlists.listed(NODE, [ONE, TWO])
    assert joinlists.close() == {NODE: {ONE, TWO}}
    assert joinlists.close() == {}


def test_leave_after_list_removes_process() -> None:
    joinlists = opened()
    joinlists.listed(NODE, [ONE, TWO])
    joinlists.left(NODE, ONE)
    assert joinlists.close() == {NODE: {TWO}}


def test_older_list_does_not_revive_process() -> None:
    joinlists = opened()
    joinlists.left(NODE, ONE)
    joinlists.listed(NODE, [ONE, TWO])
    assert joinlists.close() == {NODE: {TWO}}


def test_join_during_phase_adds_process() -> None:
    joinlists = opened()
    joinlists.left(NODE, ONE)
    joinlists.joined(NODE, ONE)
    joinlists.listed(NODE, [ONE])
    joinlists.joined(NODE, TWO)
    assert joinlists.close() == {NODE: {ONE, TWO}}


def test_messages_outside_phase_are_ignored() -> None:
    joinlists = Joinlists()
    assert not joinlists.listed(NODE, [ONE])
    joinlists.joined(NODE, ONE)
    joinlists.open()
    assert joinlists.close() == {}


def test_list_beyond_process_limit_is_ignored() -> None:
    joinlists = opened()
    most = [Process(b"g", Pid(pid)) for pid in range(CPG_PROCESSES_MAX)]
    assert joinlists.listed(NODE, most)
    assert not joinlists.listed(NodeId(3), [ONE])


def test_node_absent_from_any_configuration_is_down() -> None:
    joinlists = Joinlists()
    everyone = frozenset(map(NodeId, (1, 2, 3)))
    joinlists.install(everyone)
    joinlists.begin(frozenset(map(NodeId, (1, 2))))
    joinlists.begin(everyone)
    assert joinlists.down == {3}
    joinlists.install(everyone)
    assert joinlists.down == frozenset()


@pytest.mark.parametrize("when", ["before", "after"])
def test_leave_during_phase_leaves_no_ghost(when: str) -> None:
    """Corosync sends a dead client's leave immediately, even during synchronisation."""
    bus = cluster(2, corosync_ids=[2])
    peer = bus.nodes[NodeId(2)]
    peer.queue.append(Multicast(GROUP_SERVICES, wire.encode_procjoin(b"g", 666, 1)))
    bus.settle()
    bus.form([1, 2])
    leave = Multicast(GROUP_SERVICES, wire.encode_procleave(b"g", 666, 5))
    while peer.engine._sync.phase_service != 2:
        assert bus.step()
    assert len(peer.urgent) == 3  # downlist, joinlist, barrier
    peer.urgent.insert(1 if when == "before" else 2, leave)
    bus.settle()
    assert bus.nodes[NodeId(1)].engine.status()["groups"] == {}
