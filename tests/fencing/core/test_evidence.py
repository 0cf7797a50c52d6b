"""Scripted situations on a simulated cluster. `Simulation` also checks every response."""

import asyncio
import errno
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest

from tests.fencing.core.machines import VirtualMachine
from tests.fencing.core.simulation import CONFIRMATION_SECONDS, Simulation
from tests.simulation.model_cluster import ModelCluster
from unisono._base.errors import UsageError
from unisono.fencing.core.backend import Outcome, Result
from unisono.fencing.daemon.cluster import ClusterBackend
from unisono.fencing.daemon.confirmation import CHECK_SECONDS, Confirmer
from unisono.fencing.daemon.host_group import HEARTBEAT_INTERVAL_SECONDS, SAVE_SECONDS
from unisono.fencing.wire.protocol import OFF, ON, REBOOT, STATUS
from unisono.testing import Cluster
from unisono.testing.simulator.cluster import engine_settings

pytestmark = pytest.mark.long
ALL = (1, 2, 3)


class Script(Simulation):
    """Hosts with the VM `vm1`, which is defined on the first three and runs on host 2."""

    def __init__(self, hosts: int = 3, kind: type[Cluster] = Cluster) -> None:
        super().__init__(1, hosts=hosts, machines=2, kind=kind)
        for machine in self.world.machines:
            machine.instances[0].host, machine.defined = 2, {*ALL}
        self.vm: VirtualMachine = self.world.machines[0]

    @property
    def confirmer(self) -> Confirmer:
        assert self.hosts[1].confirmer is not None
        return self.hosts[1].confirmer

    @property
    def places(self) -> list[int]:
        return [instance.host for instance in self.vm.instances]

    async def ask(self, action: int) -> Outcome:
        result = await self.request(action, "vm1", [1])
        return Outcome.SILENT if result is None else result.outcome

    async def status(self) -> Outcome:
        """Return the status of the VM, after checking that the list agrees."""
        outcome = await self.explain("vm1", 1)
        listed = await self.list_machines(1)
        is_gone = not self.vm.instances and not self.vm.defined & self.world.powered
        assert listed.get("vm1", False if is_gone else None) == (outcome is not Outcome.IS_OFF)
        return outcome

    async def lose(self, number: int) -> None:
        self.power_off(number)
        await asyncio.sleep(3)

    def boot(self, number: int) -> None:
        self.power_on(number)
        self.start_daemon(number)

    async def resume_vm_on_host_2(self) -> None:
        """Boot host 2 so that probes do not find it, and start the VM there."""
        self.world.firewalled.add(2)
        self.boot(2)
        await asyncio.sleep(3)
        await self.world.start(self.vm, 2)
        assert self.places == [2]

    async def swap_host_2_for_3(self) -> None:
        """Reboot host 3, which forgets all, into a partition with everything except host 2."""
        self.power_off(3)
        self.hosts[3].disk.files.clear()
        self.cluster.heal()
        self.isolate(2)
        self.boot(3)
        await asyncio.sleep(3 + CHECK_SECONDS)
        assert self.hosts[1].group is not None and self.hosts[1].group.is_available


def play(
    script: Callable[[Script], Awaitable[None]],
    hooks: Collection[int] = (),
    hosts: int = 3,
    *,
    confirmation_seconds: int = CONFIRMATION_SECONDS,
    kind: type[Cluster] = Cluster,
) -> None:
    simulation = Script(hosts, kind)
    simulation.confirmation_seconds = 0 if len(hooks) == hosts else confirmation_seconds

    async def main() -> None:
        simulation.install_hooks(hooks)
        simulation.repair()
        await asyncio.sleep(2.5)  # the fencing history has been read once
        await script(simulation)

    try:
        simulation.cluster.run(main())
    except BaseException as error:
        error.add_note("\n".join(simulation.lines))
        raise
    assert not simulation.world.violations


@pytest.mark.parametrize("hooks", [(), ALL])
def test_stopped_daemon_clears_its_host_only_with_the_hook(hooks: Collection[int]) -> None:
    async def script(s: Script) -> None:
        await s.stop_daemon(3)
        await s.world.move(s.vm, 3, 0.1)
        assert s.places == [2 if hooks else 3]
        assert await s.status() is (Outcome.DONE if hooks else Outcome.FAILED)
        if hooks:
            assert await s.ask(OFF) is Outcome.DONE

    play(script, hooks)


@pytest.mark.parametrize("hooks", [(), ALL])
def test_administrators_confirmation_lasts_until_the_host_returns(hooks: Collection[int]) -> None:
    async def script(s: Script) -> None:
        await s.lose(2)
        assert await s.status() is Outcome.FAILED
        await s.confirmer.confirm("host2")
        assert await s.status() is Outcome.IS_OFF
        assert await s.ask(ON) is Outcome.FAILED  # it last ran on that host
        s.fence(2)  # a source must not replace it with one that expires
        for host in (1, 3):
            s.hosts[host].kill()
            s.start_daemon(host)
        await asyncio.sleep(2 * CONFIRMATION_SECONDS)
        assert await s.status() is Outcome.IS_OFF
        await s.resume_vm_on_host_2()
        s.isolate(2)
        await asyncio.sleep(3)
        assert await s.status() is Outcome.FAILED

    play(script, hooks, kind=ModelCluster)


@pytest.mark.parametrize("seconds", [0, CONFIRMATION_SECONDS])
@pytest.mark.parametrize("hooks", [(1, 3), ALL])
def test_source_clears_a_host_without_the_hook_only_for_the_stated_time(
    hooks: Collection[int], seconds: int
) -> None:
    """Host 2 boots with its network still broken, and tries to autostart the VM."""

    async def script(s: Script) -> None:
        s.fence(2)
        await asyncio.sleep(3 + CHECK_SECONDS)
        assert await s.status() is (Outcome.IS_OFF if 2 in hooks or seconds else Outcome.FAILED)
        assert await s.world.start(s.world.machines[1], 1)  # its recorded runs have ended
        s.world.firewalled.add(2)
        s.world.powered.add(2)
        await asyncio.sleep(seconds)
        assert await s.world.start(s.vm, 2) == (2 not in hooks)
        assert await s.status() is (Outcome.IS_OFF if 2 in hooks else Outcome.FAILED)
        assert 2 in hooks or any("host2, which has no active libvirt hook" in x for x in s.lines)

    play(script, hooks, confirmation_seconds=seconds, kind=ModelCluster)


def test_fence_agent_keeps_a_host_without_the_hook_cleared_while_it_is_off() -> None:
    async def script(s: Script) -> None:
        s.world.has_fence_agent = True
        s.hosts[1].kill()
        s.start_daemon(1)
        await asyncio.sleep(3)
        s.fence(2)
        assert await s.ask(OFF) is Outcome.DONE
        for _ in range(2 * CONFIRMATION_SECONDS):
            await asyncio.sleep(1)
            assert await s.status() is Outcome.IS_OFF

    play(script, kind=ModelCluster)


@pytest.mark.parametrize("is_request", [False, True])
def test_host_fenced_with_a_message_in_flight_is_confirmed(is_request: bool) -> None:
    """The message commits only in the next view, which starts well after the fencing."""

    async def script(s: Script) -> None:
        s.world.delays[2] = 0
        for delay_us in range(400, 1200, 50):
            host = s.hosts[2]
            assert host.group is not None and host.backend is not None
            if is_request:
                host.requests.add(asyncio.create_task(ask_status(host.backend)))
            else:
                host.group.local.is_stale.set()  # triggers a heartbeat
            await asyncio.sleep(delay_us / 1e6)
            s.fence(2)
            await asyncio.sleep(3 + CHECK_SECONDS)
            assert await s.status() is Outcome.IS_OFF, f"fenced after {delay_us} us"
            s.repair()
            await asyncio.sleep(3 + CHECK_SECONDS)

    async def ask_status(backend: ClusterBackend) -> None:
        await backend.execute(STATUS, "vm1")

    play(script)


@pytest.mark.parametrize("gap", [0.6, 0.9])
def test_hosts_fenced_in_quick_succession_are_confirmed(gap: float) -> None:
    """The second failure delays the new ring, and a view that still lists both comes first."""

    async def script(s: Script) -> None:
        s.fence(2)
        await asyncio.sleep(gap)
        s.fence(4)
        await asyncio.sleep(5 + CHECK_SECONDS)
        assert await s.status() is Outcome.IS_OFF

    play(script, hosts=5)


@pytest.mark.parametrize("hooks", [(), ALL])
@pytest.mark.parametrize("confirmation", ["missing", "in flight", "committed"])
def test_fencing_does_not_count_after_time_in_a_minority(
    confirmation: str, hooks: Collection[int]
) -> None:
    """Host 2 returns and starts the VM while host 1 is away, and host 3 then forgets that."""

    async def script(s: Script) -> None:
        await s.lose(2)
        s.fence(2)
        if confirmation == "committed":
            await asyncio.sleep(2 * CHECK_SECONDS)
            assert await s.status() is Outcome.IS_OFF
        s.isolate(1)
        if confirmation == "in flight":
            s.hosts[1].requests.add(asyncio.create_task(confirm(s)))
        await asyncio.sleep(0.1)
        await s.resume_vm_on_host_2()
        await s.swap_host_2_for_3()
        assert await s.status() is Outcome.FAILED
        assert sum("host1: ignoring the last fencing of host2" in line for line in s.lines) == 1
        s.fence(2)
        await asyncio.sleep(2 * CHECK_SECONDS)
        assert await s.status() is Outcome.IS_OFF

    async def confirm(s: Script) -> None:
        with suppress(TimeoutError, UsageError):
            await s.confirmer.confirm("host2")

    play(script, hooks)


def test_fencing_does_not_count_after_time_in_a_majority_without_quorum() -> None:
    """Host 3 has four of the eight votes."""

    def weighted_settings(node: Any, *arguments: Any, **options: Any) -> object:
        settings = engine_settings(node, *arguments, **options)
        votes = {1: 1, 2: 1, 3: 4, 4: 1, 5: 1}
        return replace(
            settings,
            nodes=tuple(replace(each, votes=votes[each.node_id]) for each in settings.nodes),
            quorum=replace(settings.quorum, votes=votes[node], expected_votes=8),
        )

    async def script(s: Script) -> None:
        s.fence(2)
        await asyncio.sleep(3 + CHECK_SECONDS)
        s.cluster.partition([1, 4, 5], [2, 3])
        await asyncio.sleep(3)
        await s.resume_vm_on_host_2()
        await s.swap_host_2_for_3()
        assert await s.status() is Outcome.FAILED

    with patch("unisono.testing.cluster.engine_settings", weighted_settings):
        play(script, hosts=5)


def test_fencing_does_not_count_after_a_pause_that_looks_like_a_majority() -> None:
    """Nodes 4 and 5 have no daemon, so nothing shows host 1 that they went on without it."""

    async def script(s: Script) -> None:
        for number in (4, 5):
            await s.stop_daemon(number)
        s.fence(2)
        await asyncio.sleep(3 + CHECK_SECONDS)
        s.cluster.pause(1)
        await asyncio.sleep(2)
        await s.resume_vm_on_host_2()
        s.isolate(2)
        await asyncio.sleep(2)
        s.hosts[3].kill()
        s.cluster.resume(1)
        await asyncio.sleep(2)
        for number in (3, 4, 5):
            s.start_daemon(number)
        await asyncio.sleep(3 + CHECK_SECONDS)
        assert await s.status() is Outcome.FAILED

    play(script, hosts=5)


def test_minority_does_not_answer_without_a_quorum_provider() -> None:
    def settings_without_provider(*arguments: Any, **options: Any) -> object:
        settings = engine_settings(*arguments, **options)
        return replace(settings, quorum=replace(settings.quorum, votequorum=False))

    async def script(s: Script) -> None:
        assert await s.ask(OFF) is Outcome.DONE
        s.isolate(1)
        await asyncio.sleep(3)
        assert await s.world.start(s.vm, 3)
        assert await s.ask(OFF) is Outcome.SILENT
        assert any("host1: not answering requests: this partition has no" in x for x in s.lines)

    with patch("unisono.testing.cluster.engine_settings", settings_without_provider):
        play(script, ALL)


def test_retirement_survives_time_in_a_minority() -> None:
    async def script(s: Script) -> None:
        await s.lose(2)
        await s.confirmer.retire("host2")
        s.isolate(1)
        await asyncio.sleep(3)
        s.cluster.heal()
        await asyncio.sleep(3)
        assert await s.status() is Outcome.IS_OFF

    play(script)


def test_fencing_does_not_count_if_the_host_outlives_it() -> None:
    async def script(s: Script) -> None:
        s.world.fencings[2] = s.cluster.now  # reported as a success, but without effect
        await asyncio.sleep(2.1 * HEARTBEAT_INTERVAL_SECONDS)
        s.world.firewalled.add(2)
        s.isolate(2)
        await asyncio.sleep(3 + CHECK_SECONDS)
        assert await s.status() is Outcome.FAILED

    play(script)


def test_confirmation_ends_when_the_host_is_reachable_again() -> None:
    async def script(s: Script) -> None:
        s.fence(2)
        assert await s.ask(OFF) is Outcome.DONE
        s.world.powered.add(2)
        await s.world.start(s.vm, 2)
        assert await s.status() is Outcome.FAILED
        s.world.firewalled.add(2)
        await asyncio.sleep(3)  # the fencing history is read again
        assert await s.status() is Outcome.FAILED

    play(script)


@pytest.mark.parametrize(
    "error", [OSError(errno.EMFILE, "Too many open files"), RuntimeError("can't start new thread")]
)
def test_confirmation_is_not_used_while_the_host_cannot_be_probed(error: Exception) -> None:
    async def script(s: Script) -> None:
        s.fence(2)
        assert await s.ask(OFF) is Outcome.DONE
        with patch.object(s.confirmer, "_probe", side_effect=error):
            await asyncio.sleep(CHECK_SECONDS)
            assert s.hosts[1].backend is not None
            result = await s.hosts[1].backend.execute(STATUS, "vm1")
            assert result == Result(Outcome.SILENT, f"cannot check whether node 2 is up: {error}")
        assert await s.status() is Outcome.IS_OFF

    play(script)


def test_saved_image_blocks_until_its_host_is_retired_and_rejoining_undoes_that() -> None:
    async def script(s: Script) -> None:
        s.world.save(s.vm)
        await asyncio.sleep(0.1)
        s.fence(2)
        await asyncio.sleep(4)
        assert await s.explain("vm2", 1) is Outcome.IS_OFF
        assert await s.status() is Outcome.FAILED
        await s.confirmer.retire("host2")
        await asyncio.sleep(CONFIRMATION_SECONDS)
        assert await s.status() is Outcome.IS_OFF
        s.power_on(2)
        await asyncio.sleep(2)
        await s.lose(2)
        assert await s.status() is Outcome.FAILED

    play(script)


def test_power_off_on_one_host_says_nothing_about_a_silent_one() -> None:
    async def script(s: Script) -> None:
        s.hosts[3].kill()
        await s.world.start(s.vm, 3)
        assert await s.ask(OFF) is Outcome.SILENT
        assert s.places == [3]

    play(script)


def test_guarded_host_blocks_only_the_vms_that_it_has_admitted() -> None:
    async def script(s: Script) -> None:
        s.world.delays[3] = 100  # only the hook can announce the VM
        assert await s.world.start(s.vm, 3)
        s.isolate(3)
        await asyncio.sleep(3)
        result = await s.request(OFF, "vm2", [1])
        assert result is not None and result.outcome is Outcome.DONE
        assert await s.ask(OFF) is Outcome.SILENT

    play(script, ALL)


def test_daemon_that_was_partitioned_does_not_rely_on_the_hook() -> None:
    """Host 3 starts the VM while host 1 is away, and the only other record of that is lost."""

    async def script(s: Script) -> None:
        assert await s.ask(OFF) is Outcome.DONE
        s.isolate(1)
        await asyncio.sleep(3)
        assert await s.world.start(s.vm, 3)
        s.hosts[2].kill()
        s.hosts[2].disk.files.clear()
        s.cluster.heal()
        s.isolate(3)
        await asyncio.sleep(3)
        s.start_daemon(2)
        await asyncio.sleep(3)
        assert await s.status() is Outcome.FAILED

    play(script, ALL)


def test_vm_that_evades_every_query_is_not_off() -> None:
    async def script(s: Script) -> None:
        (instance,) = s.vm.instances

        def evade(host: int) -> None:
            if instance.host == host and s.cluster.now < end:
                s.world.switch_over(s.vm, instance, host % 3 + 1)

        end, s.world.before_listing = s.cluster.now + 0.5, evade
        assert await s.status() is Outcome.DONE

    play(script)


def test_names_are_resolved_to_one_uuid() -> None:
    async def script(s: Script) -> None:
        other = s.world.machines[1]
        other.renamed[2] = "vm1"
        assert await s.ask(OFF) is Outcome.FAILED
        other.renamed[2] = s.vm.uuid
        assert await s.explain(s.vm.uuid, 1) is Outcome.FAILED
        other.renamed.clear()
        s.vm.renamed = dict.fromkeys(ALL, "shop")
        assert await s.ask(OFF) is Outcome.FAILED
        assert "renamed to shop" in s.lines[-1]
        assert s.places == [2] == [other.host]
        del s.vm.renamed[3]
        assert await s.ask(OFF) is Outcome.DONE
        assert not s.places

    play(script)


def test_on_uses_the_last_host_even_after_all_daemons_restart() -> None:
    async def script(s: Script) -> None:
        for target in (3, 2):
            await s.world.move(s.vm, target, 0.1)
            s.vm.defined = {*ALL}
            assert await s.ask(OFF) is Outcome.DONE
            await asyncio.sleep(2 * SAVE_SECONDS)  # a request does not wait for the disk
            for host in s.hosts.values():
                host.kill()
            s.repair()
            await asyncio.sleep(1)
            assert await s.ask(ON) is Outcome.DONE
            assert s.places == [target]

    play(script)


@pytest.mark.parametrize("hooks", [(), ALL])
def test_reboot_leaves_exactly_one_instance(hooks: Collection[int]) -> None:
    async def script(s: Script) -> None:
        await s.world.start(s.vm, 1)
        assert await s.ask(REBOOT) is Outcome.DONE
        assert s.places == [2]
        s.world.save(s.vm)
        assert await s.ask(REBOOT) is Outcome.DONE
        assert (s.places, s.vm.host) == ([2], 2)
        for seconds in (0.01, 0.05, 0.1, 0.2, 0.3, 1.0):
            hosts = s.places[0], s.places[0] % 3 + 1
            moving = asyncio.create_task(s.world.move(s.vm, hosts[1], seconds))
            assert await s.ask(REBOOT) is Outcome.DONE
            await moving
            assert s.vm.host in hosts and len(s.places) == 1

    play(script, hooks)
