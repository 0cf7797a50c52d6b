"""VMs that no host lists any more cost nothing, and only the newest keep their records."""

import asyncio
from collections.abc import Iterable
from unittest.mock import AsyncMock, patch

import pytest

from tests.fencing.core.machines import VirtualMachine
from tests.fencing.core.test_evidence import ALL, Script, play
from tests.simulation.model_cluster import ModelCluster
from unisono.fencing.core import machine_records, prediction
from unisono.fencing.core.backend import Outcome
from unisono.fencing.core.decision import PowerState, decide
from unisono.fencing.core.names import list_all, resolve
from unisono.fencing.core.operations import HostInventory, Listing, MachinesForgotten
from unisono.fencing.core.records import Records
from unisono.fencing.daemon.host_group import HostGroup
from unisono.fencing.limits import FENCING_GONE_MAX
from unisono.fencing.wire.protocol import OFF, STATUS


@pytest.fixture
def keep_two(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_records, "FENCING_GONE_MAX", 2)


def report(records: Records, node: int, *machines: Listing, migrated: Iterable[str] = ()) -> None:
    inventory = HostInventory(node, 0, 0, "", [*machines], is_guarded=True, migrated=(*migrated,))
    records.apply(inventory, node)


def run_and_delete(records: Records, node: int, names: Iterable[str]) -> None:
    report(records, node, *(Listing(name, name, PowerState.ON) for name in names))
    report(records, node)


def forget(records: Records, node: int) -> list[str]:
    """Let a host ask to drop every record, and return those that remain."""
    records.apply(MachinesForgotten([*records.machines.records]), node)
    return [*records.machines.records]


@pytest.mark.usefixtures("keep_two")
def test_only_its_holder_drops_a_record_and_only_an_old_one_of_a_gone_vm() -> None:
    records, saved = Records(), Listing("saved", "saved", PowerState.SAVED)
    report(records, 1, Listing("open", "open", PowerState.ON))
    report(records, 1, migrated=["open"])
    report(records, 3, saved)
    run_and_delete(records, 1, "abcd")
    assert [vm.name for vm in list_all(records.machines, [1, 3])] == ["open", "saved"]
    assert records.machines.find_held(1) == {"open", "c", "d"}
    assert forget(records, 2) == ["open", "saved", *"abcd"]
    assert forget(records, 1) == forget(records, 3) == ["open", "saved", *"cd"]


@pytest.mark.usefixtures("keep_two")
def test_obsolete_vm_does_not_get_its_name_back() -> None:
    records = Records()
    report(records, 2, Listing("web", "obsolete", PowerState.OFF))
    report(records, 1, Listing("web", "new", PowerState.ON))
    run_and_delete(records, 1, "abc")
    assert forget(records, 1) == ["obsolete", "new", "b", "c"]
    assert resolve(records.machines, "web", [1, 2]) == ["new"]


@pytest.mark.usefixtures("keep_two")
@pytest.mark.parametrize("is_snapshot", [False, True])
def test_outdated_table_does_not_push_out_the_newest_records(is_snapshot: bool) -> None:
    records = Records()
    run_and_delete(records, 1, "ab")
    snapshot, table = [*records.snapshot()], records.split_table()
    run_and_delete(records, 1, "cd")
    assert forget(records, 1) == ["c", "d"]
    if is_snapshot:
        records.merge(snapshot)
    for part in () if is_snapshot else table:
        records.apply(part, 2)
    assert forget(records, 2) == ["c", "d"]


def group_of(s: Script, number: int) -> HostGroup:
    group = s.hosts[number].group
    assert group is not None
    return group


def count_records(s: Script) -> list[int]:
    return [len(group_of(s, number).cluster.records.machines.records) for number in ALL]


async def run_jobs(s: Script, numbers: Iterable[int]) -> None:
    """Run transient VMs on host 2, one after the other."""
    for number in numbers:
        job = VirtualMachine(number, 2)
        job.instances = []
        s.world.machines.append(job)
        assert await s.world.start(job, 2)
        await asyncio.sleep(0.3)
        job.defined.clear()
        s.world.stop(job, job.instances[0])
        await asyncio.sleep(0.3)
    await asyncio.sleep(3)


@pytest.mark.long
@pytest.mark.usefixtures("keep_two")
def test_newest_gone_vms_answer_and_none_is_listed() -> None:
    async def script(s: Script) -> None:
        await run_jobs(s, range(10, 14))
        assert count_records(s) == [4] * 3
        assert sorted(await s.list_machines(1)) == ["vm1", "vm2"]
        for action, outcome in ((OFF, Outcome.DONE), (STATUS, Outcome.IS_OFF)):
            results = [await s.request(action, f"vm{number}", [1]) for number in (11, 12, 13)]
            assert [each and each.outcome for each in results] == [Outcome.FAILED, outcome, outcome]
        await s.lose(2)
        assert s.hosts[1].backend is not None
        assert sorted(s.hosts[1].backend.find_unfenceable()) == ["vm1", "vm2"]

    play(script, ALL, kind=ModelCluster)


@pytest.mark.long
@pytest.mark.usefixtures("keep_two")
def test_host_keeps_a_record_until_it_has_stored_that_it_gave_the_vm_up() -> None:
    async def script(s: Script) -> None:
        with patch.object(group_of(s, 2).file, "save", AsyncMock(return_value=False)):
            await run_jobs(s, range(10, 13))
            assert count_records(s) == [5] * 3
        await asyncio.sleep(3)
        assert count_records(s) == [4] * 3

    play(script, kind=ModelCluster)


@pytest.mark.slow
def test_work_does_not_follow_16000_deleted_vms() -> None:
    """Count the decisions of a round of monitoring, and the records that a start transfers."""

    async def count_decisions(s: Script) -> int:
        backend = s.hosts[1].backend
        assert backend is not None
        with patch.object(prediction, "decide", wraps=decide) as counter:
            assert len((await backend.inventory()).machines) == 2
            assert not backend.find_unfenceable() and not backend.find_conflicts()
        return counter.call_count

    async def script(s: Script) -> None:
        fresh, aged = await count_decisions(s), Records()
        run_and_delete(aged, 2, (f"job{number}" for number in range(16_000)))
        for number in ALL:
            machines = group_of(s, number).cluster.records.machines
            machines.records = aged.machines.records | machines.records
        assert await count_decisions(s) == fresh > 0
        await asyncio.sleep(4)
        assert count_records(s) == [FENCING_GONE_MAX + 2] * 3
        assert len(group_of(s, 2).cluster.records.hosts[2].held) <= FENCING_GONE_MAX + 2

    play(script, ALL, kind=ModelCluster)
