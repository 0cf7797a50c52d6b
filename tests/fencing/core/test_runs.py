"""Hosts on a simulated cluster: whatever breaks, every answer is true, and none is missing."""

import asyncio
from collections.abc import Callable

import pytest

from tests.fencing.core.runs import run
from tests.fencing.core.stage import Stage
from tests.support.seeds import five_thousand_seeds
from unisono._fencing.core.backend import Outcome
from unisono._fencing.wire.protocol import OFF, REBOOT

SEEDS = [pytest.param(seed, marks=pytest.mark.long if seed > 1 else ()) for seed in range(1, 14)]


@pytest.mark.parametrize("seed", SEEDS)
def test_hosts_when_they_are_lost_while_machines_move_then_every_answer_is_true(seed: int) -> None:
    assert run(seed).answers


class Reboots(Stage):
    """Requests about one machine, where nothing breaks."""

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


def test_machine_when_off_and_a_reboot_is_to_start_it_then_it_runs() -> None:
    course = Reboots(1)
    course.cluster.run(course.main())


@five_thousand_seeds
def test_hosts_when_thousands_of_seeds_are_run_then_every_answer_is_true(
    seeds: range, record_property: Callable[[str, object], None]
) -> None:
    record_property("seeds", len(seeds))
    record_property("answers", sum(run(seed).answers for seed in seeds))
