"""Exhaustive tests of `decide`, checked against an independent statement of the rules."""

from collections.abc import Iterator
from itertools import combinations_with_replacement, product

import pytest

from tests.mutants.fencing import FENCING, RULES
from tests.mutants.mutant import Mutant
from unisono.fencing.core import decision
from unisono.fencing.core.backend import DISCARD, Outcome
from unisono.fencing.core.decision import (
    Decision,
    HostState,
    PowerState,
    Presence,
    Situation,
    Step,
    decide,
)
from unisono.fencing.wire.protocol import OFF, ON, REBOOT, STATUS

WITH_PROCESS = (PowerState.ON, PowerState.MIGRATING)


def hosts() -> Iterator[HostState]:
    """Yield every relevant state of one host."""
    flags = (False, True)
    for power_state, is_unchanged in product(PowerState, flags):
        if power_state is not PowerState.NONE:
            yield HostState(0, "", power_state, is_excluded=True, is_unchanged=is_unchanged)
    inside = [presence for presence in Presence if presence is not Presence.OUTSIDE]
    for presence, is_unchanged in product(inside, flags):
        silent = HostState(0, "", presence=presence, is_unchanged=is_unchanged)
        for is_holder, is_excluded in product(flags, flags):
            yield silent._replace(is_holder=is_holder, is_excluded=is_excluded)
    yield HostState(0, "", presence=Presence.OUTSIDE)


def can_continue(host: HostState) -> bool:
    """Return True if the VM's memory may be on the host."""
    if host.power_state is not PowerState.NONE:
        return host.power_state not in (PowerState.OFF, PowerState.ABSENT)
    cannot_start_vms = host.is_excluded or host.presence is Presence.CONFIRMED
    return host.is_holder or not cannot_start_vms


def check(situation: Situation) -> None:
    """Assert that the decision for one situation obeys all rules."""
    result = decide(situation)
    if not situation.is_quorate:
        assert result.step is Step.WAIT
    elif result.step is Step.EXECUTE:
        check_command(situation, result)
    elif result.step is Step.RESPOND:
        check_response(situation, result)
    elif all(host.is_unchanged and not can_continue(host) for host in situation.hosts):
        pytest.fail(f"all states are known: {situation}")


def check_response(situation: Situation, result: Decision) -> None:
    is_done = result.outcome is Outcome.DONE
    running = [host.node for host in situation.hosts if host.power_state in WITH_PROCESS]
    if result.outcome is Outcome.IS_OFF or (is_done and situation.action in (OFF, REBOOT)):
        for host in situation.hosts:
            is_new_instance = host.node == situation.started_on and host.node in running
            assert is_new_instance or (host.is_unchanged and not can_continue(host))
        assert running or situation.is_known or situation.unknown_is_off
    if is_done and (situation.action == ON or situation.must_restart):
        assert running


def check_command(situation: Situation, result: Decision) -> None:
    targets = [host for host in situation.hosts if host.node in result.hosts]
    assert targets
    assert situation.action != STATUS
    assert result.action in (OFF, DISCARD) or len(targets) == 1
    if situation.action == REBOOT and result.action in (OFF, DISCARD):
        is_discard = result.action == DISCARD
        assert all((host.power_state is PowerState.MIGRATING) == is_discard for host in targets)
    assert all(host.power_state not in (PowerState.NONE, PowerState.ABSENT) for host in targets)
    if result.action == OFF and any(host.power_state is PowerState.SAVED for host in targets):
        silent = [host for host in situation.hosts if host.power_state is PowerState.NONE]
        assert not any(map(can_continue, silent)), "a saved image is given up in vain"
    if result.action == ON:
        for host in situation.hosts:
            assert host.is_unchanged
            assert host.power_state is PowerState.SAVED or not can_continue(host)
        last = situation.hosts[situation.placement[0] - 1]
        assert targets == [last] or last.power_state is PowerState.ABSENT


def check_all(count: int) -> int:
    """Check every situation with `count` hosts and return their number."""
    requests = [Situation(action, ()) for action in (OFF, REBOOT, ON, STATUS)]
    requests += [
        Situation(REBOOT, (), must_restart=True, started_on=node) for node in (0, 1, count)
    ]
    requests += [Situation(OFF, (), is_known=False, unknown_is_off=flag) for flag in (False, True)]
    requests += [Situation(OFF, (), is_quorate=False)]
    checked = 0
    for group in combinations_with_replacement(list(hosts()), count):
        numbered = tuple(host._replace(node=node) for node, host in enumerate(group, 1))
        for request, last in product(requests, (1, count)):
            check(request._replace(hosts=numbered, placement=(last,)))
            checked += 1
    return checked


def test_rules_hold_for_all_two_host_situations() -> None:
    assert check_all(2) > 15_000


@pytest.mark.long
def test_rules_hold_for_all_three_host_situations() -> None:
    assert check_all(3) > 250_000


PURE = [mutant for mutant in (*FENCING, *RULES) if mutant.owner in (decision, HostState)]


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("mutant", PURE, ids=[mutant.name for mutant in PURE])
def test_exhaustive_check_kills_mutant(mutant: Mutant) -> None:
    with mutant.applied(), pytest.raises(AssertionError):
        check_all(2)


@pytest.mark.parametrize(
    ("presence", "remedy"),
    [
        (Presence.MEMBER, "check its hypervisor"),
        (Presence.NO_DAEMON, "start the daemon there"),
        (Presence.LOST, "`unisono fence confirm a`"),
        (Presence.CONFIRMED, "`unisono fence retire a`"),
    ],
)
def test_wait_reason_includes_remedy(presence: Presence, remedy: str) -> None:
    result = decide(Situation(OFF, (HostState(1, "a", presence=presence, is_holder=True),)))
    assert result.step is Step.WAIT
    assert remedy in result.reason


def test_unknown_vm_cannot_be_started_even_if_it_counts_as_off() -> None:
    hosts = (HostState(1, "", PowerState.ABSENT, is_unchanged=True),)
    for action in (ON, REBOOT):
        situation = Situation(action, hosts, is_known=False, must_restart=True, unknown_is_off=True)
        assert decide(situation) == Decision(Step.RESPOND, decision.UNKNOWN_TEXT, Outcome.FAILED)


def test_reboot_keeps_restarted_vm_that_has_migrated_since() -> None:
    source, destination = HostState(1, "", PowerState.MIGRATING), HostState(2, "", PowerState.ON)
    decision = decide(Situation(REBOOT, (source, destination), must_restart=True, started_on=1))
    assert (decision.action, decision.hosts) == (REBOOT, (2,))


def test_reboot_does_not_power_off_a_host_that_may_take_over_the_restarted_vm() -> None:
    for state in WITH_PROCESS:
        source, destination = HostState(1, "", state), HostState(2, "", PowerState.MIGRATING)
        decision = decide(Situation(REBOOT, (source, destination), must_restart=True, started_on=1))
        assert (decision.action, decision.hosts) == (DISCARD, (2,))
