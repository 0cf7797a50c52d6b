"""Two voters in the replication simulator: scenarios, random runs and mutants."""

from collections.abc import Callable
from unittest.mock import Mock

import pytest

from tests.mutants.mutant import Mutant
from tests.mutants.pair import PAIR
from tests.simulation.replication.pair import NODES, PairRun, run_pair_seed
from tests.simulation.replication.pair_scenarios import SCENARIOS, lose_both, start
from unisono.replication.protocol.configuration import Authority
from unisono.replication.protocol.pair import BOTH_WROTE
from unisono.testing.simulator.checkers.checker import Violation

each_authority = pytest.mark.parametrize(
    "authority", [Authority.DEVICE, Authority.FENCING], ids=["device", "fencing"]
)


@pytest.mark.long
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda each: each.__name__)
def test_scenario(scenario: Callable[[], None]) -> None:
    scenario()


@each_authority
@pytest.mark.parametrize("is_durable", [True, False], ids=["durable", "memory"])
def test_either_node_survives_each_fault(authority: Authority, is_durable: bool) -> None:
    run = PairRun(0, authority, is_durable=is_durable)
    for fault in run.list_survivable_faults():
        for victim in NODES:
            run.recover()
            run.fail_over(fault, victim)


def test_two_voters_without_an_authority_need_both() -> None:
    run = start(Authority.NONE)
    run.do("stop", 2)
    run.expect_refusal(1, "no majority")


def test_spare_replaces_the_lost_voter() -> None:
    run = start(Authority.FENCING)
    run.cluster.start(3, 2)
    run.wait(3)
    run.fail_over("kill", 2)
    run.wait(1)
    view = run.core(1).view
    assert view is not None
    assert [host for host, _ in view.voters] == [1, 3]


@pytest.mark.parametrize("seed", [0, 1])
def test_both_nodes_report_that_both_have_taken_over(seed: int) -> None:
    run = start(Authority.FENCING, seed)
    run.is_fencing_false = True
    refusals: dict[int, str] = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(run, "history", Mock(invoke=run.history.invoke))  # it would see the split
        patch.setattr(run, "on_refused", refusals.__setitem__)
        run.do("cut", 1, 2)
        for host in NODES:
            pair = run.core(host).pair
            assert pair.right is not None
            pair.on_fenced(pair.right)
            run.core(host).on_pair_changed()
        run.expect_service(*NODES)
        assert not any(run.core(host).state.has_split for host in NODES)
        run.do("heal", 1, 5)
        ((loser, reason),) = refusals.items()
        assert BOTH_WROTE in reason
        assert "rolled back" not in reason
        run.expect_service(3 - loser)
        assert run.core(3 - loser).state.has_split
        run.do("wipe", loser)
        run.recover()
        assert not run.core(3 - loser).state.has_split


def test_stale_replica_does_not_ask_to_start_a_peer_that_runs_without_its_data() -> None:
    run = lose_both(Authority.FENCING, "power_off")
    run.do("boot", 2)
    run.expect_refusal(2, "Start 1,")
    run.do("wipe", 1)
    run.do("boot", 1)
    run.expect_refusal(2, "The replica on 1 is running without its data")


@pytest.mark.slow
@each_authority
@pytest.mark.parametrize("victim", NODES)
@pytest.mark.parametrize("fault", ["kill", "power_off", "cut"])
@pytest.mark.parametrize("is_rejoining", [False, True], ids=["takeover", "rejoin"])
def test_fault_at_any_moment_loses_no_write(
    authority: Authority, victim: int, fault: str, is_rejoining: bool
) -> None:
    for moment in range(30):
        run = start(authority, moment)
        run.submit(*NODES)
        run.do("kill", 2)
        if is_rejoining:
            run.expect_service(1)
            run.do("boot", 2)
        run.wait(moment * 0.0007)
        run.do(fault, victim)
        run.submit(*NODES)
        run.wait(1.2)
        run.do("cut", 1)
        for host in NODES:
            run.do("boot", host)
        run.submit(*NODES)
        run.wait(1.2)
        run.recover()


@pytest.mark.long
@pytest.mark.parametrize(
    "seeds", [range(5), pytest.param(range(5, 500), marks=pytest.mark.slow)], ids=["few", "many"]
)
def test_random_faults(seeds: range) -> None:
    for seed in seeds:
        run_pair_seed(seed)


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("mutant", PAIR, ids=lambda mutant: mutant.name)
def test_mutant_fails_its_scenario(mutant: Mutant) -> None:
    with mutant.applied(), pytest.raises(Violation):
        PAIR[mutant]()
