"""Tests for reloaded node lists that conflict with running nodes."""

from dataclasses import replace

import pytest

from tests.support.cases import in_one_test
from unisono._base.ids import NodeId
from unisono.engine.config.nodes import find_conflicts
from unisono.engine.config.settings import (
    KNET,
    KnetSettings,
    NodeSettings,
    Settings,
    TransportSettings,
)

PAIR = (
    NodeSettings(NodeId(1), "a", ("192.0.2.1", "198.51.100.1"), names=("a", "198.51.100.1")),
    NodeSettings(NodeId(2), "b", ("192.0.2.2", "198.51.100.2"), names=("b", "198.51.100.2")),
)
RUNNING = Settings(NodeId(1), PAIR, TransportSettings("udpu", "192.0.2.1"))
BOTH = frozenset(map(NodeId, (1, 2)))
ALONE = frozenset(map(NodeId, (1,)))


def with_changes(*changes: dict[str, object]) -> Settings:
    nodes = tuple(
        replace(node, **overrides) for node, overrides in zip(PAIR, changes, strict=False)
    )
    return replace(RUNNING, node_id=nodes[0].node_id, nodes=nodes)


def moved(*addresses: str) -> dict[str, object]:
    return {"addresses": addresses, "names": addresses}


@in_one_test(
    ("settings", "members"),
    [
        (with_changes({}, {}), BOTH),
        (with_changes({}), BOTH),  # removed from the list
        (with_changes({}, moved("192.0.2.2", "198.51.100.9")), BOTH),  # one link is unchanged
        (with_changes({}, {"addresses": ("192.0.2.9", "198.51.100.9")}), BOTH),  # same host name
        (with_changes({}, {"node_id": NodeId(7)}), ALONE),  # a new host replaces a dead one
        (with_changes({}, moved("192.0.2.9", "198.51.100.9")), ALONE),
        (with_changes(moved("192.0.2.8", "198.51.100.8"), {}), ALONE),
    ],
)
def test_compatible_node_list_has_no_conflicts(
    settings: Settings, members: frozenset[NodeId]
) -> None:
    assert find_conflicts(RUNNING, settings, members) == ()


def test_renumbering_reports_each_running_node() -> None:
    errors = find_conflicts(
        RUNNING, with_changes({"node_id": NodeId(7)}, {"node_id": NodeId(8)}), BOTH
    )
    assert len(errors) == 2
    assert errors[1] == (
        "nodelist.node.nodeid: node 2 (192.0.2.2 198.51.100.2) is running and would become node 8; "
        "set `nodeid: 2` for it, or stop unisonod on all nodes and then start it with this file"
    )


def test_swapped_ids_report_both_nodes() -> None:
    errors = find_conflicts(
        RUNNING, with_changes({"node_id": NodeId(2)}, {"node_id": NodeId(1)}), BOTH
    )
    assert [line.partition(" is running and would become ")[2][:6] for line in errors] == [
        "node 2",
        "node 1",
    ]


def test_renumbering_single_running_node_conflicts() -> None:
    assert find_conflicts(RUNNING, with_changes({"node_id": NodeId(7)}, {}), ALONE) != ()


def test_moving_running_node_reports_remedy() -> None:
    for changes in (({}, moved("192.0.2.9", "")), (moved("192.0.2.9", ""), {})):
        [line] = find_conflicts(RUNNING, with_changes(*changes), BOTH)
        assert "would move to 192.0.2.9; stop unisonod on node" in line


@pytest.mark.parametrize(
    ("change", "lines"),
    [
        (moved("192.0.2.2", "198.51.100.9"), 1),
        (moved("192.0.2.2", ""), 0),  # removing the link is allowed
        ({"addresses": ("192.0.2.9", "198.51.100.2")}, 0),  # same host name
    ],
)
def test_knet_rejects_address_change_on_any_link(change: dict[str, object], lines: int) -> None:
    running = replace(RUNNING, transport=TransportSettings(KNET, "192.0.2.1", knet=KnetSettings()))
    errors = find_conflicts(running, with_changes({}, change), BOTH)
    assert len(errors) == lines
    assert all("address of running node 2 on link 1" in line for line in errors)
