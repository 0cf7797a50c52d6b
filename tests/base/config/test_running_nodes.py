"""Node lists that cannot hold while the daemons run."""

from dataclasses import replace

import pytest

from tests.support.cases import in_one_test
from unisono._base.config.running_nodes import conflicts
from unisono._base.config.settings import (
    KNET,
    KnetSettings,
    NodeSettings,
    Settings,
    TransportSettings,
)
from unisono._base.ids import NodeId

PAIR = (
    NodeSettings(NodeId(1), "a", ("192.0.2.1", "198.51.100.1"), names=("a", "198.51.100.1")),
    NodeSettings(NodeId(2), "b", ("192.0.2.2", "198.51.100.2"), names=("b", "198.51.100.2")),
)
RUNNING = Settings(NodeId(1), PAIR, TransportSettings("udpu", "192.0.2.1"))
BOTH = frozenset(map(NodeId, (1, 2)))
ALONE = frozenset(map(NodeId, (1,)))


def read(*changes: dict[str, object]) -> Settings:
    nodes = tuple(replace(one, **what) for one, what in zip(PAIR, changes, strict=False))
    return replace(RUNNING, node_id=nodes[0].node_id, nodes=nodes)


def moved(*addresses: str) -> dict[str, object]:
    return {"addresses": addresses, "names": addresses}


@in_one_test(
    ("settings", "members"),
    [
        (read({}, {}), BOTH),
        (read({}), BOTH),  # taken out of the list
        (read({}, moved("192.0.2.2", "198.51.100.9")), BOTH),  # one link stays
        (read({}, {"addresses": ("192.0.2.9", "198.51.100.9")}), BOTH),  # the name is followed
        (read({}, {"node_id": NodeId(7)}), ALONE),  # another machine takes the place of a dead one
        (read({}, moved("192.0.2.9", "198.51.100.9")), ALONE),
        (read(moved("192.0.2.8", "198.51.100.8"), {}), ALONE),
    ],
)
def test_list_when_running_nodes_keep_id_and_address_then_it_may_hold(
    settings: Settings, members: frozenset[NodeId]
) -> None:
    assert conflicts(RUNNING, settings, members) == ()


def test_list_when_it_renames_running_nodes_then_each_is_named_with_the_remedy() -> None:
    found = conflicts(RUNNING, read({"node_id": NodeId(7)}, {"node_id": NodeId(8)}), BOTH)
    assert len(found) == 2
    assert found[1] == (
        "nodelist.node.nodeid: node 2 (192.0.2.2 198.51.100.2) is running and would become node 8; "
        "write `nodeid: 2` for it, or stop unisonod on all nodes and then start it with this file"
    )


def test_list_when_it_exchanges_two_ids_then_both_are_named() -> None:
    found = conflicts(RUNNING, read({"node_id": NodeId(2)}, {"node_id": NodeId(1)}), BOTH)
    assert [line.partition(" is running and would become ")[2][:6] for line in found] == [
        "node 2",
        "node 1",
    ]


def test_list_when_this_node_alone_has_another_id_then_it_cannot_hold_either() -> None:
    assert conflicts(RUNNING, read({"node_id": NodeId(7)}, {}), ALONE) != ()


def test_list_when_it_moves_a_running_node_then_the_way_is_told() -> None:
    for changes in (({}, moved("192.0.2.9", "")), (moved("192.0.2.9", ""), {})):
        [line] = conflicts(RUNNING, read(*changes), BOTH)
        assert "would move to 192.0.2.9; stop unisonod on node" in line


@pytest.mark.parametrize(
    ("change", "lines"),
    [
        (moved("192.0.2.2", "198.51.100.9"), 1),
        (moved("192.0.2.2", ""), 0),  # first the link goes
        ({"addresses": ("192.0.2.9", "198.51.100.2")}, 0),  # the name is followed
    ],
)
def test_list_when_it_moves_a_node_on_one_link_of_knet_then_that_link_has_to_go_first(
    change: dict[str, object], lines: int
) -> None:
    running = replace(RUNNING, transport=TransportSettings(KNET, "192.0.2.1", knet=KnetSettings()))
    found = conflicts(running, read({}, change), BOTH)
    assert len(found) == lines
    assert all("node 2 would move on link 1" in line for line in found)
