"""Tests of host daemons that hang or replay the log, on a simulated cluster."""

import asyncio

import pytest

from tests.fencing.core.simulation import Simulation
from tests.support.hanging import HungNodes
from unisono._fencing.core.backend import Outcome
from unisono._fencing.wire.protocol import OFF, STATUS


def test_restarted_daemon_does_not_repeat_an_old_power_command() -> None:
    simulation = Simulation(1, hosts=3, machines=1)
    (machine,) = simulation.world.machines

    async def main() -> None:
        simulation.repair()
        await asyncio.sleep(1)
        host = machine.host
        assert host is not None
        assert await simulation.request(OFF, machine.name, [1])
        simulation.world.start(machine, host)
        simulation.hosts[host].kill()
        simulation.start_daemon(host)
        await asyncio.sleep(2)
        assert machine.host == host

    simulation.cluster.run(main())


def test_hung_daemon_that_never_announced_itself_blocks_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The host last left without VMs. Its next daemon hangs from the start, and is then cut off."""
    simulation, hung = Simulation(1, hosts=3, machines=1), HungNodes(monkeypatch)
    (machine,) = simulation.world.machines

    async def main() -> None:
        simulation.repair()
        await asyncio.sleep(1)
        assert await simulation.request(OFF, machine.name, [1])
        host = simulation.hosts[3]
        assert host.group is not None and host.process is not None
        host.group.stop()
        await host.process.wait()
        result = await simulation.request(STATUS, machine.name, [1])
        assert result is not None and result.outcome is Outcome.IS_OFF
        host.kill()
        hung.add(3)
        simulation.start_daemon(3)
        simulation.world.start(machine, 3)
        await asyncio.sleep(2)
        simulation.isolate(3)
        await asyncio.sleep(2)
        assert await simulation.request(STATUS, machine.name, [1]) is None

    simulation.cluster.run(main())
