"""Tests that each checker rejects traces that violate its property and accepts valid ones."""

from collections.abc import Sequence

import pytest

from tests.simulation.checkers import all_checkers, robustness_checkers
from tests.support.cases import in_one_test
from tests.testing.simulator import (
    availability_traces,
    cut_traces,
    group_traces,
    ring_traces,
    secure_traces,
    split_traces,
    wire_traces,
)
from tests.testing.simulator.traces import run_checker
from unisono.testing.simulator.checkers import Checker, Violation
from unisono.testing.simulator.trace import Fact, Record

TABLES = (
    ring_traces,
    group_traces,
    wire_traces,
    secure_traces,
    cut_traces,
    availability_traces,
    split_traces,
)
VALID = {f"{c.name}: {text}": (c, records) for t in TABLES for text, c, records in t.VALID}
INVALID = {f"{c.name}: {text}": (c, records) for t in TABLES for text, c, records in t.INVALID}


@in_one_test("checker, records", VALID.values())
def test_checkers_accept_valid_traces(checker: Checker, records: Sequence[Record | Fact]) -> None:
    run_checker(checker, records)


@in_one_test("checker, records", INVALID.values())
def test_checkers_reject_invalid_traces(checker: Checker, records: Sequence[Record | Fact]) -> None:
    with pytest.raises(Violation) as caught:
        run_checker(checker, records)
    assert caught.value.name == checker.name


def test_every_checker_has_a_valid_and_an_invalid_trace() -> None:
    names = {checker.name for checker in all_checkers()}
    assert {checker.name for checker, _ in VALID.values()} == names
    assert {checker.name for checker, _ in INVALID.values()} == names


def test_all_checkers_lists_every_checker_class() -> None:
    listed = {type(checker) for checker in all_checkers()}
    assert {kind for kind in _kinds(Checker) if kind.name} == listed


def _kinds(base: type[Checker]) -> set[type[Checker]]:
    """Return all direct and indirect subclasses of `base`."""
    return {kind for each in base.__subclasses__() for kind in (each, *_kinds(each))}


def test_every_numbered_property_has_a_checker() -> None:
    judged = {number for each in all_checkers() for number, _ in each.properties}
    assert {f"P{number}" for number in range(1, 24)} <= judged


def test_robustness_checkers_cover_only_bounds_and_liveness() -> None:
    names = [checker.name for checker in robustness_checkers()]
    assert names == ["bounded queues", "bounded memory", "liveness"]
