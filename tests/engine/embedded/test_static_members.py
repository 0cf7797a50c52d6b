"""Tests of static membership with host names whose addresses change."""

from unisono._engine.embedded.addresses import Peer
from unisono._engine.embedded.static_members import StaticMembers

ONE, TWO = Peer("one.test", 7001), Peer("two.test", 7001)


def test_unresolvable_member_keeps_its_last_address() -> None:
    members = StaticMembers((ONE, TWO), ONE)
    members.locate({ONE: ("127.0.0.1",), TWO: ()})
    assert [node.addresses for node in members.nodes({ONE: (), TWO: ()})] == [("127.0.0.1",), ("",)]
    for found in ("127.0.0.2", "127.0.0.3"):
        there = members.nodes({ONE: ("127.0.0.1",), TWO: (found,)})
        assert there[1].addresses == (found,)
        assert members.nodes({ONE: (), TWO: ()}) == there
