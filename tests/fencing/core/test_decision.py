"""Exhaustive tests of `decide`, checked against an independent statement of the rules."""

from collections.abc import Iterator
from itertools import combinations_with_replacement, product

import pytest

from tests.mutants.fencing import FENCING, RULES
from tests.mutants.mutant import Mutant
from unisono._fencing.core import decision
from unisono._fencing.core.backend import Outcome
from unisono._fencing.core.decision import Decision, HostState, PowerState, Situation, Step, decide
from unisono._fencing.wire.protocol import OFF, ON, REBOOT, STATUS

LOST = 5
"""Log index at which a daemon was lost. Fencings are placed before or after it."""


def hosts(node: int) -> Iterator[HostState]:
    """Yield every possible state of one host."""
    for power_state, was_running, fenced in product(PowerState, (False, True), (0, 3)):
        yield HostState(node, f"host{node}", power_state, was_running, 0, False, fenced)
    # A lost daemon's last reply is still recorded.
    words = (PowerState.ABSENT, PowerState.ON, PowerState.NONE)
    for power_state, was_running, left_empty, fenced in product(
        words, (False, True), (False, True), (0, 3, 7)
    ):
        yield HostState(node, f"host{node}", power_state, was_running, LOST, left_empty, fenced)


def can_run(host: HostState) -> bool:
    """Return True if the VM may be running on the host."""
    if host.lost_at:
        has_been_fenced_since = host.fenced > host.lost_at
        return not host.left_empty and not has_been_fenced_since
    return host.power_state in (PowerState.ON, PowerState.NONE)


def reports_off(situation: Situation, result: Decision) -> bool:
    """Return True if the decision relies on the VM not running anywhere."""
    if result.step is Step.EXECUTE:
        return result.action == ON
    is_done = result.outcome is Outcome.DONE and situation.action in (OFF, REBOOT)
    return result.step is Step.RESPOND and (result.outcome is Outcome.IS_OFF or is_done)


def check(situation: Situation) -> None:
    """Assert that the decision for one situation obeys all rules."""
    result = decide(situation)
    present = [host for host in situation.hosts if not host.lost_at]
    running = {host.node for host in present if host.power_state is PowerState.ON}
    if not situation.is_quorate:
        assert result.step is Step.WAIT
        return
    if reports_off(situation, result):
        for host in situation.hosts:
            is_new_instance = host.node in situation.restarted and host.node in running
            is_relevant = host.was_running or not situation.was_stopped
            assert is_new_instance or not (can_run(host) and is_relevant)
        assert situation.was_stopped or situation.was_stopped_everywhere, (
            "one query can miss a migrating VM"
        )
    if result.step is Step.EXECUTE:
        off = {host.node for host in present if host.power_state is PowerState.OFF}
        assert result.hosts
        assert {*result.hosts} <= (off if result.action == ON else running)
        assert result.action != ON or len(result.hosts) == 1
    if not any(map(can_run, situation.hosts)) and situation.was_stopped_everywhere:
        assert result.step is not Step.WAIT, "all states are known"
    if result.step is Step.RESPOND and not (situation.is_known or situation.unknown_is_off):
        assert result.outcome is Outcome.FAILED or running


def check_all(count: int) -> int:
    """Check every situation with `count` hosts and return their number."""
    checked = 0
    facts = list(product((OFF, REBOOT, ON, STATUS), (True, False), (True, False), (True, False)))
    restarts: tuple[frozenset[int], ...] = (frozenset(), frozenset({1}))
    for group in combinations_with_replacement(list(hosts(0)), count):
        situation_hosts = tuple(host._replace(node=node) for node, host in enumerate(group, 1))
        for (action, was_stopped_everywhere, was_stopped, is_known), restarted in product(
            facts, restarts
        ):
            if restarted and not (was_stopped and action == REBOOT):
                continue
            for unknown_is_off in (False, True) if not is_known else (False,):
                check(
                    Situation(
                        action,
                        situation_hosts,
                        is_known=is_known,
                        was_stopped_everywhere=was_stopped_everywhere,
                        was_stopped=was_stopped,
                        restarted=restarted,
                        unknown_is_off=unknown_is_off,
                    )
                )
                checked += 1
    return checked


def test_rules_hold_for_all_two_host_situations() -> None:
    assert check_all(2) > 50_000


@pytest.mark.long
def test_rules_hold_for_all_three_host_situations() -> None:
    assert check_all(3) > 1_000_000


def test_no_response_without_quorum() -> None:
    for group in product(hosts(1), hosts(2)):
        for action in (OFF, REBOOT, ON, STATUS):
            check(
                Situation(
                    action, group, is_quorate=False, was_stopped_everywhere=True, was_stopped=True
                )
            )


PURE = [mutant for mutant in (*FENCING, *RULES) if mutant.owner in (decision, HostState)]


@pytest.mark.long
@pytest.mark.parametrize("mutant", PURE, ids=[mutant.name for mutant in PURE])
def test_exhaustive_check_kills_mutant(mutant: Mutant) -> None:
    def check_rules() -> None:
        if mutant.name == "quorum-is-not-needed":
            test_no_response_without_quorum()
        else:
            check_all(2)

    with mutant.applied(), pytest.raises(AssertionError):
        check_rules()


def test_ambiguous_target_fails() -> None:
    result = decide(Situation(OFF, (HostState(1, "host1", PowerState.ON),), is_ambiguous=True))
    assert (result.step, result.outcome) == (Step.RESPOND, Outcome.FAILED)


CONFIRM = "run `unisono fence confirm a` if it is off"


@pytest.mark.parametrize(
    ("host", "reason"),
    [
        (
            HostState(1, "a"),
            "has not replied: check its unisono-fenced log (fence_virtd never replies)",
        ),
        (HostState(1, "a", lost_at=5), f"is lost and not confirmed as fenced: {CONFIRM}"),
        (
            HostState(1, "a", lost_at=5, fenced=3),
            f"has not been fenced since it was last lost: {CONFIRM}",
        ),
    ],
)
def test_wait_reason_includes_remedy(host: HostState, reason: str) -> None:
    result = decide(Situation(OFF, (host,)))
    assert result == Decision(Step.WAIT, f"the VM may be running on a, which {reason}")
