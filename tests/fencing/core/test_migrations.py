"""Runs that end in a migration. Both VMs start on host 2, and host 1 is asked."""

import asyncio
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import pytest

from tests.fencing.core import test_evidence
from tests.fencing.core.machines import OUTSIDE
from tests.fencing.core.simulation import CONFIRMATION_SECONDS, History, Violation
from tests.fencing.core.test_evidence import ALL, Script
from tests.fencing.core.test_ownership import BOTH, move, play, restart, unfenceable
from tests.mutants.fencing import MIGRATIONS
from tests.simulation.model_cluster import ModelCluster
from unisono._base.errors import UsageError
from unisono.fencing.core.backend import Outcome
from unisono.fencing.core.operations import HostFenced, Operation
from unisono.fencing.daemon.host_group import HostGroup
from unisono.fencing.wire.protocol import OFF, ON
from unisono.replication.takeover.evidence import Reading
from unisono.replication.takeover.sources import WatchedHost

pytestmark = pytest.mark.long
with_and_without_hook = pytest.mark.parametrize("hooks", [(), BOTH])
two_and_three_hosts = pytest.mark.parametrize("hosts", [2, 3])


async def move_outside(s: Script) -> None:
    await move(s, OUTSIDE)


async def abort_migration(s: Script, target: int) -> None:
    s.vm.starting.append(target)
    s.world.notify(target)
    await asyncio.sleep(0.5)
    s.vm.starting.clear()
    s.vm.ended_on.add(target)
    s.world.notify(target)
    await asyncio.sleep(0.5)


async def move_while_source_falls_silent(s: Script) -> None:
    """Migrate the VM to host 1, which cannot become its owner."""
    moving = asyncio.create_task(s.world.move(s.vm, 1, 3))
    await asyncio.sleep(1)
    s.hosts[2].kill()
    await moving
    await asyncio.sleep(1)


async def empty_and_reinstall(s: Script, number: int, way: str = "stopped") -> None:
    """Take a host away, and bring it back with libvirt only, where no probe finds it."""
    await move(s, 1)
    if way == "stopped":
        await s.stop_daemon(number)
    await s.lose(number)
    if way != "stopped":
        await {"confirmed": s.confirmer.confirm, "retired": s.confirmer.retire}[way](
            f"host{number}"
        )
    s.world.firewalled.add(number)
    s.reinstall(number)


async def migrate_to_reinstalled_host(s: Script, number: int) -> None:
    s.world.firewalled.add(number)
    s.reinstall(number)
    await move(s, number)
    assert s.places == [number]


async def check_that_the_vm_must_be_confirmed(s: Script) -> None:
    """Check that a VM that is off counts as off only on an administrator's word."""
    assert await s.status() is Outcome.FAILED
    assert "`unisono fence confirm --vm vm1`" in s.lines[-1]
    await s.confirmer.confirm_machine("vm1")
    assert await s.status() is Outcome.IS_OFF


async def check_that_no_fencing_helps(s: Script, number: int) -> None:
    await asyncio.sleep(5)
    assert await s.status() is Outcome.FAILED
    s.fence(number)
    await asyncio.sleep(5)
    await check_that_the_vm_must_be_confirmed(s)


async def check_that_the_vm_is_outside(s: Script) -> None:
    await s.list_machines(1)  # which may omit it, but must not show it as off
    assert await s.explain("vm1", 1) is Outcome.FAILED
    assert "migrate it back" in s.lines[-1]


async def read_power_state(history: History, host: WatchedHost) -> Reading:
    return Reading(is_off=host.node not in history._world.powered)


@contextmanager
def delayed_confirmations() -> Iterator[None]:
    """Hold up the confirmations that daemons have decided to send, until the block ends."""
    commit, is_released, delayed = HostGroup.commit, asyncio.Event(), []

    async def delay(group: HostGroup, *operations: Operation, **options: bool) -> None:
        if any(isinstance(each, HostFenced) for each in operations):
            delayed.append(operations)
            await is_released.wait()
        await commit(group, *operations, **options)

    with patch.object(HostGroup, "commit", delay):
        yield
    is_released.set()
    assert delayed


@two_and_three_hosts
def test_confirmation_in_flight_does_not_cover_a_migration(hosts: int) -> None:
    async def script(s: Script) -> None:
        await move(s, 1)
        with delayed_confirmations():
            s.fence(2)
            await asyncio.sleep(5)
            await migrate_to_reinstalled_host(s, 2)
        await check_that_no_fencing_helps(s, 2)

    play(script, (), hosts)


@two_and_three_hosts
def test_fencing_that_is_read_late_does_not_cover_a_migration(hosts: int) -> None:
    """The history cannot be read until after the migration, and dates the fencing too late."""

    async def script(s: Script) -> None:
        await move(s, 1)
        s.world.history_lost_at = s.cluster.now
        s.fence(2)
        await asyncio.sleep(5)
        await migrate_to_reinstalled_host(s, 2)
        s.world.reveal_history()
        await check_that_no_fencing_helps(s, 2)

    play(script, (), hosts)


@two_and_three_hosts
def test_migration_does_not_hold_up_the_other_vms_of_a_fenced_host(hosts: int) -> None:
    async def script(s: Script) -> None:
        await move(s, 1)
        s.world.history_lost_at = s.cluster.now
        s.fence(2)
        await asyncio.sleep(5)
        await move_outside(s)
        s.world.reveal_history()
        await asyncio.sleep(5)
        assert await s.explain("vm2", 1) is Outcome.IS_OFF
        assert await s.status() is Outcome.FAILED

    play(script, (), hosts)


@two_and_three_hosts
def test_fencing_of_a_silent_target_does_not_end_the_run(hosts: int) -> None:
    """The hosts cannot tell this from a migration out of the cluster."""

    async def script(s: Script) -> None:
        await move(s, 1)
        s.hosts[2].kill()
        await move(s, 2)
        await asyncio.sleep(1)
        s.fence(2)
        await asyncio.sleep(5)
        await check_that_the_vm_must_be_confirmed(s)

    play(script, (), hosts)


@two_and_three_hosts
@pytest.mark.parametrize("seconds", [0, CONFIRMATION_SECONDS])
def test_host_that_stays_off_does_not_account_for_a_vm_outside(hosts: int, seconds: int) -> None:
    """Unlike a history, a fence agent provides new evidence with every reading."""

    async def script(s: Script) -> None:
        await move(s, 1)
        await s.lose(2)
        await asyncio.sleep(5)
        await move_outside(s)
        await asyncio.sleep(2 * CONFIRMATION_SECONDS)
        await check_that_the_vm_is_outside(s)

    with patch.object(History, "read", read_power_state):
        test_evidence.play(script, (), hosts, confirmation_seconds=seconds, kind=ModelCluster)


@pytest.mark.parametrize("is_clean", [False, True])
def test_fence_agent_does_not_end_a_run_on_a_silent_target(is_clean: bool) -> None:
    async def script(s: Script) -> None:
        await move(s, 1)
        if is_clean:
            await s.stop_daemon(2)
        s.hosts[2].kill()
        await move(s, 2)
        await s.lose(2)
        await asyncio.sleep(5)
        await check_that_the_vm_must_be_confirmed(s)

    with patch.object(History, "read", read_power_state):
        play(script, ())


@pytest.mark.parametrize("command", ["confirm", "retire"])
def test_word_about_a_host_does_not_end_a_migration(command: str) -> None:
    """The hosts cannot tell a VM outside the cluster from one that died on a reinstalled host."""

    async def script(s: Script) -> None:
        await move(s, 1)
        s.fence(2)
        await asyncio.sleep(10)
        await move_outside(s)
        assert "vm1" not in s.confirmer.explain("host2")
        await getattr(s.confirmer, command)("host2")
        await check_that_the_vm_is_outside(s)
        assert "vm1 has migrated" in s.confirmer.explain_machine("vm1")

    play(script)


@with_and_without_hook
def test_confirmation_of_a_vm_lasts_until_it_leaves_again(hooks: Collection[int]) -> None:
    async def script(s: Script) -> None:
        with pytest.raises(UsageError, match="no request for vm1 waits for a migration"):
            await s.confirmer.confirm_machine("vm1")
        await move_outside(s)
        s.world.stop(s.vm, *s.vm.instances)
        await s.confirmer.confirm_machine(s.vm.uuid.upper())
        await restart(s, 1, 2)
        assert await s.status() is Outcome.IS_OFF
        assert not unfenceable(s)
        assert await s.ask(ON) is Outcome.DONE
        await move_outside(s)
        await check_that_the_vm_is_outside(s)

    play(script, hooks)


def test_earlier_fencing_does_not_account_for_a_vm_outside() -> None:
    """The fenced host returns with its hook, so it cannot have received the VM."""

    async def script(s: Script) -> None:
        await move(s, 1)
        s.fence(2)
        await asyncio.sleep(10)
        await move_outside(s)
        s.boot(2)
        await asyncio.sleep(10)
        await check_that_the_vm_is_outside(s)

    play(script)


def test_renewed_confirmation_does_not_cover_a_later_migration() -> None:
    """The other host could renew the confirmation from its history after a restart."""

    async def script(s: Script) -> None:
        s.fence(3)
        await asyncio.sleep(5)
        s.world.firewalled.add(3)
        s.reinstall(3)
        await move(s, 3)
        await restart(s, 2)
        assert await s.status() is Outcome.FAILED
        s.fence(3)
        await asyncio.sleep(5)
        await check_that_the_vm_must_be_confirmed(s)

    test_evidence.play(script)


@pytest.mark.parametrize(
    ("way", "hooks"),
    [("stopped", BOTH), ("confirmed", BOTH), ("confirmed", ()), ("retired", BOTH)],
)
def test_confirming_a_reinstalled_target_does_not_end_the_run(
    way: str, hooks: Collection[int]
) -> None:
    async def script(s: Script) -> None:
        await empty_and_reinstall(s, 2, way)
        await move(s, 2)
        s.vm.defined.discard(1)
        for _ in range(2):
            assert await s.status() is Outcome.FAILED
            assert "`unisono fence confirm --vm vm1`" in s.lines[-1]
            await restart(s, 1)
        s.world.power_off(2)
        await s.confirmer.confirm("host2")
        await check_that_the_vm_must_be_confirmed(s)

    play(script, hooks)


@pytest.mark.parametrize("has_ended", [False, True])
def test_reinstalled_target_ends_the_run_only_by_reporting_it(has_ended: bool) -> None:
    async def script(s: Script) -> None:
        await empty_and_reinstall(s, 2)
        s.hosts[1].kill()
        await move(s, 2)
        await restart(s, 1)
        assert await s.status() is Outcome.FAILED
        if has_ended:
            s.world.stop(s.vm, *s.vm.instances)
        s.boot(2)
        if has_ended:
            await asyncio.sleep(5)
            await check_that_the_vm_must_be_confirmed(s)
        assert await s.ask(OFF) is Outcome.DONE

    play(script)


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_migration_stays_open_after_a_power_failure(
    order: tuple[int, int],
) -> None:
    """The target may announce itself before the source has contributed its stored table."""

    async def script(s: Script) -> None:
        await empty_and_reinstall(s, 2)
        await move(s, 2)
        await asyncio.sleep(3)
        await s.lose(1)
        s.world.power_off(2)
        for number in order:
            s.boot(number)
            await asyncio.sleep(3)
        await check_that_the_vm_must_be_confirmed(s)

    play(script)


def test_confirmed_target_that_falls_silent_is_not_confirmed_anew() -> None:
    async def script(s: Script) -> None:
        await move(s, 1)
        await s.lose(2)
        s.reinstall(2)
        await s.confirmer.confirm("host2")
        await move(s, 2)
        s.world.firewalled.add(2)
        await asyncio.sleep(5)
        assert await s.status() is Outcome.FAILED

    play(script)


def test_chain_of_migrations_is_followed_through_a_silent_host() -> None:
    async def script(s: Script) -> None:
        await move(s, 1)
        s.hosts[2].kill()
        await move(s, 2)
        s.hosts[3].kill()
        await move(s, 3)
        await restart(s, 2)
        assert await s.status() is Outcome.FAILED
        s.start_daemon(3)
        assert await s.ask(OFF) is Outcome.DONE

    play(script, (), 3)


@with_and_without_hook
@pytest.mark.parametrize("restarted", [(2,), (2, 1), (1, 2)])
def test_run_that_ends_before_its_source_returns_is_accounted_for(
    hooks: Collection[int], restarted: Collection[int]
) -> None:
    async def script(s: Script) -> None:
        await move_while_source_falls_silent(s)
        s.world.stop(s.vm, *s.vm.instances)
        await asyncio.sleep(1)
        await restart(s, *restarted)
        assert await s.status() is Outcome.IS_OFF

    play(script, hooks)


def test_run_is_followed_back_to_a_source_that_never_reported_its_leaving() -> None:
    async def script(s: Script) -> None:
        await move_while_source_falls_silent(s)
        await s.lose(2)
        await s.confirmer.confirm("host2")
        s.reinstall(2)
        await move(s, 2)
        assert await s.status() is Outcome.FAILED
        s.boot(2)
        assert await s.ask(OFF) is Outcome.DONE

    play(script)


@pytest.mark.parametrize("is_source_lost_first", [False, True])
def test_run_is_followed_onwards_while_its_owner_is_silent(is_source_lost_first: bool) -> None:
    async def script(s: Script) -> None:
        await s.stop_daemon(3)
        await s.lose(3)
        s.reinstall(3)
        s.cluster.start(3)
        await asyncio.sleep(3)
        await move_while_source_falls_silent(s)
        if is_source_lost_first:
            await s.lose(2)
        await move(s, 3)
        await restart(s, 1)
        await s.lose(2)
        await s.confirmer.confirm("host2")
        assert await s.status() is Outcome.FAILED
        assert "confirm --vm vm1" in s.lines[-1]

    play(script, ALL, 3)


def test_run_that_leaves_the_cluster_while_its_owner_is_silent_stays_open() -> None:
    async def script(s: Script) -> None:
        await move_while_source_falls_silent(s)
        await move_outside(s)
        await s.lose(2)
        await s.confirmer.confirm("host2")
        await check_that_the_vm_is_outside(s)

    play(script)


@with_and_without_hook
def test_second_copy_that_has_stopped_does_not_explain_a_migration(hooks: Collection[int]) -> None:
    async def script(s: Script) -> None:
        await s.world.start(s.vm, 1)
        await asyncio.sleep(1)
        s.world.stop(s.vm, *(each for each in s.vm.instances if each.host == 1))
        await asyncio.sleep(1)
        await move_outside(s)
        await check_that_the_vm_is_outside(s)

    play(script, hooks)


@with_and_without_hook
def test_second_copy_can_leave_while_its_host_is_silent(hooks: Collection[int]) -> None:
    async def script(s: Script) -> None:
        await move(s, 1)
        await s.world.start(s.vm, 2)
        await asyncio.sleep(1)
        s.hosts[2].kill()
        await asyncio.sleep(1)
        s.world.stop(s.vm, *(each for each in s.vm.instances if each.host == 1))
        await asyncio.sleep(1)
        await move_outside(s)
        await restart(s, 2)
        await check_that_the_vm_is_outside(s)

    play(script, hooks)


def test_target_becomes_the_owner_once_a_silent_source_is_confirmed() -> None:
    async def script(s: Script) -> None:
        await move_while_source_falls_silent(s)
        await s.lose(2)
        await s.confirmer.confirm("host2")
        s.world.stop(s.vm, *s.vm.instances)
        assert await s.ask(ON) is Outcome.DONE
        assert s.places == [1]

    play(script)


@pytest.mark.parametrize("hooks", [(), ALL])
def test_source_that_was_cut_off_does_not_reopen_its_migration(hooks: Collection[int]) -> None:
    async def script(s: Script) -> None:
        await move(s, 3)
        moving = asyncio.create_task(s.world.move(s.vm, 2, 5))
        await asyncio.sleep(1)
        s.isolate(3)
        await moving
        await asyncio.sleep(1)
        s.world.stop(s.vm, *s.vm.instances)
        s.cluster.heal()
        await asyncio.sleep(5)
        assert await s.status() is Outcome.IS_OFF

    play(script, hooks, 3)


def test_run_that_was_admitted_but_never_reported_can_leave() -> None:
    async def script(s: Script) -> None:
        assert await s.ask(OFF) is Outcome.DONE
        assert await s.world.start(s.vm, 1)
        s.hosts[1].kill()
        await move_outside(s)
        await restart(s, 1)
        await check_that_the_vm_is_outside(s)

    play(script)


def test_failed_start_does_not_revive_an_old_migration() -> None:
    async def script(s: Script) -> None:
        await move(s, 1)
        assert await s.ask(OFF) is Outcome.DONE
        await abort_migration(s, 2)
        await restart(s, 1, 2)
        assert await s.status() is Outcome.IS_OFF

    play(script)


def test_owner_can_leave_again_after_another_host_has_had_the_last_run() -> None:
    async def script(s: Script) -> None:
        await move_while_source_falls_silent(s)
        s.world.stop(s.vm, *s.vm.instances)
        await restart(s, 2)
        assert await s.status() is Outcome.IS_OFF
        s.hosts[2].kill()
        assert await s.world.start(s.vm, 2)
        await move_outside(s)
        await restart(s, 2)
        await check_that_the_vm_is_outside(s)

    play(script, ())


@with_and_without_hook
def test_earlier_run_with_a_higher_number_does_not_end_a_migration(hooks: Collection[int]) -> None:
    """Only host 1 knows of its own run, so host 2 does not count that when it runs the VM again."""

    async def script(s: Script) -> None:
        assert await s.ask(OFF) is Outcome.DONE
        await s.stop_daemon(2)
        assert await s.world.start(s.vm, 1)
        await asyncio.sleep(1)
        await s.lose(1)
        await restart(s, 2)
        assert s.hosts[2].confirmer is not None
        await s.hosts[2].confirmer.confirm("host1")
        assert await s.world.start(s.vm, 2)
        await asyncio.sleep(1)
        await move_outside(s)
        s.boot(1)
        await asyncio.sleep(5)
        await check_that_the_vm_is_outside(s)

    play(script, hooks)


@pytest.mark.parametrize("is_stopped_first", [True, False])
def test_unseen_run_on_another_host_counts_once_it_has_left(is_stopped_first: bool) -> None:
    async def script(s: Script) -> None:
        if is_stopped_first:
            await s.stop_daemon(1)
        s.world.stop(s.vm, *s.vm.instances)
        await asyncio.sleep(1)
        if not is_stopped_first:
            await s.stop_daemon(1)
        await s.world.start(s.vm, 1)
        await move_outside(s)
        await restart(s, 1)
        await check_that_the_vm_is_outside(s)

    play(script, (), 3)


def test_later_confirmation_survives_a_merge_with_an_older_table() -> None:
    async def script(s: Script) -> None:
        await empty_and_reinstall(s, 2)
        await move(s, 2)
        s.hosts[3].kill()
        s.world.power_off(2)
        await asyncio.sleep(1)
        await s.confirmer.confirm("host2")
        await s.confirmer.confirm_machine("vm1")
        s.hosts[1].kill()
        await restart(s, 3)
        await restart(s, 1)
        assert await s.status() is Outcome.IS_OFF

    play(script, ALL, 3)


@with_and_without_hook
def test_vm_outside_the_cluster_is_not_off_until_it_has_returned(hooks: Collection[int]) -> None:
    """Neither an earlier aborted migration nor a later one accounts for it."""

    async def script(s: Script) -> None:
        await abort_migration(s, 1)
        await move_outside(s)
        s.vm.defined.add(2)
        for number in BOTH:
            await abort_migration(s, number)
            await restart(s, number)
            assert await s.status() is Outcome.FAILED
            assert "migrate it back" in s.lines[-1]
        assert unfenceable(s) == ["vm1"]
        await move(s, 1)
        assert await s.ask(OFF) is Outcome.DONE

    play(script, hooks)


def test_vm_that_has_moved_for_good_is_listed_as_on_until_it_is_confirmed() -> None:
    async def script(s: Script) -> None:
        s.hosts[2].kill()
        await move_outside(s)
        s.vm.defined.clear()
        await restart(s, 2)
        assert await s.explain("vm1", 1) is Outcome.FAILED
        assert await s.list_machines(1) == {"vm1": True, "vm2": True}
        assert unfenceable(s) == ["vm1"]
        s.world.stop(s.vm, *s.vm.instances)
        await s.confirmer.confirm_machine("vm1")
        assert await s.explain("vm1", 1) is Outcome.IS_OFF
        assert not unfenceable(s)

    play(script)


@pytest.mark.parametrize("is_clean", [False, True])
def test_ordinary_migration_leaves_no_doubt(is_clean: bool) -> None:
    async def script(s: Script) -> None:
        await move(s, 1)
        await move(s, 2)
        if is_clean:
            s.world.stop(s.vm, *s.vm.instances)
            await s.stop_daemon(2)
        else:
            s.fence(2)
        assert await s.ask(OFF) is Outcome.DONE

    play(script)


KILLERS: dict[str, Callable[[], None]] = {
    "fencing-ends-migrations": partial(test_word_about_a_host_does_not_end_a_migration, "confirm"),
    "arrival-ends-migrations": partial(
        test_vm_outside_the_cluster_is_not_off_until_it_has_returned, ()
    ),
    "second-copy-is-an-heir": partial(
        test_second_copy_that_has_stopped_does_not_explain_a_migration, ()
    ),
    "heir-is-ignored": test_run_that_leaves_the_cluster_while_its_owner_is_silent_stays_open,
    "admission-is-ignored": test_run_that_was_admitted_but_never_reported_can_leave,
    "higher-run-ends-migrations": partial(
        test_earlier_run_with_a_higher_number_does_not_end_a_migration, BOTH
    ),
}


@pytest.mark.mutant
def test_mutants_are_killed() -> None:
    for mutant in MIGRATIONS:
        with mutant.applied(), pytest.raises(Violation, match="survives"):
            KILLERS[mutant.name]()
