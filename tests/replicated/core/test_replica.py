"""Replicas stay in step, whoever comes, goes or is cut off."""

from random import Random

import pytest

from tests.replicated.core.group import Group, Replica, start, write
from tests.support.cases import in_one_test
from unisono._base.errors import ClusterError, UsageError, WireError
from unisono._base.limits import CPG_ATOMIC_BYTES_MAX
from unisono.replicated._core import history, replica, snapshot
from unisono.replicated._core.state import Waiting
from unisono.replicated._limits import OPERATIONS_BYTES_MAX


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 100)


@in_one_test("seed", range(100))
def test_replicas_when_members_come_and_go_then_hold_the_same(seed: int) -> None:
    random = Random(seed)
    group, members = start(1)
    certain: set[bytes] = set()
    written: dict[Replica, list[bytes]] = {members[0]: []}
    for number in range(300):
        replicas = list(group.replicas.values())
        some = random.choice(replicas)
        match random.choice(["join", "die", "write", "write", *["deliver"] * 6]):
            case "join" if len(replicas) < 5:
                joined = Replica((random.randrange(1, 4), number + 200))
                written[joined] = []
                group.change(joined)
            case "die" if random.random() < 0.5 and any(
                certain <= {*each.state.words} for each in replicas if each is not some
            ):
                group.change(left=(some,))
            case "write":
                written[some].append(write(random, some, number))
            case "deliver":
                group.deliver()
        group.check()
        for each in replicas:
            certain.update(written[each][: each.certain])
        if any(each.core.is_synced for each in group.replicas.values()):
            held = next(each for each in group.replicas.values() if each.core.is_synced)
            assert certain <= {*held.state.words}
    group.settle()
    group.check()
    words = next(iter(group.replicas.values())).state.words
    assert len(words) == len({*words})
    assert certain <= {*words}
    assert all(each.core.is_synced for each in group.replicas.values())
    assert all({*written[each]} <= {*words} for each in group.replicas.values())


def test_newcomer_when_its_donor_dies_midway_then_another_one_gives() -> None:
    group, (first, second) = start(2)
    for number in range(20):
        write(Random(number), first, number)
    group.settle()
    third = Replica((3, 100))
    group.change(third)
    while not third.core._received_bytes:
        group.deliver()
    assert not third.core.is_synced
    group.change(left=(second,))  # of equal ones the highest member gives
    group.settle()
    assert third.synced[-1].copied_to == (third.me,)
    assert third.state.words == first.state.words != []


def test_operation_when_applied_then_its_writer_is_who_the_group_names() -> None:
    group, (first, second) = start(2)
    for each in (first, second):
        each.core.write(b"word")
        group.settle()
        assert first.core.writer == second.core.writer == each.me


def test_operation_when_a_round_begins_before_it_is_ordered_then_counts_once() -> None:
    group, (first, _) = start(2)
    first.core.write(b"word")
    messages, number = first.core.take_operations()
    group.change(Replica((3, 100)))
    group.send(first.me, *messages)
    assert first.core.confirm(number) is False
    group.settle()
    assert first.certain == 1
    assert [each.state.words for each in group.replicas.values()] == [[b"word"]] * 3


def test_replica_without_quorum_then_accepts_nothing_and_gets_the_newer_state() -> None:
    group, (first, second, third) = start(3)
    alone = Group()
    group.change(left=(third,))
    alone.change(third, quorate=False)
    third.core.write(b"alone")
    first.core.write(b"with quorum")
    group.settle()
    alone.settle()
    assert third.state.words == []
    group.change(third)
    group.settle()
    assert first.state.words == second.state.words == third.state.words
    assert first.state.words == [b"with quorum", b"alone"]


def test_replica_when_all_daemons_return_then_waits_for_those_that_may_have_gone_on() -> None:
    group, (first, second, third) = start(3)
    first.core.write(b"old")
    group.settle()
    group.change(left=(third,))
    first.core.write(b"new")
    group.settle()
    for each in (first, second, third):
        each.core.view((), quorate=False)
    again = Group()
    again.change(third)
    third.core.ring(20, (1, 2, 3))
    again.settle()
    assert not third.core.is_synced
    third.core.ring(24, (3, 4))  # nobody is left to wait for
    again.settle()
    assert third.core.is_synced
    third.core.view((), quorate=False)
    again.change(first, second)
    again.settle()
    assert third.core.is_synced


def test_replica_when_it_comes_straight_into_the_ring_of_the_others_then_gets_what_it_missed() -> (
    None
):
    """It stood still, and was told of no time without quorum."""
    group, (first, second, third) = start(3)
    group.change(left=(third,))
    first.core.write(b"certain")
    group.settle()
    alone = Group()
    alone.replicas = {third.me: third}
    third.core.view([third.me], quorate=True)
    third.core.ring(group.ring + 4, (1, 2, 3))
    third.core.write(b"later")
    alone.settle()
    assert not third.core.is_synced
    group.change(third)
    group.settle()
    assert first.state.words == second.state.words == third.state.words == [b"certain", b"later"]


def test_replicas_when_another_node_leaves_and_is_back_at_once_then_go_on_without_it() -> None:
    group, (first, second, third) = start(3)
    del group.replicas[third.me]
    for each in (first, second):
        each.core.view(group.replicas, quorate=True)
        each.core.ring(group.ring + 4, (1, 2, 3))
    first.core.write(b"certain")
    group.settle()
    assert second.state.words == [b"certain"]


def test_replica_when_new_and_alone_with_quorum_then_waits_for_those_that_may_have_a_state() -> (
    None
):
    """The others have lost their daemons for a moment, and what they hold was certain."""
    group, (first, second) = start(2)
    first.core.write(b"certain")
    group.settle()
    for each in (first, second):
        each.core.view((), quorate=False)
    new, again = Replica((3, 100), nodes_needed=3), Group()
    again.change(new)
    new.core.write(b"later")
    again.settle()
    assert not new.core.is_synced
    assert new.waiting[-1] == Waiting(2)
    again.change(second)
    again.change(first)
    again.settle()
    assert first.state.words == second.state.words == new.state.words == [b"certain", b"later"]


def test_state_when_new_then_begins_with_the_last_replica_and_goes_on_with_fewer() -> None:
    replicas = [Replica((node, 100), nodes_needed=3) for node in (1, 2, 3)]
    group = Group()
    for newcomer in replicas:
        assert not any(each.core.is_synced for each in replicas)
        group.change(newcomer)
        group.settle()
    assert [each.waiting for each in replicas[:2]] == [[Waiting(2), Waiting(1)], [Waiting(1)]]
    assert all(each.core.is_synced for each in replicas)
    group.change(left=(replicas[0],))
    replicas[1].core.write(b"word")
    group.settle()
    assert replicas[1].certain == 1


def test_state_when_somebody_says_that_it_is_new_then_begins_at_once() -> None:
    group, careful, bold = (
        Group(),
        *(Replica((n, 100), nodes_needed=m) for n, m in ((1, 3), (2, 1))),
    )
    group.change(careful)
    group.settle()
    assert not careful.core.is_synced
    group.change(bold)
    group.settle()
    assert careful.core.is_synced


def test_partitions_when_both_have_changed_then_the_merge_rule_keeps_both() -> None:
    group, (first, second, third) = start(3, merges=True)
    first.core.write(b"common")
    group.settle()
    other = Group()
    group.change(left=(third,))
    other.change(third)
    first.core.write(b"left")
    third.core.write(b"right")
    group.settle()
    other.settle()
    group.change(third)
    group.settle()
    assert {*first.state.words} == {b"common", b"left", b"right"}
    assert first.state.words == second.state.words == third.state.words
    third.core.write(b"later")
    group.settle()
    group.check()
    assert first.state.words[-1] == b"later"


def test_partition_when_only_one_has_changed_then_nothing_is_merged() -> None:
    group, (first, _, third) = start(3, merges=True)
    first.core.write(b"common")
    group.settle()
    other = Group()
    group.change(left=(third,))
    other.change(third)
    other.settle()
    first.state.words.clear()  # as if by an operation that the other part does not know
    first.core.write(b"new")
    group.replicas[2, 100].state.words.clear()
    group.settle()
    group.change(third)
    group.settle()
    assert third.state.words == [b"new"]


def test_replica_when_it_differs_then_a_comparison_finds_and_repairs_it() -> None:
    group, (first, second, third) = start(3)
    first.core.write(b"word")
    group.settle()
    third.state.words.append(b"by mistake")
    second.core.compare()
    group.settle()
    assert first.synced[-1].copied_to == ()  # the same operations
    second.core.compare(contents=True)
    group.settle()
    assert first.synced[-1].copied_to == (third.me,)
    assert third.state.words == [b"word"]


def test_replicas_when_their_ring_has_the_largest_number_then_come_into_step() -> None:
    group, (first, second) = start(2)
    for seq in (2**64 - 5, 2**64 - 1):
        for each in (first, second):
            each.core.view(group.replicas, quorate=True)
            each.core.ring(seq, (1, 2))
        first.core.write(b"word")
        group.settle()
        assert first.core.is_synced
    assert second.state.words == [b"word", b"word"]
    assert first.core.save().epoch < 2**63


def test_writers_when_there_were_too_many_then_the_oldest_is_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(history, "WRITERS_REMEMBERED_MAX", 2)
    group, members = start(3)
    for each in (*members, members[1]):
        each.core.write(b"word")
        group.settle()
    assert [*members[0].core._history.last] == [members[2].core._name, members[1].core._name]


def test_operations_when_too_large_or_too_many_then_it_says_so() -> None:
    _, (first,) = start(1)
    with pytest.raises(ClusterError):
        first.core.write(b"small", bytes(CPG_ATOMIC_BYTES_MAX))
    assert not first.core.take_operations()[0]
    while not first.core.is_full:
        first.core.write(bytes(500_000))
    assert first.core._uncertain_bytes < OPERATIONS_BYTES_MAX + 500_000


def test_snapshot_when_too_large_then_the_newcomer_gives_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica, "SNAPSHOT_BYTES_MAX", 1_000)
    group, (first,) = start(1)
    first.core.write(bytes(2_000))
    group.settle()
    group.change(Replica((2, 100)))
    with pytest.raises(UsageError):
        group.settle()


@in_one_test("data", [b"", b"\x09", b"\x01", b"\x02", b"\x03" + bytes(20), b"\x04"])
def test_message_when_broken_then_is_a_wire_error(data: bytes) -> None:
    _, (first,) = start(1)
    with pytest.raises(WireError):
        first.core.receive(data, (2, 100))
