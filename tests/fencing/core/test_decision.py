"""The decision, for every combination of what it depends on.

What must hold is said here in the words of the rules, and not as the code says it.
"""

from collections.abc import Iterator
from itertools import combinations_with_replacement, product

import pytest

from tests.mutants.fencing import FENCING, RULES
from tests.mutants.mutant import Mutant
from unisono._fencing.core import decision
from unisono._fencing.core.backend import Outcome
from unisono._fencing.core.decision import Decision, Host, Situation, Step, Word, decide
from unisono._fencing.wire.protocol import OFF, ON, REBOOT, STATUS

LOST = 5
"""Place at which a daemon was gone; hosts were fenced before it, after it, or never."""


def hosts(node: int) -> Iterator[Host]:
    """Every state of one host."""
    for word, had_it, fenced in product(Word, (False, True), (0, 3)):
        yield Host(node, f"host{node}", word, had_it, 0, False, fenced)
    # What a daemon has said before it was gone is still there.
    words = (Word.ABSENT, Word.ON, Word.NONE)
    for word, had_it, left_empty, fenced in product(words, (False, True), (False, True), (0, 3, 7)):
        yield Host(node, f"host{node}", word, had_it, LOST, left_empty, fenced)


def can_run(host: Host) -> bool:
    """Whether the machine may run there, by all that the others know."""
    if host.gone:
        has_been_fenced_since = host.fenced > host.gone
        return not host.left_empty and not has_been_fenced_since
    return host.word in (Word.ON, Word.NONE)


def says_off(situation: Situation, found: Decision) -> bool:
    """Whether somebody will rely on it that the machine runs nowhere."""
    if found.step is Step.ACT:
        return found.action == ON
    is_done = found.outcome is Outcome.DONE and situation.action in (OFF, REBOOT)
    return found.step is Step.ANSWER and (found.outcome is Outcome.IS_OFF or is_done)


def check(situation: Situation) -> None:
    """All rules."""
    found = decide(situation)
    there = [host for host in situation.hosts if not host.gone]
    running = {host.node for host in there if host.word is Word.ON}
    if not situation.is_quorate:
        assert found.step is Step.WAIT
        return
    if says_off(situation, found):
        for host in situation.hosts:
            is_new_instance = host.node in situation.restarted and host.node in running
            is_known_place = host.had_it or not situation.ended
            assert is_new_instance or not (can_run(host) and is_known_place)
        assert situation.ended or situation.was_nowhere, "a machine that moves can be missed once"
    if found.step is Step.ACT:
        off = {host.node for host in there if host.word is Word.OFF}
        assert found.hosts
        assert {*found.hosts} <= (off if found.action == ON else running)
        assert found.action != ON or len(found.hosts) == 1
    if not any(map(can_run, situation.hosts)) and situation.was_nowhere:
        assert found.step is not Step.WAIT, "nothing is uncertain"
    if found.step is Step.ANSWER and not (situation.is_known or situation.unknown_is_off):
        assert found.outcome is Outcome.FAILED or running


def check_all(count: int) -> int:
    """Every combination for so many hosts; how many there are."""
    checked = 0
    facts = list(product((OFF, REBOOT, ON, STATUS), (True, False), (True, False), (True, False)))
    restarts: tuple[frozenset[int], ...] = (frozenset(), frozenset({1}))
    for group in combinations_with_replacement(list(hosts(0)), count):
        around = tuple(host._replace(node=node) for node, host in enumerate(group, 1))
        for (action, was_nowhere, ended, is_known), restarted in product(facts, restarts):
            if restarted and not (ended and action == REBOOT):
                continue
            for unknown_is_off in (False, True) if not is_known else (False,):
                check(
                    Situation(
                        action,
                        around,
                        is_known=is_known,
                        was_nowhere=was_nowhere,
                        ended=ended,
                        restarted=restarted,
                        unknown_is_off=unknown_is_off,
                    )
                )
                checked += 1
    return checked


def test_decision_when_two_hosts_are_in_any_state_then_every_rule_holds() -> None:
    assert check_all(2) > 50_000


@pytest.mark.long
def test_decision_when_three_hosts_are_in_any_state_then_every_rule_holds() -> None:
    assert check_all(3) > 1_000_000


def test_decision_without_quorum_then_nobody_answers() -> None:
    for group in product(hosts(1), hosts(2)):
        for action in (OFF, REBOOT, ON, STATUS):
            check(Situation(action, group, is_quorate=False, was_nowhere=True, ended=True))


PURE = [each for each in (*FENCING, *RULES) if each.owner in (decision, Host)]


@pytest.mark.parametrize("mutant", PURE, ids=[each.name for each in PURE])
def test_decision_when_a_rule_is_missing_then_some_combination_shows_it(mutant: Mutant) -> None:
    check_rule = test_decision_without_quorum_then_nobody_answers
    with mutant.applied(), pytest.raises(AssertionError):
        assert check_all(2) == check_rule()


def test_machine_when_the_request_can_mean_several_then_refused() -> None:
    found = decide(Situation(OFF, (Host(1, "host1", Word.ON),), is_ambiguous=True))
    assert (found.step, found.outcome) == (Step.ANSWER, Outcome.FAILED)


CONFIRM = "`unisono fence confirm a` if it is off"


@pytest.mark.parametrize(
    ("host", "reason"),
    [
        (Host(1, "a"), "does not say: see the log of its unisono-fenced (fence_virtd never says)"),
        (Host(1, "a", gone=5), f"is lost, and its fencing is not confirmed: {CONFIRM}"),
        (Host(1, "a", gone=5, fenced=3), f"was fenced before it was lost, not after: {CONFIRM}"),
    ],
)
def test_request_when_it_has_to_wait_then_the_reason_says_what_helps(
    host: Host, reason: str
) -> None:
    found = decide(Situation(OFF, (host,)))
    assert found == Decision(Step.WAIT, f"it may run on a, which {reason}")
