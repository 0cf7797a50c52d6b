"""A request starts its VM at most once. The simulated hypervisor reports a second start.

Host 1 coordinates, and the VM runs on host 2.
"""

import asyncio
from collections.abc import Collection

import pytest

from tests.fencing.core.test_evidence import ALL, Script, play
from tests.simulation.model_cluster import ModelCluster
from unisono.fencing.core.backend import Outcome
from unisono.fencing.wire.protocol import OFF, ON, REBOOT

pytestmark = pytest.mark.long


async def restart(s: Script, number: int, *, is_clean: bool = False) -> None:
    if is_clean:
        await s.stop_daemon(number)
    s.hosts[number].kill()
    await asyncio.sleep(0.3)
    s.start_daemon(number)


@pytest.mark.parametrize("hooks", [(), ALL])
@pytest.mark.parametrize("is_clean", [False, True])
def test_reboot_succeeds_although_a_third_daemon_restarts(
    hooks: Collection[int], is_clean: bool
) -> None:
    async def script(s: Script) -> None:
        s.world.start_seconds = 1
        for count, delay in enumerate((0, 0.005, 0.02, 0.9), 1):
            reboot = asyncio.create_task(s.ask(REBOOT))
            await asyncio.sleep(delay)
            await restart(s, 3, is_clean=is_clean)
            assert await reboot is Outcome.DONE
            assert s.places == [2] and len(s.world.started_by) == count
            await asyncio.sleep(2)

    play(script, hooks, kind=ModelCluster)


@pytest.mark.parametrize("number", [1, 2])
def test_daemon_finishes_its_part_of_a_reboot_before_it_stops(number: int) -> None:
    """With multicast, any host may be the coordinator."""

    async def script(s: Script) -> None:
        s.world.start_seconds = 3
        reboot = asyncio.create_task(s.ask(REBOOT))
        await asyncio.sleep(0.6)
        await restart(s, number, is_clean=True)
        assert await reboot is Outcome.DONE
        assert s.places == [2]

    play(script, ALL, kind=ModelCluster)


@pytest.mark.parametrize("fault", ["restart", "slow start", "partition"])
def test_reboot_whose_result_is_lost_or_late_is_not_repeated(fault: str) -> None:
    async def script(s: Script) -> None:
        s.world.start_seconds = 21 if fault == "slow start" else 1
        reboot = asyncio.create_task(s.ask(REBOOT))
        await asyncio.sleep(0.6)
        if fault == "restart":
            await restart(s, 2)
        elif fault == "partition":
            s.isolate(2)
            await asyncio.sleep(3)
            s.cluster.heal()
        assert await reboot is (Outcome.DONE if fault == "partition" else Outcome.FAILED)
        await asyncio.sleep(25)
        # The daemon was killed before it had started the VM, which no other host can know.
        assert s.places == ([] if fault == "restart" else [2])

    play(script, kind=ModelCluster)


@pytest.mark.parametrize(("action", "outcome"), [(REBOOT, Outcome.DONE), (ON, Outcome.FAILED)])
def test_vm_that_dies_after_its_start_is_not_started_again(action: int, outcome: Outcome) -> None:
    async def script(s: Script) -> None:
        if action == ON:
            await s.ask(OFF)

        def crash(_host: int) -> None:
            if s.world.started_by and s.vm.instances:
                s.world.stop(s.vm, s.vm.instances[0])

        s.world.before_listing = crash
        assert await s.ask(action) is outcome
        assert not s.places

    play(script, kind=ModelCluster)


@pytest.mark.parametrize("number", ALL)
def test_late_retransmission_is_not_executed_again(number: int) -> None:
    """It may reach another agent that listens on the same port."""

    async def script(s: Script) -> None:
        s.vm.wanted_until = float("inf")
        first = s.hosts[1].backend
        assert first is not None
        assert (await first.execute(REBOOT, "vm1", "key")).outcome is Outcome.DONE
        await restart(s, 1)
        await asyncio.sleep(6)
        backend = s.hosts[number].backend
        assert backend is not None
        assert (await backend.execute(REBOOT, "vm1", "key")).outcome is not Outcome.DONE
        assert (await backend.execute(REBOOT, "vm1", "next")).outcome is Outcome.DONE

    play(script, kind=ModelCluster)
