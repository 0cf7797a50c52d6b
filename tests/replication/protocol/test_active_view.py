"""Tests of the conditions under which an entry is committed."""

import pytest

from tests.replication.protocol.builders import process, record, voters
from unisono.replication.protocol.configuration import Configuration
from unisono.replication.protocol.log import Position
from unisono.replication.protocol.messages import StartView, ViewStarted
from unisono.replication.protocol.normal_operation import ActiveView

FIRST = 11
"""The index of the view record."""


def make_view(names: str, *configurations: Configuration, needs_all: bool = False) -> ActiveView:
    view_record = record(2, configurations[-1], names)
    position, primary = Position(FIRST - 1, b""), view_record.voting_processes[0]
    start = StartView(b"view", view_record, position, process("a"), primary, (), "")
    return ActiveView(start, configurations, needs_all=needs_all)


def announce(view: ActiveView, names: str, *, is_stored: bool = True) -> None:
    for name in names:
        view.on_started(process(name), is_stored=is_stored)


def acknowledge(view: ActiveView, names: str, index: int) -> None:
    for name in names:
        view.on_received(process(name), index)
        view.on_stored(process(name), index)


@pytest.mark.parametrize(("size", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4)])
def test_entry_must_be_stored_by_more_than_half_of_the_voters(size: int, needed: int) -> None:
    names = "abcdef"[:size]
    view = make_view(names, voters(names))
    announce(view, names)
    acknowledge(view, names[: needed - 1], 20)
    assert view.commit_index == FIRST
    acknowledge(view, names[needed - 1], 15)
    assert view.commit_index == 15


def test_view_record_must_be_received_by_every_participant() -> None:
    view = make_view("abc", voters("abc"))
    announce(view, "ab")
    acknowledge(view, "ab", FIRST)
    assert view.commit_index == 0
    announce(view, "c", is_stored=False)
    assert view.commit_index == FIRST


def test_entry_of_a_mergeable_log_must_be_received_by_every_participant() -> None:
    view = make_view("abc", voters("abc"), needs_all=True)
    announce(view, "abc")
    acknowledge(view, "ab", 20)
    assert view.commit_index == FIRST
    view.on_received(process("c"), 14)
    assert view.commit_index == 14


def test_disk_of_a_non_voter_does_not_count() -> None:
    view = make_view("abd", voters("abc"))
    announce(view, "ad")
    announce(view, "b", is_stored=False)
    assert view.commit_index == 0
    announce(view, "b")
    acknowledge(view, "ad", 20)
    assert view.commit_index == FIRST


def test_earlier_entries_commit_only_with_the_view_record() -> None:
    view = make_view("ab", voters("abc"))
    announce(view, "ab", is_stored=False)
    acknowledge(view, "ab", FIRST - 1)
    assert view.commit_index == 0
    assert view.take_announcement(FIRST - 1) == ViewStarted(view.id, is_stored=False)


def test_reconfiguration_commits_with_both_majorities_and_then_needs_only_the_new() -> None:
    for first in ("ab", "de"):
        view = make_view("abcde", voters("abc"), voters("cde"))
        announce(view, "abcde", is_stored=False)
        announce(view, first)
        assert view.commit_index == 0
    announce(view, "ab")
    assert view.commit_index == FIRST
    acknowledge(view, "de", 20)
    assert view.commit_index == 20


def test_only_a_minority_is_evicted() -> None:
    view = make_view("abc", voters("abc"))
    assert view.can_spare({process("c")})
    assert not view.can_spare({process("b"), process("c")})


def test_operator_sees_what_each_participant_has_reported_as_stored() -> None:
    view = make_view("abcd", voters("abc"))

    def list_holders(index: int) -> str:
        return "".join(name for name in "abcd" if view.has_stored(process(name), index))

    announce(view, "ab")
    announce(view, "cd", is_stored=False)
    assert (list_holders(FIRST), list_holders(FIRST + 1)) == ("ab", "")
    acknowledge(view, "a", 20)
    view.surveyed[process("d")] = 15
    assert [*map(list_holders, (15, 16, 21))] == ["ad", "a", ""]
