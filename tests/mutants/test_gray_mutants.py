"""Tests that the availability checkers catch every mutant of the health monitor."""

import pytest

from tests.mutants.gray import GRAY, GrayCase
from tests.simulation.gray.cluster import gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono.testing.simulator.checkers import Violation

each_case = pytest.mark.parametrize("case", GRAY, ids=[case.mutant.name for case in GRAY])


def run(case: GrayCase) -> None:
    cluster = gray_cluster(case.size, Deployment("knet", case.failover_ms, token_ms=case.token_ms))
    cluster.form()
    for fault in case.faults:
        change = cluster.restore if fault[0] == "-" else cluster.degrade
        change(fault.removeprefix("-"))
        cluster.wait(3)
    cluster.wait(18)


@pytest.mark.mutant
@pytest.mark.long
@each_case
def test_mutant_is_caught_by_gray_faults(case: GrayCase) -> None:
    with case.mutant.applied(), pytest.raises(Violation) as caught:
        run(case)
    assert caught.value.name == case.checker


@pytest.mark.slow
@each_case
def test_same_faults_pass_without_the_mutant(case: GrayCase) -> None:
    run(case)
