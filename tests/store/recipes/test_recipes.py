"""The manual's recipes keep their promises under faults. The campaign `recipes` runs more seeds."""

import asyncio
import signal
from pathlib import Path

import pytest

from tests.store.recipes import page, processes, simulated
from unisono.store.state.catalog import Catalog
from unisono.store.state.job_queue import QueueState


def test_asyncio_sample_is_what_the_simulator_runs() -> None:
    assert page.ASYNCIO_SAMPLE in simulated.Run.code


@pytest.mark.long
def test_simulated_rolling_restart_goes_unnoticed() -> None:
    simulated.run(0, ["restart"] * 3).check_undisturbed()


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_rolling_restarts_of_real_members_go_unnoticed(tmp_path: Path) -> None:
    async with processes.running(tmp_path) as fleet:
        for node in processes.NODES * 2:
            await fleet.rush(node)
            status, _ = await asyncio.to_thread(fleet.member(node).stop)
            assert status == 0
            await fleet.start_members(node)
    fleet.users.check_undisturbed()
    print(fleet.users.events)


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_recipes_survive_frozen_and_killed_processes(tmp_path: Path) -> None:
    async with processes.running(tmp_path) as fleet:
        await fleet.rush(1)
        for number, seconds in (signal.SIGSTOP, 12), (signal.SIGCONT, 0):
            for process in fleet.hosts[1], fleet.member(1).process:
                process.send_signal(number)
            await asyncio.sleep(seconds)
        await fleet.rush(2)
        fleet.users.on_crash(2)
        await processes.kill(fleet.hosts[2])
        await fleet.start_host(2)
        await fleet.rush(3)
        fleet.store.kill(*fleet.store.numbers)
        await fleet.start_members(*processes.NODES)
    print(fleet.users.events, fleet.users.errors)


@pytest.mark.slow
@pytest.mark.mutant
@pytest.mark.timeout(600)
def test_check_finds_reservations_that_outlive_their_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(QueueState, "has_lease", lambda *_: False)
    monkeypatch.setattr(Catalog, "check_invariants", lambda _: None)  # they would notice first
    with pytest.raises(AssertionError, match="a job was lost"):
        all(simulated.run(seed, ["crash"] * 6) for seed in range(20))
