"""Fixed members: the list is the same everywhere, and names in it may move."""

from unisono._engine.embedded.addresses import Peer
from unisono._engine.embedded.fixed_members import FixedMembers

ONE, TWO = Peer("one.test", 7001), Peer("two.test", 7001)


def test_member_when_nobody_answers_for_its_name_then_it_stays_where_it_was() -> None:
    members = FixedMembers((ONE, TWO), ONE)
    members.place({ONE: ("127.0.0.1",), TWO: ()})
    assert [node.addresses for node in members.nodes({ONE: (), TWO: ()})] == [("127.0.0.1",), ("",)]
    for found in ("127.0.0.2", "127.0.0.3"):
        there = members.nodes({ONE: ("127.0.0.1",), TWO: (found,)})
        assert there[1].addresses == (found,)
        assert members.nodes({ONE: (), TWO: ()}) == there
