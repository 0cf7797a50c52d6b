"""Agreement: all have to speak, and members of different rings find one version."""

from itertools import permutations
from typing import NamedTuple

import pytest

from unisono._base.ids import NodeId
from unisono._engine.agreement import Agreement, prevailing

ONE, TWO, THREE = (NodeId(number) for number in (1, 2, 3))


class Held(NamedTuple):
    active: str
    previous: str | None = None


def test_agreement_when_the_last_member_reports_then_complete_and_not_before() -> None:
    agreement: Agreement[str] = Agreement([ONE, TWO])
    assert agreement.report(ONE, "yes")
    assert agreement.report(ONE, "no")
    assert not agreement.is_complete
    assert agreement.report(TWO, "yes")
    assert agreement.is_complete
    assert agreement.reports == {ONE: "no", TWO: "yes"}


def test_report_when_of_no_member_then_it_does_not_count() -> None:
    agreement: Agreement[str] = Agreement([ONE])
    assert not agreement.report(TWO, "yes")
    assert agreement.reports == {}


def test_agreement_when_the_ring_changes_then_all_report_anew() -> None:
    agreement: Agreement[str] = Agreement([ONE])
    agreement.report(ONE, "yes")
    agreement.begin([ONE, THREE])
    assert not agreement.is_complete
    agreement.report(THREE, "yes")
    assert not agreement.is_complete


def test_agreement_when_there_is_no_ring_then_never_complete() -> None:
    assert not Agreement[str]().is_complete


@pytest.mark.parametrize(
    ("held", "expected"),
    [
        ([Held("a"), Held("a"), Held("b", "a")], "b"),  # two have slept through a change
        ([Held("b"), Held("a"), Held("a")], "a"),  # one has another past that nobody shares
        ([Held("a"), Held("b")], "b"),
        ([Held("a", "b"), Held("b", "a"), Held("a", "b")], "a"),  # there and back: the majority
    ],
)
def test_versions_when_members_differ_then_the_same_prevails_whoever_counts(
    held: list[Held], expected: str
) -> None:
    assert {prevailing(order) for order in permutations(held)} == {expected}


def test_version_when_outdated_then_it_does_not_prevail_over_one_that_is_not() -> None:
    assert prevailing([Held("b"), Held("b"), Held("a")], outdated=["b"]) == "a"
