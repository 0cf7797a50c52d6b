"""Tests of host daemons that hang or replay the log, on a simulated cluster."""

import asyncio
from collections.abc import Collection

import pytest

from tests.fencing.core.runs import Run
from tests.fencing.core.simulation import CONFIRMATION_SECONDS, Simulation, two_node
from tests.support.hanging import HungNodes
from unisono.fencing.core.backend import Outcome
from unisono.fencing.wire.protocol import OFF, STATUS


def test_restarted_daemon_does_not_repeat_an_old_power_command() -> None:
    simulation = Simulation(1, hosts=3, machines=1)
    (machine,) = simulation.world.machines

    async def main() -> None:
        simulation.repair()
        await asyncio.sleep(1)
        host = machine.host
        assert host is not None
        assert await simulation.request(OFF, machine.name, [1])
        await simulation.world.start(machine, host)
        simulation.hosts[host].kill()
        simulation.start_daemon(host)
        await asyncio.sleep(2)
        assert machine.host == host

    simulation.cluster.run(main())


@pytest.mark.long
def test_hung_daemon_that_never_announced_itself_blocks_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The host was fenced. Its next daemon hangs from the start, and is then cut off."""
    simulation, hung = Simulation(1, hosts=3, machines=1), HungNodes(monkeypatch)
    simulation.confirmation_seconds = CONFIRMATION_SECONDS
    (machine,) = simulation.world.machines

    async def main() -> None:
        simulation.repair()
        await asyncio.sleep(2.5)
        assert await simulation.request(OFF, machine.name, [1])
        simulation.fence(3)
        result = await simulation.request(STATUS, machine.name, [1])
        assert result is not None and result.outcome is Outcome.IS_OFF
        hung.add(3)
        simulation.world.firewalled.add(3)
        simulation.power_on(3)
        simulation.start_daemon(3)
        await simulation.world.start(machine, 3)
        await asyncio.sleep(2)
        simulation.isolate(3)
        await asyncio.sleep(2)
        assert await simulation.explain(machine.name, 1) is Outcome.FAILED

    simulation.cluster.run(main())


@pytest.mark.long
def test_hung_daemon_blocks_only_the_start_of_its_own_vms(monkeypatch: pytest.MonkeyPatch) -> None:
    simulation, hung = Simulation(1, hosts=3, machines=2), HungNodes(monkeypatch)
    for number, machine in enumerate(simulation.world.machines, 1):
        machine.instances[0].host, machine.defined = number, {number}

    async def main() -> None:
        simulation.install_hooks([3])
        simulation.repair()
        await asyncio.sleep(1)
        hung.add(1)
        await asyncio.sleep(5)
        assert not await simulation.world.start(simulation.world.machines[0], 3)
        assert await simulation.world.start(simulation.world.machines[1], 3)

    simulation.cluster.run(main())


class RunWithHangs(Run):
    """A run in which host daemons also hang, alone or on top of another fault."""

    def __init__(self, seed: int, hung: HungNodes) -> None:
        super().__init__(seed)
        self.hung = hung

    def _break(self, number: int) -> None:
        victim = self.random.choice((number, *self.hosts))
        self.log("fault", f"the daemon of host{victim} hangs")
        self.hung.add(victim)
        if self.random.random() < 0.6:
            super()._break(number)

    def repair_except(self, off: Collection[int]) -> None:
        self.hung.clear()
        super().repair_except(off)


@pytest.mark.long
@pytest.mark.parametrize("seed", [0])
def test_responses_are_correct_while_daemons_hang(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    run = RunWithHangs(seed, HungNodes(monkeypatch))
    with two_node():
        run.cluster.run(run.main())
    assert run.answers


@pytest.mark.long
def test_lone_daemon_neither_answers_nor_admits_while_its_ring_hangs() -> None:
    """Its log commits without any message, while the other hosts go on without it."""
    simulation = Simulation(1, hosts=3, machines=1)
    (machine,) = simulation.world.machines
    machine.defined = {1, 2, 3}

    async def main() -> None:
        simulation.install_hooks([1, 2, 3])
        simulation.repair()
        await asyncio.sleep(2.5)
        assert await simulation.request(OFF, machine.name, [1])
        for number in (2, 3):
            await simulation.stop_daemon(number)
        assert await simulation.explain(machine.name, 1) is Outcome.IS_OFF
        simulation.cluster.pause(1)
        outcome = asyncio.create_task(simulation.explain(machine.name, 1))
        await asyncio.sleep(2)
        assert not outcome.done()
        assert not await simulation.world.start(machine, 1)
        simulation.cluster.resume(1)
        await outcome

    simulation.cluster.run(main())
