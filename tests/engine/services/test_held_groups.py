"""Who sends to a group waits while a member is behind, wherever both are; nobody else does."""

import pytest

from tests.engine.services.bus import Bus, StreamClient, cluster
from unisono._base.errors import WireError
from unisono._base.ipc_interface import ReadersBehind
from unisono._base.limits import HELD_GROUPS_MAX
from unisono._base.wire.service import extension


def behind(bus: Bus, *clients: StreamClient) -> None:
    """The core of the last node finds that these are behind, and no others there."""
    bus.nodes[max(bus.nodes)].tell(ReadersBehind(frozenset(each.id for each in clients)))
    bus.settle()


def members(bus: Bus, *places: tuple[int, bytes]) -> list[StreamClient]:
    """A stream client on each node, in that group."""
    clients: list[StreamClient] = []
    for node, group in places:
        client = bus.stream_client(node)
        client.join(group)
        clients.append(client)
    bus.settle()
    return clients


def test_sender_when_a_member_elsewhere_is_behind_then_it_waits_and_other_groups_do_not() -> None:
    bus = cluster(3)
    sender, other, reader = members(bus, (1, b"a"), (1, b"b"), (3, b"a"))
    behind(bus, reader)
    assert not sender.node.held  # it has not sent anything
    for each in (sender, other):
        each.send(b"text")
    bus.settle()
    assert sender.node.held == {sender.id}
    assert [message.data for message in reader.messages] == [b"text"]
    assert sender.node.engine.status()["groups_held"] == ["a"]
    behind(bus)
    assert not sender.node.held


def test_sender_when_it_is_behind_itself_then_it_may_go_on() -> None:
    bus = cluster(1)
    (lazy,) = members(bus, (1, b"a"))
    behind(bus, lazy)
    lazy.send(b"text")
    assert not lazy.node.held


def test_sender_when_held_and_behind_then_it_is_released() -> None:
    bus = cluster(1)
    one, two = members(bus, (1, b"a"), (1, b"a"))
    behind(bus, two)
    one.send(b"text")
    assert one.node.held == {one.id}
    behind(bus, one, two)
    assert not one.node.held


def test_sender_when_the_node_of_the_reader_leaves_then_it_is_released() -> None:
    bus = cluster(3)
    sender, reader = members(bus, (1, b"a"), (3, b"a"))
    behind(bus, reader)
    sender.send(b"text")
    bus.form([1, 2], [3])
    bus.settle()
    assert not sender.node.held
    bus.form([1, 2, 3])  # where it is still behind
    bus.settle()
    sender.send(b"text")
    assert sender.node.held == {sender.id}


@pytest.mark.parametrize("names", [[], [b"a"], [b"", b"name" * 32]])
def test_names_when_encoded_then_the_same_and_broken_bytes_are_an_error(names: list[bytes]) -> None:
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
