"""Administrative histories that have found faults, and mutants of the rules of a pending reload."""

import pytest

from tests.engine.services import test_pending_reload as directed
from tests.mutants.reload import POSTPONED
from tests.simulation.administration.history import INVALID, REFUSED, File, History, Step
from tests.simulation.administration.run import (
    CONVERGENCE,
    LOST_QUORUM,
    TWO_QUORUMS,
    UNORDERED_CHANGE,
    Run,
    find_violations,
    shrink,
)
from unisono.testing.simulator.checkers import Violation

MUTANTS = {mutant.name: mutant for mutant in POSTPONED}
THREE, FOUR, FIVE = File("111"), File("1111"), File("11111")
RELOAD = Step("reload", (1,), pause_ms=2_000)


def write(file: File, *nodes: int) -> Step:
    return Step("write", nodes or (1, 2, 3, 4, 5), file, 8_000)


def history(first: File, *steps: Step) -> History:
    return History(1, "udpu", first, steps)


LATE_COPY = history(THREE, write(FOUR, 1, 2), RELOAD, write(FOUR))
EARLY_COPY = history(
    THREE, write(FIVE, 1, 4, 5), RELOAD, Step("cut", (2, 3)), Step("restart", (1, 4, 5))
)
INVALID_COPY = write(THREE._replace(flaw=INVALID), 1)
CASES = {
    "veto-is-final": (CONVERGENCE, LATE_COPY),
    "reload-never-ends": (
        UNORDERED_CHANGE,
        history(THREE, write(File("112"), 1), RELOAD, write(File("112")), write(FOUR)),
    ),
    "refusal-is-postponed": (
        UNORDERED_CHANGE,
        history(THREE, write(FOUR._replace(flaw=REFUSED)), RELOAD, write(FOUR)),
    ),
    "invalid-file-costs-quorum": (LOST_QUORUM, history(THREE, INVALID_COPY, RELOAD)),
    "added-votes-bind-nobody": (TWO_QUORUMS, EARLY_COPY),
    "late-files-end-the-reload": (
        CONVERGENCE,
        history(FOUR, write(FIVE, 4), RELOAD, Step("crash", (4,)), write(FIVE)),
    ),
    "former-rules-are-forgotten": (
        TWO_QUORUMS,
        history(
            THREE,
            INVALID_COPY,
            RELOAD,
            Step("cut", (2, 3)),
            write(FIVE, 1, 4, 5),
            Step("start", (4, 5)),
        ),
    ),
    "outsider-keeps-its-settings": (
        CONVERGENCE,
        history(
            FIVE,
            write(File("111111"), 1, 6),
            RELOAD,
            Step("start", (6,)),
            Step("agree", file=File("111-11")),
        ),
    ),
    "stale-expected-votes-stay": (
        CONVERGENCE,
        history(
            FOUR,
            Step("cut", (1,)),
            write(File("11"), 2, 3, 4),
            Step("reload", (2,), pause_ms=2_000),
            Step("agree", file=File("11")),
        ),
    ),
}
"""The promise that each mutant breaks, and a history that shows it."""
DIRECTED = {
    "own-file-binds-nobody": directed.test_node_needs_a_quorum_under_its_own_smaller_file,
    "restart-forgets-the-reload": directed.test_restart_with_the_new_file_leaves_one_quorum,
}
"""The mutants that show only on one member of a ring, or only until the next repetition."""


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("name", CASES)
def test_history_fails_only_with_the_mutant(name: str) -> None:
    promise, case = CASES[name]
    assert find_violations(case) == []
    with MUTANTS[name].applied():
        assert promise in find_violations(case)


@pytest.mark.long
def test_reboot_after_two_late_additions_leaves_one_ring() -> None:
    additions = [
        step for file in (FOUR, FIVE) for step in (write(file, 1, 2, 4, 5), RELOAD, write(file))
    ]
    reboot = Step("start", (4, 5)), Step("cut", (1, 3)), Step("restart", (2,)), Step("heal")
    assert find_violations(history(THREE, *additions, *reboot, Step("agree", file=FIVE))) == []


@pytest.mark.long
@pytest.mark.xfail(
    strict=True,
    raises=pytest.RaisesExc(Violation, match=f"^{TWO_QUORUMS}"),
    reason="nodes that restart behind a cut cannot tell the others of a file that nobody reloads",
)
def test_edit_without_a_reload_leaves_one_ring_after_a_withdrawn_edit() -> None:
    """Corosync is spared only because it has applied the withdrawn votes, and lost its quorum."""
    withdrawn = write(File("113"), 1, 2), RELOAD, write(THREE)
    unannounced = write(FIVE, 3, 4, 5), Step("cut", (3, 4, 5)), Step("restart", (3, 4, 5))
    Run(history(THREE, *withdrawn, *unannounced)).execute()


@pytest.mark.mutant
@pytest.mark.parametrize("name", sorted(MUTANTS.keys() - CASES.keys()))
def test_directed_test_catches_the_mutant(name: str) -> None:
    with MUTANTS[name].applied(), pytest.raises((AssertionError, ExceptionGroup)):
        DIRECTED[name]()


@pytest.mark.mutant
@pytest.mark.long
def test_shrinker_keeps_only_the_steps_that_matter() -> None:
    noisy = history(THREE, Step("heal"), INVALID_COPY, RELOAD)
    with MUTANTS["invalid-file-costs-quorum"].applied():
        assert [step.action for step in shrink(noisy, 600).steps] == ["write", "reload"]
