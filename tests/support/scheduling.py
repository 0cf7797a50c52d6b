"""Divide the tests between xdist's workers, so that the cores stay busy and no daemon starves.

Tests with real daemons spend most of their time waiting, so `make test-all` has more workers than
cores. Simulated tests need only the CPU. They then get one worker per core, at a low priority, and
fill the gaps. The other workers join them once all other tests have been handed out.
"""

import math
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import pytest
from xdist.scheduler import LoadFileScheduling

SIMULATED: Final = (
    "tests/ais/client/test_faulty_runs.py",
    "tests/ais/client/test_hostile_runs.py",
    "tests/ais/client/test_scenarios.py",
    "tests/ais/daemon/test_interrupted_view_change.py",
    "tests/ais/daemon/test_leases.py",
    "tests/ais/daemon/test_slow_disk.py",
    "tests/campaigns/test_campaigns.py::test_campaign_passes_one_seed",
    "tests/cli/test_doctor_faults.py",
    "tests/engine/daemon/test_reload_property.py",
    "tests/engine/net/health/",
    "tests/engine/net/links/",
    "tests/engine/services/",
    "tests/engine/totem/",
    "tests/fencing/core/",
    "tests/mutants/",
    "tests/replication/protocol/",
    "tests/replication/storage/test_damage.py",
    "tests/store/client/test_locks.py",
    "tests/store/integration/test_choice_of_ring.py",
    "tests/store/integration/test_costs.py",
    "tests/store/integration/test_full_disks.py",
    "tests/store/integration/test_leases.py",
    "tests/store/integration/test_linearizability.py",
    "tests/store/integration/test_remote_faults.py",
    "tests/store/integration/test_slow_members.py",
    "tests/store/integration/test_survival.py",
    "tests/store/server/admin/test_members.py",
    "tests/testing/simulator/",
)
"""The most expensive of the tests that run in virtual time, and so cannot fail by being slow."""
SIMULATED_NICENESS: Final = 10
SHARE_PER_NICENESS: Final = 1.25
"""The factor by which Linux gives a thread more of a busy CPU for each step of niceness less."""
SPREAD_ACROSS_WORKERS: Final = (
    "tests/ais/services/test_mutants.py",
    "tests/campaigns/test_campaigns.py::test_campaign_passes_one_seed",
    "tests/engine/net/health/test_monitor.py",
    "tests/fencing/core/",
    "tests/mutants/",
    "tests/engine/services/test_quorum_enumeration.py",
    "tests/testing/simulator/test_cuts.py",
    "tests/testing/simulator/test_run.py",
    "tests/testing/simulator/test_scenarios.py",
    "tests/testing/simulator/test_second_failure.py",
    "tests/testing/simulator/test_shrink.py",
)
"""Tests that may run on any worker. In other files, tests share addresses and stay on one worker.
"""
LONGEST: Final = (
    "tests/interop/fencing/guide/test_guide.py",
    "tests/servers/test_service.py",
    "tests/servers/test_packages.py",
    "tests/upgrade/test_rolling.py",
    "tests/upgrade/test_whole_nodes.py",
    "tests/interop/store/test_two_nodes.py",
    "tests/cli/test_disaster_recovery.py",
    "tests/contrib/test_celery_workers.py",
    "tests/contrib/test_differential.py",
    "tests/contrib/test_patroni.py",
    "tests/interop/engine/test_quorum_device_scenarios.py",
    "tests/interop/engine/test_pacemaker_rounds.py",
    "tests/interop/engine/test_move.py",
    "tests/interop/fencing/test_fencing_cluster.py",
    "tests/interop/fencing/test_fencing_two_hosts.py",
    "tests/interop/engine/test_votequorum.py",
    "tests/interop/fencing/test_pacemaker_guests.py",
    "tests/interop/sam/test_sam.py",
    "tests/interop/engine/test_faults.py",
    "tests/interop/ais/test_ais.py",
    "tests/store/bank/test_bank.py",
    "tests/cli/test_store_alerts.py",
    "tests/store/programs/test_tutorial.py",
    "tests/store/client/test_transfer.py",
    "tests/interop/store/test_member_service.py",
    "tests/interop/fencing/test_acts.py",
    "tests/system/life/test_recycled_pids.py",
)
"""Files that take long for their number of tests. They start first, so that none is left last."""


def _count_cores() -> int:
    return len(os.sched_getaffinity(0))


def lower_priority_if_simulated(item: pytest.Item) -> None:
    """Lower this worker's priority for good, since only root could raise it again."""
    workers = getattr(item.config, "workerinput", {}).get("workercount", 0)
    if workers > _count_cores() and item.nodeid.startswith(SIMULATED):
        os.nice(max(0, SIMULATED_NICENESS - os.nice(0)))


@contextmanager
def share_of(processes: int) -> Iterator[None]:
    """Give this thread as much of a busy CPU as several processes would get, if root runs it.

    This is for a thread that plays several hosts in real time. With the share of one, it falls
    behind their heartbeats as soon as other tests keep the cores busy.
    """
    before = os.getpriority(os.PRIO_PROCESS, 0)
    with suppress(PermissionError):
        os.nice(-round(math.log(processes, SHARE_PER_NICENESS)))
    try:
        yield
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, before)


class Scheduler(LoadFileScheduling):
    """Hands out whole files, and only simulated tests to a worker whose priority is low."""

    def __init__(self, config: pytest.Config, log: Any) -> None:
        super().__init__(config, log)
        self._lowered: set[Any] = set()

    def _split_scope(self, nodeid: str) -> str:
        return nodeid if nodeid.startswith(SPREAD_ACROSS_WORKERS) else super()._split_scope(nodeid)

    def _assign_work_unit(self, node: Any) -> None:
        scopes = [*(file for file in LONGEST if file in self.workqueue), *self.workqueue]
        if self.numnodes > _count_cores():
            scopes = self._restrict(node, scopes)
        if scopes:
            self.workqueue.move_to_end(scopes[0], last=False)
            super()._assign_work_unit(node)
        else:
            node.shutdown()

    def _restrict(self, node: Any, scopes: list[str]) -> list[str]:
        """Return those of `scopes` that `node` should take next."""
        simulated = [scope for scope in scopes if scope.startswith(SIMULATED)]
        others = [scope for scope in scopes if not scope.startswith(SIMULATED)]
        is_last = set(self.nodes) - self._lowered == {node}
        if not others or (simulated and len(self._lowered) < _count_cores() and not is_last):
            self._lowered.add(node)
        return simulated if node in self._lowered else others
