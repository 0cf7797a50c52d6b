"""Tests of a node that joins a running cluster with a different configuration file."""

from dataclasses import replace

import pytest

from tests.engine.services.bus import Bus, Node, settings
from unisono._base.ids import NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.config.settings import Settings
from unisono.engine.services import ServiceManager
from unisono.engine.services.sync import Sync


def form(bus: Bus, *members: int) -> None:
    bus.form(members)
    bus.settle()


def start(*files: Settings) -> Bus:
    return Bus(Node(file.node_id, ServiceManager(file)) for file in files)


def start_with_excess_votes_on_node_3() -> Bus:
    stale = settings(3, 3)
    stale = replace(stale, nodes=(*stale.nodes[:2], replace(stale.nodes[2], votes=9)))
    return start(settings(1, 3), settings(2, 3), stale)


def test_newcomer_cannot_claim_more_votes_than_the_nodelist_gives_it() -> None:
    bus = start_with_excess_votes_on_node_3()
    form(bus, 1, 2)
    form(bus, 1, 2, 3)
    for node in bus.nodes.values():
        assert node.engine.status()["votes"] == {"expected": 3, "total": 3, "quorum": 2}
    first = bus.nodes[NodeId(1)]
    assert [entry.a for entry in first.logged(LogEvent.NODE_MISCONFIGURED)] == [3]
    form(bus, 1, 2)
    assert first.engine.status()["votes"] == {"expected": 3, "total": 2, "quorum": 2}


def test_votes_are_not_overruled_beside_corosync(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Sync, "hello", lambda *_: None)  # Corosync sends none
    bus = start_with_excess_votes_on_node_3()
    form(bus, 1, 2)
    form(bus, 1, 2, 3)
    assert bus.nodes[NodeId(1)].engine.status()["votes"]["total"] == 11


def test_one_newer_file_does_not_stop_a_node_that_rejoins_the_majority() -> None:
    bus = start(settings(1, 3), settings(2, 3, version=8), settings(3, 3))
    form(bus, 1, 2, 3)
    assert [node.shut_down for node in bus.nodes.values()] == [None] * 3
