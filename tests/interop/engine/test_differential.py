"""Runs the same scripts on Corosync, on Unisono and in the simulator, and compares the results.

The simulator must match Corosync when it models a mixed ring, and unisonod otherwise. Permitted
differences are listed per script.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import pytest

from tests.interop.engine.differential_allowed import (
    Difference,
    differences_in,
    normalize,
    receives_after_leave,
)
from tests.interop.engine.differential_checker import Facts, check_evs, facts
from tests.interop.engine.differential_driver import Message
from tests.interop.engine.differential_real import RealDriver
from tests.interop.engine.differential_script import Observation, ScriptRunner
from tests.interop.engine.differential_scripts import (
    FAIL_RECV_CONST,
    NODES,
    SCRIPTS,
    generate_script,
)
from tests.interop.engine.differential_simulated import SimulatedDriver
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, MakeLab, RingLab
from tests.support.cases import fuzzed, one_in

ALLOWED_DIFFERENCES: Final = {
    "departures": {Difference.STOP, Difference.AFTER_LEAVE},
    "successive shutdowns": {Difference.STOP},
    "large messages across ring changes": {Difference.TAIL},
    "multicast loss": {Difference.SAFE},
}
"""The differences that Corosync may show in each script. Any other fails the test."""
REQUIRED_DIFFERENCES: Final = {Difference.AFTER_LEAVE, Difference.SAFE}
"""Differences that do not depend on timing and, as documented, must always appear."""
RANDOM_SCRIPT_DIFFERENCES: Final = {Difference.STOP, Difference.AFTER_LEAVE}
SEEDS: Final = (1, 2)


def run_real(lab: RingLab, title: str, script: str) -> Observation:
    """Run a script on real daemons."""
    driver = RealDriver(lab)
    try:
        return ScriptRunner(title, driver).run(script)
    finally:
        driver.close()


def run_simulated(title: str, script: str, *, all_unisono: bool) -> Observation:
    """Run a script in the simulator, with its checkers enabled."""
    driver = SimulatedDriver(NODES, all_unisono=all_unisono)
    observation = ScriptRunner(title, driver).run(script)
    driver.conclude()
    return observation


def compare(make_lab: MakeLab, script: str, allowed: set[Difference]) -> set[Difference]:
    """Run a script everywhere, check the results and return the differences seen on Corosync."""
    # On a busy host, cutting and healing a real network can take longer than the usual timeout.
    totem = {"fail_recv_const": FAIL_RECV_CONST, **(LONG_TIMEOUTS if "blink" in script else {})}
    labs = [make_lab(kinds, totem=totem) for kinds in ("ccc", "uuu")]
    with ThreadPoolExecutor(len(labs)) as pool:
        futures = [pool.submit(run_real, lab, "".join(lab.kinds.values()), script) for lab in labs]
        mixed = run_simulated("simulated mixed ring", script, all_unisono=False)
        simulated = run_simulated("simulator", script, all_unisono=True)
        theirs, ours = (future.result() for future in futures)
    expected = facts(mixed)
    assert facts(simulated) == expected
    check_evs(mixed, tails=Difference.TAIL in allowed)
    check_evs(simulated, tails=False)
    _assert_matches(theirs, expected, allowed)
    _assert_matches(ours, expected, allowed if ours.driver == theirs.driver else set())
    assert not receives_after_leave(mixed)
    return differences_in(theirs)


def _assert_matches(observation: Observation, expected: Facts, allowed: set[Difference]) -> None:
    check_evs(observation, tails=Difference.TAIL in allowed)
    assert facts(normalize(observation, allowed)) == expected, observation.driver
    assert differences_in(observation) <= allowed, observation.driver


@pytest.mark.parametrize("title", one_in(4, SCRIPTS, pytest.mark.slow))
def test_script_results_match_across_implementations(make_lab: MakeLab, title: str) -> None:
    allowed = ALLOWED_DIFFERENCES.get(title, set())
    assert compare(make_lab, SCRIPTS[title], allowed) >= allowed & REQUIRED_DIFFERENCES


@pytest.mark.parametrize("seed", fuzzed(SEEDS))
@pytest.mark.slow
def test_random_script_results_match_across_implementations(make_lab: MakeLab, seed: int) -> None:
    compare(make_lab, generate_script(seed), RANDOM_SCRIPT_DIFFERENCES)


def _drop_message(observation: Observation) -> None:
    _messages(observation, "bob").pop(2)


def _duplicate_message(observation: Observation) -> None:
    events = _messages(observation, "bob")
    events.append(events[0])


def _reorder_messages(observation: Observation) -> None:
    events = _messages(observation, "bob")
    events[0], events[-1] = events[-1], events[0]


def _corrupt_payload(observation: Observation) -> None:
    events = _messages(observation, "bob")
    events[0] = events[0]._replace(intact=False)


def _cross_partition(observation: Observation) -> None:
    _messages(observation, "ann").append(Message("cat", 1, 200, True))


def _drop_view(observation: Observation) -> None:
    observation.phases[3].events["bob"].pop(0)


def _messages(observation: Observation, name: str) -> list[Any]:
    """Return the mutable list of events that `name` received during the partition."""
    return observation.phases[4].events[name]


CORRUPTIONS: Final = (
    _drop_message,
    _duplicate_message,
    _reorder_messages,
    _corrupt_payload,
    _cross_partition,
    _drop_view,
)


@pytest.mark.parametrize("corrupt", CORRUPTIONS)
def test_comparison_detects_corrupted_observation(
    corrupt: Callable[[Observation], None],
) -> None:
    script = SCRIPTS["partition"]
    intact, broken = (run_simulated("simulator", script, all_unisono=True) for _ in range(2))
    _assert_matches(broken, facts(intact), set())
    corrupt(broken)
    with pytest.raises(AssertionError):
        _assert_matches(broken, facts(intact), set())
