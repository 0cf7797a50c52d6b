"""Single runs of the AIS services."""

from collections import Counter

from tests.ais.client.faulty_runs import run_with_faults
from tests.ais.client.hostile_runs import run_with_hostile_user
from tests.ais.daemon import test_recovery, test_sealed_members, test_simulated
from tests.ais.services import test_fuzz, test_random, test_series
from unisono.testing import Cluster

sealed_group = test_sealed_members.test_replaying_attacker_never_enters_a_view


def faults(kind: type[Cluster], seed: int) -> Counter[str]:
    return run_with_faults(seed, kind).confirmed


def hostile(kind: type[Cluster], seed: int) -> Counter[str]:
    run = run_with_hostile_user(seed, kind)
    return run.outcomes + Counter(crossings=run.consent.crossings)


def recovery(seed: int) -> None:
    checks = (
        test_recovery.test_dist_13_replicas_converge_after_partitions_and_restarts,
        test_recovery.test_acknowledged_write_is_never_lost,
        test_simulated.test_committed_increments_survive_repeated_partitions,
    )
    checks[seed % len(checks)](seed)


def requests(seed: int) -> None:
    test_random.test_random_requests_keep_replicas_equal_and_match_dry_run(seed)
    test_series.test_run_is_equivalent_to_individual_requests(range(5 * seed, 5 * seed + 5))


def fuzz(seed: int) -> None:
    test_fuzz.attack(test_fuzz.KINDS[seed % len(test_fuzz.KINDS)], str(seed), 500)
