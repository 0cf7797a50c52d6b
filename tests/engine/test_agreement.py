"""Tests for collecting members' reports and choosing a version after a merge."""

from itertools import permutations
from typing import NamedTuple

import pytest

from unisono._base.ids import NodeId
from unisono.engine.agreement import Agreement, select_version

ONE, TWO, THREE = (NodeId(number) for number in (1, 2, 3))


class Versioned(NamedTuple):
    active: str
    previous: str | None = None


def test_agreement_completes_with_last_report() -> None:
    agreement: Agreement[str] = Agreement([ONE, TWO])
    assert agreement.report(ONE, "yes")
    assert agreement.report(ONE, "no")
    assert not agreement.is_complete
    assert agreement.report(TWO, "yes")
    assert agreement.is_complete
    assert agreement.reports == {ONE: "no", TWO: "yes"}


def test_report_from_non_member_is_ignored() -> None:
    agreement: Agreement[str] = Agreement([ONE])
    assert not agreement.report(TWO, "yes")
    assert agreement.reports == {}


def test_new_ring_discards_reports() -> None:
    agreement: Agreement[str] = Agreement([ONE])
    agreement.report(ONE, "yes")
    agreement.begin([ONE, THREE])
    assert not agreement.is_complete
    agreement.report(THREE, "yes")
    assert not agreement.is_complete


def test_agreement_without_members_is_incomplete() -> None:
    assert not Agreement[str]().is_complete


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ([Versioned("a"), Versioned("a"), Versioned("b", "a")], "b"),  # two members missed a change
        ([Versioned("b"), Versioned("a"), Versioned("a")], "a"),  # unrelated histories
        ([Versioned("a"), Versioned("b")], "b"),
        (
            [Versioned("a", "b"), Versioned("b", "a"), Versioned("a", "b")],
            "a",
        ),  # a reverted change: majority wins
    ],
)
def test_selected_version_is_independent_of_member_order(
    states: list[Versioned], expected: str
) -> None:
    assert {select_version(order) for order in permutations(states)} == {expected}


def test_outdated_version_loses_despite_majority() -> None:
    assert select_version([Versioned("b"), Versioned("b"), Versioned("a")], outdated=["b"]) == "a"
