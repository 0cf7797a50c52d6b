"""Tests for the mutation harness, and that each mutant is caught."""

from functools import partial
from pathlib import Path

import pytest

from tests.engine.totem import test_loans
from tests.mutants import results
from tests.mutants.ais import AIS, AIS_GROUP
from tests.mutants.catalogue import MUTANTS, PACKAGES
from tests.mutants.cuts import CUTS
from tests.mutants.fencing import RULES
from tests.mutants.intruders import INTRUDERS
from tests.mutants.membership import CONSENSUS_TIMEOUT, JOIN_NOT_REPEATED
from tests.mutants.mutant import Mutant, SnippetMismatch
from tests.mutants.ordering import CARGO, LOANS
from tests.mutants.replication import REPLICATION
from tests.mutants.search import CRASH_KINDS, is_caught, is_caught_in_conversation, run_with_mutant
from tests.simulation.script import run_script
from tests.simulation.turn_taking import run_turns
from unisono.engine.totem.context import Timers
from unisono.testing.simulator.checkers import Violation

RECORDED = {result.mutant: result for result in results.load()}
FALLBACK_SEEDS = range(1, 101)


def test_mutant_names_are_unique() -> None:
    assert len(MUTANTS) == sum(map(len, PACKAGES.values()))


def test_every_mutant_applies() -> None:
    """A stale snippet raises SnippetMismatch. Only the slow tests run the mutated code."""
    store = *REPLICATION, *INTRUDERS
    for mutant in (*MUTANTS.values(), *AIS, *AIS_GROUP, *CARGO, *LOANS, *CUTS, *RULES, *store):
        with mutant.applied():
            pass


def test_every_mutant_has_a_recorded_result() -> None:
    assert RECORDED.keys() == MUTANTS.keys(), "run make mutants"
    assert all(result.what == MUTANTS[result.mutant].what for result in RECORDED.values())


def test_most_mutants_are_caught_by_a_checker() -> None:
    crashes = [result.mutant for result in RECORDED.values() if result.checker in CRASH_KINDS]
    assert len(crashes) <= len(RECORDED) // 10


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_is_caught(name: str) -> None:
    """A change to the engine's timing alters every run, so the recorded seed is only a shortcut."""
    mutant, seed = MUTANTS[name], RECORDED[name].seed
    if run_with_mutant(mutant, seed) or is_caught_in_conversation(mutant, range(20)):
        return
    assert is_caught(mutant, FALLBACK_SEEDS), (
        f"survived its seed {seed} and seeds up to {FALLBACK_SEEDS[-1]}: "
        f"run make mutants MUTANTS={name}"
    )


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("mutant", "scenario"),
    [
        *((mutant, "groups_over_a_crash") for mutant in CONSENSUS_TIMEOUT),
        pytest.param(JOIN_NOT_REPEATED, "joins_lost_for_a_while", marks=pytest.mark.long),
    ],
    ids=lambda value: getattr(value, "name", value),
)
def test_mutant_is_caught_by_scenario(mutant: Mutant, scenario: str) -> None:
    expected = (Path(__file__).parents[1] / "scenarios" / f"{scenario}.txt").read_text()
    assert run_script(expected) == expected
    with mutant.applied():
        assert run_script(expected) != expected


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("mutant", CARGO, ids=lambda mutant: mutant.name)
def test_cargo_mutant_is_caught(mutant: Mutant) -> None:
    assert is_caught_in_conversation(mutant, range(500))


RARE_RACES = {
    "loan-copy-accepted": test_loans.test_copy_of_a_loan_is_refused,
    "loan-after-recall": test_loans.test_loan_that_arrives_after_the_recall_is_refused,
    **dict.fromkeys(
        ("recall-ends-early", "recall-ends-at-former-borrower"),
        test_loans.test_nobody_else_sends_until_the_recall_has_reached_the_borrower,
    ),
}
"""The mutants of loans for which the generator needs many seeds, and a test that stages each."""


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("mutant", LOANS, ids=lambda mutant: mutant.name)
def test_loan_mutant_is_caught(mutant: Mutant) -> None:
    generated = [partial(run_turns, seed) for seed in range(100)]
    for run in [RARE_RACES[mutant.name]] if mutant.name in RARE_RACES else generated:
        try:
            with mutant.applied():
                run()
        except (Violation, AssertionError):  # the latter if the ring has stopped or changed
            run()  # it must pass without the mutant
            return
    pytest.fail("the mutant survived")


EXPIRED = Mutant(
    "expired-too-early",
    "A timer is taken as due one nanosecond early.",
    Timers,
    "take_expired",
    "if earliest > now:",
    "if earliest > now + 1:",
)


def test_mutant_applies_only_inside_its_block() -> None:
    timers = Timers()
    timers.deadlines[0] = 10
    assert timers.take_expired(9) is None
    with EXPIRED.applied():
        assert timers.take_expired(9) == 0
    timers.deadlines[0] = 10
    assert timers.take_expired(9) is None


def test_mutant_is_reverted_after_exception() -> None:
    right = Timers.take_expired
    with pytest.raises(KeyError), EXPIRED.applied():
        raise KeyError
    assert Timers.take_expired is right


@pytest.mark.parametrize("right", ["if earliest > then:", "earliest"])
def test_missing_or_ambiguous_snippet_is_rejected(right: str) -> None:
    mutant = Mutant("gone", "", Timers, "take_expired", right, "pass")
    with pytest.raises(SnippetMismatch, match="gone"), mutant.applied():
        pass
