"""States that can be copied while they change; with disks, what was certain outlives all."""

from collections.abc import Iterator
from typing import TypeAlias

import pytest

from tests.replicated.core.group import Group, Replica, Words
from unisono._base.errors import UsageError
from unisono.replicated._core import replica, snapshot
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.round_messages import BEHIND, BEHIND_LAYOUT
from unisono.replicated._core.state import Member, Recorded, Saved

NODES = 3
Disk: TypeAlias = tuple[Saved, list[bytes], list[Recorded]]
"""A copy of the state, and the operations after it."""


class LiveWords(Words):
    """Words that can be copied while they change."""

    program = b""

    def find_difference(self, _program: bytes, _other: bytes) -> str:
        return ""

    def encode_members(self, _names: object, _programs: object) -> bytes:
        return b""

    def snapshot(self) -> Iterator[bytes]:
        return iter([*self.words])

    def begin_copy(self) -> "WordsCopy":
        return WordsCopy(self)


class WordsCopy(Words):
    """Words of another replica on their way here."""

    def __init__(self, target: Words) -> None:
        super().__init__()
        self.target = target
        self.add = self.words.append

    def complete(self) -> None: ...

    def take_over(self) -> None:
        self.target.words = self.words


class LiveReplica(Replica):
    """It has no disk."""

    def __init__(self, me: Member, nodes: int = NODES, *, has_worth: bool = True) -> None:
        super().__init__(me)
        state = self.state = LiveWords()
        name = b"%4d%4d" % me
        self.core = ReplicaCore(
            me, name, state, live=state, nodes_needed=nodes, has_worth=has_worth
        )

    def settle(self, _number: int) -> None:
        self.certain = self.core.settle()


class StoredReplica(Replica):
    """It writes its state down whenever there is an operation to store."""

    def __init__(self, me: Member, disk: Disk | None = None, nodes: int = NODES) -> None:
        super().__init__(me)
        self.state = state = LiveWords()
        self.core = ReplicaCore(
            me,
            b"%4d%4d" % me,
            state,
            live=state,
            nodes_needed=nodes,
            has_worth=True,
            keeps_log=True,
        )
        if disk is None:
            self.core.is_replaced = True
        else:
            saved, state.words, log = disk[0], [*disk[1]], disk[2]
            self.core.resume(saved, log)
        self.disk = disk
        self.is_disk_busy = False

    def settle(self, _number: int) -> None:
        core = self.core
        if not self.is_disk_busy and (core.log or core.is_replaced):
            assert core.log is not None
            now = core.save()
            if core.is_replaced or self.disk is None:
                core.is_replaced = False
                self.disk = now, [*self.state.words], []
            saved, words, log = self.disk
            log = [*log, *(each for each in core.log if each.position > saved.position)]
            core.log.clear()
            self.disk = saved._replace(epoch=now.epoch, nodes=now.nodes), words, log
            core.stored(core.round_name, log[-1].position if log else saved.position)
        self.certain = core.settle()

    def restart(self, nodes: int = NODES) -> "StoredReplica":
        """Another program with the same disk."""
        node, process = self.me
        return StoredReplica((node, process + 1), self.disk, nodes)


def start(count: int = NODES) -> tuple[Group, list[StoredReplica]]:
    group = Group()
    replicas = [StoredReplica((node, 100), nodes=count) for node in range(1, count + 1)]
    group.change(*replicas)
    group.settle()
    assert all(each.core.is_synced for each in replicas)
    return group, replicas


def write(group: Group, replica: Replica, word: bytes) -> None:
    """Until it is certain."""
    number = replica.core.write(word)
    group.settle()
    assert replica.certain == number


def test_writes_when_another_copy_had_many_rounds_alone_then_stay() -> None:
    _, (first, second, third) = start()
    alone, others = Group(), Group()
    alone.change(first)
    for _ in range(20):
        first.core.compare()
        alone.settle()
    others.ring = alone.ring  # the daemons formed a new ring
    second, third = second.restart(), third.restart()
    others.change(second, third)
    write(others, second, b"certain")
    first.core.view((), quorate=False)
    others.change(first)
    others.settle()
    assert first.state.words == second.state.words == third.state.words == [b"certain"]


def test_copy_when_it_starts_before_those_that_went_on_without_it_then_waits() -> None:
    group, (first, second, third) = start()
    group.change(left=(third,))
    write(group, first, b"old")
    third = third.restart()
    group.change(third)
    group.settle()
    assert third.state.words == [b"old"]
    group.change(left=(first,))
    write(group, second, b"certain")
    again = Group()
    again.ring = group.ring
    first, third = first.restart(), third.restart()
    again.change(first)
    first.core.ring(again.ring + 4, (1, 3))
    again.settle()
    again.change(third)
    again.settle()
    assert first.state.words == third.state.words == [b"old", b"certain"]


def test_writes_when_only_one_disk_knows_of_the_last_round_then_stay() -> None:
    """All programs are killed while the ring stays; the one that was last has written in vain."""
    group, (first, second, third) = start()
    write(group, first, b"old")
    group.change(left=(third,))
    second.is_disk_busy = True
    for word in (b"uncertain", b"too", b"and", b"this"):
        first.core.write(word)
    group.settle()
    again = Group()
    again.ring = group.ring - 4
    first, second, third = (each.restart() for each in (first, second, third))
    again.change(second, third)
    write(again, second, b"certain")
    again.change(first)
    again.settle()
    assert first.state.words == second.state.words == third.state.words == [b"old", b"certain"]


def test_newcomer_when_much_was_written_while_it_got_its_copy_then_needs_no_fast_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica, "OPERATIONS_UNSTORED_MAX", 5)
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 10)
    group, (first, second, third) = start()
    group.change(left=(third,))
    write(group, first, bytes(900))
    third = third.restart()
    group.change(third)
    written = 0
    while not third.core.is_synced and written < 1_000:
        if third.core._learner is not None:
            first.core.write(b"meanwhile")
            written += 1
        for each in (first, second) * 4:
            group.deliver()
            each.settle(0)
    group.settle()
    assert 10 < written < 1_000
    assert third.state.words == first.state.words == [bytes(900), *[b"meanwhile"] * written]
    third.is_disk_busy = True
    first.core.write(*[b"too fast"] * 20)
    with pytest.raises(UsageError, match="waiting to be written to disk"):
        group.settle()


def test_copy_when_all_waited_for_it_then_it_is_in_the_file() -> None:
    group, (first, second, third) = start()
    group.change(left=(second, third))
    group.change(second)
    write(group, first, b"certain")
    group.change(left=(second,))
    group.change(third)
    group.settle()
    assert third.state.words == [b"certain"]
    assert third.restart().state.words == [b"certain"]


def test_first_write_when_another_copy_had_more_rounds_before_then_stays() -> None:
    group, (first, second, third) = start()
    group.change(left=(third,))
    second.is_disk_busy = True
    for _ in range(5):
        first.core.compare()
        group.settle()
    again = Group()
    again.ring = group.ring
    first, second, third = (each.restart() for each in (first, second, third))
    again.change(second, third)
    write(again, second, b"certain")
    again.change(first)
    again.settle()
    assert first.state.words == second.state.words == third.state.words == [b"certain"]


def test_copies_when_a_disk_was_lost_then_wait_for_the_one_that_has_all() -> None:
    group, (first, second, third) = start()
    group.change(left=(third,))
    write(group, first, b"certain")
    again = Group()
    again.ring = group.ring
    first, second, third = first.restart(), StoredReplica((2, 200)), third.restart()
    again.change(second, third)
    for each in (second, third):
        each.core.ring(again.ring + 4, (1, 2, 3))
    again.settle()
    again.change(first)
    again.settle()
    assert first.state.words == second.state.words == third.state.words == [b"certain"]


def test_members_when_most_hang_then_nobody_goes_on_however_few_copies_he_was_told_of(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Who says `nodes=1` begins a state that nobody has; from then on all of them count."""
    group = Group()
    replicas = [LiveReplica((node, 100), nodes) for node, nodes in ((1, 1), (2, 3), (3, 3))]
    group.change(*replicas)
    group.settle()
    first, second, third = replicas
    for each in (second, third):
        monkeypatch.setattr(each.core, "take", lambda: None)
        monkeypatch.setattr(each.core, "take_operations", lambda: ([], 0))
    first.core.compare()
    group.settle()
    assert first.core.late == {second.me, third.me}
    first.core.leave_behind([third.me, second.me])
    first.core.write(b"word")
    group.settle()
    assert not first.core.is_synced
    assert first.core.late == {second.me}
    monkeypatch.undo()
    for each in replicas:
        each.core.compare()
    group.settle()
    assert [each.state.words for each in replicas] == [[b"word"]] * 3


def begin_learning(monkeypatch: pytest.MonkeyPatch) -> tuple[Group, list[StoredReplica]]:
    """The third replica was cut off with an operation of its own, and has a part of the copy."""
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 10)
    group, replicas = start()
    first, _, third = replicas
    write(group, first, b"old")
    group.change(left=(third,))
    write(group, first, bytes(900))
    group.change(third)
    while third.core._received_bytes < 500:
        group.deliver()
    return group, replicas


def test_learner_when_its_copy_ends_half_way_then_still_has_its_own_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    group, (first, second, third) = begin_learning(monkeypatch)
    before = third.core.save()
    first.core.write(b"meanwhile")
    for _ in range(20):
        group.deliver()
    group.change(left=(first, second))
    assert third.state.words == [b"old"]
    assert third.core.save() == before
    group.change(first, second)
    group.settle()
    assert third.state.words == first.state.words == [b"old", bytes(900), b"meanwhile"]


def test_learner_when_much_came_meanwhile_then_applies_it_bit_by_bit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    group, (first, _, third) = begin_learning(monkeypatch)
    first.core.write(*[b"meanwhile"] * 1_000)
    turns = 0
    while not third.core.is_synced:
        before = third.core._learner.history.count if third.core._learner else 0
        group.deliver()
        if third.core._learner is not None:
            assert third.core._learner.history.count <= before + 20
            turns += 1
    group.settle()
    assert turns > 50
    assert third.state.words == first.state.words
    assert (third.core.count, third.core.chain) == (first.core.count, first.core.chain)


def test_copies_when_there_are_more_than_before_then_wait_for_most_of_the_former() -> None:
    """Three become five at once, and the one that comes back first has missed something."""
    group, (first, _, third) = start()
    group.change(left=(third,))
    write(group, first, b"certain")
    again = Group()
    again.ring = group.ring
    third, *new = third.restart(5), *(StoredReplica((node, 100), nodes=5) for node in (4, 5))
    again.change(third, *new)
    again.settle()
    assert not any(each.core.is_synced for each in (third, *new))
    first = first.restart(5)
    again.change(first)
    again.settle()
    assert first.state.words == third.state.words == new[0].state.words == [b"certain"]
    write(again, third, b"more")


def test_copies_when_there_are_fewer_than_before_then_wait_for_most_of_the_former() -> None:
    group, (first, second, third, fourth, fifth) = start(5)
    group.change(left=(fourth, fifth))
    write(group, first, b"certain")
    again = Group()
    again.ring = group.ring
    fourth, fifth = fourth.restart(3), fifth.restart(3)
    again.change(fourth, fifth)
    again.settle()
    assert not fourth.core.is_synced
    again.change(third.restart(3))
    again.settle()
    assert fourth.state.words == fifth.state.words == second.state.words == [b"certain"]


def test_copies_when_all_are_there_then_wait_for_nobody_though_most_have_lost_their_disks() -> None:
    group, (first, _, third) = start()
    write(group, first, b"all that is left")
    again = Group()
    again.ring = group.ring
    third = third.restart(4)
    again.change(third, *(StoredReplica((node, 200), nodes=4) for node in (1, 2, 4)))
    again.settle()
    assert third.core.is_synced


def test_learner_when_it_was_told_of_more_copies_before_then_misses_no_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 10)
    group = Group()
    first, second, third = (LiveReplica((node, 100)) for node in (1, 2, 3))
    fourth = LiveReplica((4, 100), nodes=5)
    group.change(first, second, third)
    group.settle()
    group.change(fourth)
    group.settle()
    group.change(left=(third, fourth))
    write(group, first, bytes(99))
    group.change(third)
    while not first.core.is_synced:
        group.deliver()
    write(group, first, b"meanwhile")
    assert third.core.is_synced
    assert first.state.words == second.state.words == third.state.words == [bytes(99), b"meanwhile"]


def test_giver_when_it_hangs_then_no_write_is_certain_until_two_have_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The learner has nothing yet, so that the third replica alone would know of the write."""
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 10)
    group = Group()
    replicas = [LiveReplica((node, 100)) for node in (1, 2, 3)]
    group.change(*replicas)
    group.settle()
    group.change(left=(replicas[2],))
    write(group, replicas[0], bytes(900))
    group.change(replicas[2])
    while not (late := replicas[2].core.late) or not replicas[0].core.is_synced:
        group.deliver()
    (giver,) = (each for each in replicas if each.me in late)
    (other,) = (each for each in replicas[:2] if each is not giver)
    monkeypatch.setattr(giver.core, "take", lambda: None)
    monkeypatch.setattr(giver.core, "take_operations", lambda: ([], 0))
    replicas[2].core.leave_behind(late)
    group.deliver()
    number = other.core.write(b"certain")
    while other.certain < number:
        assert group.deliver()
        other.settle(0)
    assert replicas[2].state.words == other.state.words == [bytes(900), b"certain"]


def test_replica_when_it_was_left_behind_in_a_former_view_then_all_wait_for_it_again() -> None:
    """Who joins cannot know what a round before that was about."""
    group = Group()
    first, second, third = (LiveReplica((node, 100)) for node in (1, 2, 3))
    group.change(first, second)
    group.settle()
    behind = BEHIND_LAYOUT.pack(BEHIND, first.core.round_name, *second.me)
    group.change(third)
    group.pending.appendleft((first.me, behind))
    group.settle()
    assert all(each.core.is_synced for each in (first, second, third))


def test_learner_when_those_who_went_on_are_not_connected_then_waits_for_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was never in step with the first replica, but has heard that this one has a state."""
    monkeypatch.setattr(snapshot, "SNAPSHOT_PIECE_BYTES", 10)
    group = Group()
    first, second, third = (LiveReplica((node, 100)) for node in (1, 2, 3))
    group.change(first, second, third)
    group.settle()
    group.change(left=(first,))
    group.settle()
    group.change(left=(third,))
    third.core.view([third.me], quorate=False)
    group.change(first)
    write(group, first, bytes(900))
    group.change(third)
    while third.core._received_bytes < 500:
        group.deliver()
    group.change(left=(first, second))
    third.core.ring(group.ring + 4, (1, 3))
    group.settle()
    assert not third.core.is_synced
    group.change(first)
    group.settle()
    assert third.state.words == first.state.words == [bytes(900)]


def test_copies_when_one_was_told_of_more_than_the_other_then_both_go_on_or_none() -> None:
    group = Group()
    first, second, third = (LiveReplica((node, 100)) for node in (1, 2, 3))
    fourth = LiveReplica((4, 100), nodes=5)
    group.change(first, second, third)
    group.settle()
    group.change(fourth)
    write(group, first, b"old")
    group.change(left=(second, third, fourth))
    second = LiveReplica((2, 200))
    group.change(second)
    write(group, first, b"certain")
    assert second.state.words == [b"old", b"certain"]
