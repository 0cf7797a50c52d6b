"""Safety and liveness of cluster mode on a simulated cluster with random faults."""

import asyncio
from collections.abc import Callable

import pytest

from tests.fencing.core.runs import run
from tests.fencing.core.simulation import Simulation
from tests.support.seeds import five_thousand_seeds
from unisono._fencing.core.backend import Outcome
from unisono._fencing.wire.protocol import OFF, REBOOT

SEEDS = [
    12,
    *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 5)),
    *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(5, 16) if seed != 12),
]
"""Seed 12 is the cheapest to run."""


@pytest.mark.parametrize("seed", SEEDS)
def test_responses_are_correct_under_random_faults(seed: int) -> None:
    assert run(seed).answers


class Reboots(Simulation):
    """A fault-free simulation that reboots a stopped VM."""

    async def main(self) -> None:
        self.repair()
        await asyncio.sleep(3)
        machine, hosts = self.world.machines[0], [*self.hosts]
        assert await self.request(OFF, machine.name, hosts)
        for starts in (False, True):
            for host in self.hosts.values():
                assert host.backend is not None
                host.backend.start_on_reboot = starts
            result = await self.request(REBOOT, machine.name, hosts)
            assert result is not None and result.outcome is Outcome.DONE
            assert (machine.host is not None) == starts


def test_start_on_reboot_starts_stopped_vm_in_cluster() -> None:
    simulation = Reboots(1)
    simulation.cluster.run(simulation.main())


@five_thousand_seeds
def test_responses_are_correct_for_thousands_of_seeds(
    seeds: range, record_property: Callable[[str, object], None]
) -> None:
    record_property("seeds", len(seeds))
    record_property("answers", sum(run(seed).answers for seed in seeds))
