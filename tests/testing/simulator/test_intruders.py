"""Restored, copied and foreign members in the replication simulator."""

from math import inf

import pytest

from tests.mutants.intruders import INTRUDERS
from tests.mutants.mutant import Mutant
from tests.simulation.replication.intruders import KINDS, IntruderRun, run_intruder_seed
from tests.simulation.replication.pair_scenarios import start
from tests.simulation.replication.plan import Action
from tests.simulation.replication.run import run_seed as run_replication_seed
from unisono.replication.protocol.configuration import Authority
from unisono.testing.simulator.checkers.checker import Violation


def run_seeds(kind: str, count: int) -> None:
    for number in range(count):
        run_intruder_seed(number * len(KINDS) + KINDS.index(kind))


@pytest.mark.parametrize("kind", KINDS)
def test_majority_outlasts_intruders(kind: str) -> None:
    run_seeds(kind, 3)


def test_drill_stops_although_a_hung_disk_hid_the_majority_at_first() -> None:
    run = IntruderRun(0, 2)
    run.isolate([3])
    run.start([3], run.prepare("restored", [3]))
    run.expect_service([3])
    run.cluster.disturb(1, Action.DELAY_DISK, inf)
    run.isolate(())
    run.wait(2.5)
    run.cluster.disturb(1, Action.REPAIR, 0)
    run.expect_service()
    assert [*run.refused] == [3]


@pytest.mark.parametrize("seconds", [-100_000, -500, 100_000])
@pytest.mark.parametrize("is_drill", [True, False], ids=["drill", "recovery"])
def test_wrong_clock_does_not_decide_who_stops(seconds: int, is_drill: bool) -> None:
    run, old = IntruderRun(0, 3), [1, 2, 3]
    run.wait(600)
    run.stop(old)
    run.start(old if is_drill else [], 3)
    run.wait()
    run.isolate([4])
    run.cluster.disturb(4, Action.SET_CLOCK, seconds)
    run.start([4], run.prepare("forced", [4]))
    run.rightful = old if is_drill else [4]
    run.expect_service([4])
    run.start(old, 3)
    run.wait()
    run.isolate(())
    run.expect_service()
    assert sorted(run.refused) == ([4] if is_drill else old)


def test_unrelated_clusters_keep_serving_and_report_each_other() -> None:
    run, others = IntruderRun(0, 3), [4, 5, 6]
    run.isolate(others)
    run.start(others, 3)
    run.expect_service(others)
    run.isolate(())
    for wiped in (1, 4):
        run.stop([wiped])
        run.cluster.alter_disk(wiped, Action.WIPE)
        run.start([wiped], 3)
        run.expect_service(range(1, 7))
    for host, strangers in ((2, others), (5, run.rightful)):
        member = run.cluster.hosts[host].member
        assert member is not None
        assert {node for node, _ in member.core.mismatches} >= {*strangers[1:]}
    assert run.cluster.read(4) == run.cluster.read(5) != run.cluster.read(1)


@pytest.mark.parametrize("action", [Action.RESTORE, Action.FORCE_NEW_CLUSTER])
def test_survivor_of_two_voters_outlasts_a_drill_on_the_other(
    action: Action, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, refused = start(Authority.FENCING), list[int]()
    monkeypatch.setattr(run, "on_refused", lambda host, _: refused.append(host))
    run.fail_over("kill", 2)
    assert run.cluster.back_up(2)
    run.cluster.seed_cluster(2, action)
    run.cluster.partition({2: 1})
    run.cluster.start(2, 1)
    run.wait(3)
    run.cluster.partition({})
    run.wait(3)
    run.expect_service(1)
    assert refused == [2]


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("mutant", INTRUDERS, ids=lambda mutant: mutant.name)
def test_campaign_finds_the_mutant(mutant: Mutant) -> None:
    with mutant.applied(), pytest.raises(Violation):
        run_seeds(INTRUDERS[mutant], 200)


@pytest.mark.parametrize("seed", [916700727, 980133317])
def test_member_stops_if_its_other_voters_have_joined_another_cluster(seed: int) -> None:
    """A spare has taken its place there, so it would wait for a majority forever."""
    run_replication_seed(seed)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("size", [1, 2, 3])
def test_copies_that_have_met_their_originals_never_continue_alone(
    size: int, restarts: bool
) -> None:
    run, copies = IntruderRun(0, size), [*range(size + 1, 2 * size + 1)]
    run.start(copies, run.prepare("copies", copies))
    run.expect_service(copies)
    run.stop(copies if restarts else ())
    run.isolate(copies)
    run.start(copies, size)
    with pytest.raises(Violation, match="do not serve"):
        run.expect_service(copies)
    run.isolate(())
    run.expect_service([*run.rightful, *copies])
