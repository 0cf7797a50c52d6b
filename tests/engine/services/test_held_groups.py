"""Tests of per-group back-pressure: only senders to a group with a lagging member are paused."""

import pytest

from tests.engine.services.bus import Bus, StreamClient, cluster
from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono._base.limits import HELD_GROUPS_MAX
from unisono.engine.ipc_interface import ReadersBehind
from unisono.engine.wire.service import extension


def report_lagging(bus: Bus, *clients: StreamClient) -> None:
    """Report these clients as the only lagging ones on the highest-numbered node."""
    bus.nodes[max(bus.nodes)].tell(ReadersBehind(frozenset(item.id for item in clients)))
    bus.settle()


def members(bus: Bus, *placements: tuple[int, bytes]) -> list[StreamClient]:
    """Join one stream client for each (node, group) pair."""
    clients: list[StreamClient] = []
    for node, group in placements:
        client = bus.stream_client(node)
        client.join(group)
        clients.append(client)
    bus.settle()
    return clients


def test_lagging_member_pauses_only_its_groups_senders() -> None:
    bus = cluster(3)
    sender, other, reader = members(bus, (1, b"a"), (1, b"b"), (3, b"a"))
    report_lagging(bus, reader)
    assert not sender.node.held  # it has not sent anything yet
    for item in (sender, other):
        item.send(b"text")
    bus.settle()
    assert sender.node.held == {sender.id}
    assert [message.data for message in reader.messages] == [b"text"]
    assert sender.node.engine.status()["groups_held"] == ["a"]
    report_lagging(bus)
    assert not sender.node.held


def test_lagging_sender_is_paused_and_reported_as_blocked() -> None:
    bus = cluster(1)
    slow, other = members(bus, (1, b"a"), (1, b"b"))
    report_lagging(bus, slow)
    slow.send(b"text")
    assert slow.node.held == {slow.id}
    readers = [slow.node.engine.reader(item.id) for item in (slow, other)]
    assert [reader and reader.is_blocked for reader in readers] == [True, False]


def test_process_counts_as_blocked_in_all_of_its_groups() -> None:
    """Two processes may each wait to send to the group that the other one is not reading."""
    bus = cluster(2)
    sender, reader = members(bus, (1, b"a"), (2, b"a"))
    sibling = bus.stream_client(1, pid=sender.pid)
    sibling.join(b"b")
    report_lagging(bus, reader)
    sender.send(b"text")
    assert sender.node.held == {sender.id}
    found = sibling.node.engine.reader(sibling.id)
    assert found is not None
    assert found.is_blocked


def test_hold_lasts_through_membership_change() -> None:
    """Otherwise every change would let each sender add to the backlog."""
    bus = cluster(3)
    sender, reader = members(bus, (1, b"a"), (3, b"a"))
    report_lagging(bus, reader)
    sender.send(b"text")
    bus.form([1, 3], [2])
    bus.settle()
    assert sender.node.held == {sender.id}
    assert sender.node.engine.status()["lagging_nodes"] == [3]
    bus.form([1, 2, 3])
    report_lagging(bus)  # during synchronisation
    assert not sender.node.held


def test_sender_is_released_when_lagging_node_leaves() -> None:
    bus = cluster(3)
    sender, reader = members(bus, (1, b"a"), (3, b"a"))
    report_lagging(bus, reader)
    sender.send(b"text")
    bus.form([1, 2], [3])
    bus.settle()
    assert not sender.node.held
    bus.form([1, 2, 3])  # the reader is still lagging
    bus.settle()
    sender.send(b"text")
    assert sender.node.held == {sender.id}


@in_one_test("names", [[], [b"a"], [b"", b"name" * 32]])
def test_held_message_round_trips_and_rejects_corruption(names: list[bytes]) -> None:
    message = extension.encode_held(names)
    assert extension.decode_held(memoryview(message)) == {*names}
    for length in range(len(message)):
        with pytest.raises(WireError):
            extension.decode_held(memoryview(message[:length]))
    with pytest.raises(WireError):
        extension.decode_held(memoryview(message + b"\1"))
    many = extension.encode_held([b"x"] * (HELD_GROUPS_MAX + 1))
    with pytest.raises(WireError):
        extension.decode_held(memoryview(many))
