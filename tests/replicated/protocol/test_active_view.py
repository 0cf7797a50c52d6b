"""Tests of the conditions under which an entry is committed."""

import pytest

from tests.replicated.protocol.builders import process, record, voters
from unisono.replicated._log.protocol.active_view import ActiveView
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.replicated._log.protocol.log import Position
from unisono.replicated._log.protocol.messages import StartView

FIRST = 11
"""The index of the view record."""


def make_view(names: str, *configurations: Configuration, is_safe: bool = False) -> ActiveView:
    view_record = record(2, configurations[-1], names)
    position = Position(FIRST - 1, b"")
    start = StartView(b"view", view_record, position, process("a"), is_safe, (), "")
    return ActiveView(start, configurations)


def acknowledge(view: ActiveView, names: str, received: int, stored: int = 0) -> None:
    for name in names:
        view.on_received(process(name), received)
        view.on_stored(process(name), stored)


@pytest.mark.parametrize(("size", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4)])
def test_entry_must_be_stored_by_more_than_half_of_the_voters(size: int, needed: int) -> None:
    names = "abcdef"[:size]
    view = make_view(names, voters(names))
    acknowledge(view, names, 20)
    acknowledge(view, names[: needed - 1], 20, 20)
    assert view.commit_index == 0
    acknowledge(view, names[needed - 1], 20, 15)
    assert view.commit_index == 15


def test_entry_must_be_received_by_every_participant() -> None:
    view = make_view("abc", voters("abc"))
    acknowledge(view, "ab", 20, 20)
    assert view.commit_index == 0
    acknowledge(view, "c", 14)
    assert view.commit_index == 14


def test_disk_of_a_non_voter_does_not_count() -> None:
    view = make_view("abd", voters("abc"))
    acknowledge(view, "abd", 20)
    acknowledge(view, "ad", 20, 20)
    assert view.commit_index == 0


def test_earlier_entries_commit_only_with_the_view_record() -> None:
    view = make_view("ab", voters("abc"))
    acknowledge(view, "ab", FIRST, FIRST - 1)
    assert view.commit_index == 0


def test_reconfiguration_commits_with_both_majorities_and_then_needs_only_the_new() -> None:
    for first in ("ab", "de"):
        view = make_view("abcde", voters("abc"), voters("cde"))
        acknowledge(view, "abcde", 20)
        acknowledge(view, first, 20, FIRST)
        assert view.commit_index == 0
    acknowledge(view, "ab", 20, FIRST)
    assert view.commit_index == FIRST
    acknowledge(view, "de", 20, 20)
    assert view.commit_index == 20


def test_safe_delivery_replaces_acknowledgements_only_if_the_view_uses_it() -> None:
    for is_safe, expected in ((True, 20), (False, FIRST)):
        view = make_view("abc", voters("abc", is_durable=False), is_safe=is_safe)
        acknowledge(view, "abc", FIRST)
        view.on_safe_delivery(20)
        assert view.commit_index == expected


def test_safe_delivery_does_not_replace_the_disks() -> None:
    view = make_view("abc", voters("abc"), is_safe=True)
    acknowledge(view, "abc", FIRST, FIRST)
    view.on_safe_delivery(20)
    assert view.commit_index == FIRST


def test_only_a_minority_is_evicted() -> None:
    view = make_view("abc", voters("abc"))
    acknowledge(view, "abc", FIRST, FIRST)
    acknowledge(view, "a", 20)
    assert view.find_evictable(20, needs_quorum=True) == set()
    acknowledge(view, "b", 20)
    assert view.find_evictable(20, needs_quorum=True) == {process("c")}
