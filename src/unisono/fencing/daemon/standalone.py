"""The backend of a host without cluster mode.

The host answers for every VM whose process it has. It vouches for any other VM only if that VM's
last run ended here and every known host agrees, or if it has been told that it is alone.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from unisono._base.errors import UsageError
from unisono.fencing.core.admission import DropReason
from unisono.fencing.core.backend import (
    AMBIGUOUS_TEXT,
    Focus,
    Inventory,
    Machine,
    Outcome,
    Result,
    find,
)
from unisono.fencing.core.last_runs import LastRun, LastRuns, Run, StoredRuns
from unisono.fencing.daemon.hypervisors.hypervisor import (
    Ending,
    Hypervisor,
    HypervisorError,
    Stopped,
)
from unisono.fencing.daemon.local_backend import (
    MIGRATED,
    LocalBackend,
    LocatedVm,
    Reading,
    find_ending,
)
from unisono.fencing.daemon.report_exchange import ReportChannel
from unisono.fencing.daemon.waiting import wait_until_set
from unisono.fencing.wire.protocol import DEVSTATUS, EXPLAIN, HOSTLIST, ON

if TYPE_CHECKING:
    from unisono.fencing.daemon.report_exchange import ReportExchange

POLL_SECONDS: Final = 2.0
"""Interval between scans without an event. QEMU without libvirt starts without one.

A cancelled migration has none either. A VM that dies before a scan has seen it stay counts as
migrated, and cannot be fenced, so a longer interval would cost availability.
"""
PAUSE_SECONDS_MIN: Final = 0.02
"""Minimum pause between two background scans, which any machine on the link can trigger."""
ROLL_CALL_SECONDS: Final = 10.0
ADVICE: Final = (
    'if no other host can run this host\'s VMs, set single_host = "yes" in section fence_virtd'
)
_DOUBTS: Final = {
    Run.UNSEEN: f"this host has not seen it run; {ADVICE}",
    Run.STARTED: f"this host does not know how its last run ended; {ADVICE}",
    Run.ENDED: "",
    Run.MIGRATED: MIGRATED,
    Run.ELSEWHERE: "its last known run was on another host, which must answer for it",
}
_UNHEARD: Final = (
    "there are other hosts, but none has reported its VMs: run this release of "
    f"unisono-fenced on them and admit UDP port 1229, or {ADVICE}"
)


class StandaloneBackend(LocalBackend):
    """A `Backend` that keeps track of its VMs' runs. It is alone until `join` is called."""

    def __init__(self, hypervisors: Sequence[Hypervisor], stored: StoredRuns | None = None) -> None:
        super().__init__(hypervisors)
        self.start_on_reboot = False
        self.shares_requests = False
        """Whether other hosts receive the same multicast requests.

        An agent takes the first response, so this host then stays silent instead of failing.
        """
        self.find_warning: Callable[[], str] = lambda: ""
        """Returns what a monitor request must warn of, or ""."""
        self._runs = LastRuns(stored or StoredRuns(), self.mark_running_elsewhere)
        self._exchange: ReportExchange | None = None
        self._stopped: dict[str, Stopped] = {}
        """What is needed to recreate the transient VMs that this backend has powered off."""
        self._is_stale = asyncio.Event()
        self.watch(self._is_stale.set)

    def join(
        self,
        channel: ReportChannel,
        seed: bytes,
        keys: Iterable[bytes],
        drop: Callable[[DropReason], None],
    ) -> None:
        """Allow for other hosts from now on, or update the listeners' keys."""
        from unisono.fencing.daemon.report_exchange import ReportExchange  # slow to import

        if self._exchange is None:
            self._exchange = ReportExchange(self._runs, channel, seed, self._is_stale.set, drop)
        self._exchange.set_keys(keys)
        channel.refresh()
        self._is_stale.set()

    def leave(self) -> None:
        """Assume from now on that there are no other hosts."""
        if self._exchange is not None:
            self._exchange.close()
            self._exchange = None

    @property
    def knows_other_hosts(self) -> bool:
        """Whether there is evidence of another host with the same key or VMs."""
        has_evidence = self.shares_requests or self._runs.stored.has_met_host
        return has_evidence and self._exchange is not None

    async def track_runs(self, save: Callable[[], None]) -> None:
        """Scan the hypervisors, report to the other hosts and call `save`, until cancelled."""
        while True:
            self._is_stale.clear()
            queries = self._exchange.take_queries() if self._exchange else []
            save()  # another host's report must not wait for a hypervisor that hangs
            await self._read()
            if self._exchange is not None:
                self._exchange.publish(queries)
            for identity, record in list(self._runs.records.items()):
                if record.run is Run.STARTED and identity not in self._runs.processes:
                    with suppress(HypervisorError):
                        is_saved = identity in self._runs.inventory.saved
                        await self._settle(record, record.machine._replace(is_on=is_saved))
            save()
            await asyncio.sleep(PAUSE_SECONDS_MIN)
            await wait_until_set(self._is_stale, POLL_SECONDS)

    async def watch_hosts(self) -> None:
        """Look for hosts that have fallen silent, until cancelled."""
        while True:
            await self._call_roll()
            await asyncio.sleep(ROLL_CALL_SECONDS)

    async def _call_roll(self) -> None:
        if self._exchange is not None:
            await self._exchange.call_roll()

    async def retire(self, address: str, *, is_sure: bool) -> str:
        """Stop waiting for the host at an address; see `ReportExchange.retire`."""
        if self._exchange is None:
            raise UsageError("this host waits for no other, because single_host is set")
        return await self._exchange.retire(address, is_sure=is_sure)

    def find_unfenceable(self) -> dict[str, str]:
        """Return the reason, by name, for each VM that is this host's to fence but cannot be."""
        runs, found = self._runs, {}
        inventory, errors = runs.inventory, "; ".join(runs.inventory.errors)
        listed = {vm.identity for vm in inventory.machines}
        if errors:
            listed.update(key for key, each in runs.records.items() if each.run is Run.STARTED)
        for identity in sorted(listed):
            record, reason = runs.records[identity], inventory.refusals.get(identity)
            if not reason and identity not in runs.processes:
                objection = self._exchange.predict_objection(record) if self._exchange else ""
                doubt = errors or self._judge(record) or objection
                reason = "" if self._is_left_to_other_host(record) else doubt
            if reason:
                found[record.name] = reason
        return found | self._find_ambiguous()

    def _find_ambiguous(self) -> dict[str, str]:
        """Return the error for each name that a request could not resolve to one VM."""
        copies = [vm for scan in self._reading.scans.values() for vm in scan.machines]
        counts = Counter(key for vm in copies for key in {vm.name, vm.identity})
        shared = {vm.name for vm in copies if max(counts[vm.name], counts[vm.identity]) > 1}
        conflicts = self.find_conflicts()
        return {
            name: AMBIGUOUS_TEXT if name in conflicts else vm.reason
            for name in sorted(shared)
            if isinstance(vm := self._reading.locate(name), Result)
        }

    def _is_left_to_other_host(self, record: LastRun) -> bool:
        """Return True if a host that replies will answer for the VM, or name it in its checks."""
        if record.is_local or self._exchange is None:
            return False
        return self._exchange.is_claimed(record)

    def find_conflicts(self) -> dict[str, str]:
        """Return a warning for each name that several VMs of this host have."""
        names = Counter(vm.name for vm in self._runs.inventory.machines)
        text = "{} refers to different VMs on this host: undefine the obsolete one, or rename one"
        return {name: text.format(name) for name, count in names.items() if count > 1}

    def find_vanished(self, target: str) -> Machine | None:
        """Return a VM that has run here and that no hypervisor lists, such as a transient one."""
        records = [each for each in self._runs.records.values() if self._owner(each)]
        latest = {record.name: record for record in records}  # an open migration may be older
        machines = (x.machine for x in records if latest[x.name] is x or x.name != target)
        found = find(Inventory(tuple(machines)), target)
        return found if isinstance(found, Machine) else None

    def may_be_on(self, machine: Machine) -> bool:
        """Return the state for a list, which cannot express "may be running elsewhere"."""
        record = self._runs.records.get(machine.identity)
        return machine.is_on or self.knows_other_hosts or not record or bool(self._judge(record))

    # -- Backend interface -------------------------------------------------------------------------

    async def preview(self, action: int, target: str, request: str = "") -> Result:
        """Look up the VM, and return SILENT if another host may have to answer for it."""
        if not target or action in (DEVSTATUS, HOSTLIST, EXPLAIN):  # these claim no power state
            return Result(Outcome.DONE)
        vm = await self._find(target)
        if isinstance(vm, Result):
            return vm
        if not vm.has_process:
            if self.shares_requests:
                if doubt := await self._find_doubt(vm, is_start=action == ON):
                    return Result(Outcome.SILENT, doubt)
            elif await self._find_local_doubt(vm) == MIGRATED:
                return Result(Outcome.SILENT, MIGRATED)
        return Result(Outcome.DONE)

    async def execute(self, action: int, target: str, request: str = "", only: str = "") -> Result:
        """Execute a request. A monitor request also checks that the other hosts reply."""
        if action != DEVSTATUS:
            return await super().execute(action, target, request, only)
        await self._call_roll()
        result = await super().execute(action, target, request, only)
        return result._replace(reason=result.reason or self.find_warning())

    async def find_failing(self) -> set[str]:
        """Check that the other hosts reply, and return the hypervisors that do not."""
        return (await asyncio.gather(super().find_failing(), self._call_roll()))[0]

    async def release(self, request: str) -> None:
        """Do nothing, because these hosts do not coordinate their responses."""

    async def close(self) -> None:
        """Wait for pending operations, and close the hypervisors and the channel."""
        await super().close()
        if self._exchange is not None:
            self._exchange.close()

    # -- Runs --------------------------------------------------------------------------------------

    def _choose_lane(self, focus: Focus | None) -> None:
        """Use one lane, because `LastRuns` follows one scan at a time."""

    async def _scan_all(self, focus: Focus | None) -> Reading:
        self._runs.begin_scan()
        reading = await super()._scan_all(focus)
        if reading.inventory != self._runs.inventory:
            self._is_stale.set()
        self._runs.finish_scan(reading.inventory, reading.processes)
        self._stopped = {
            identity: stopped
            for identity, stopped in self._stopped.items()
            if (record := self._runs.records.get(identity)) and record.run is Run.ENDED
        }
        return reading

    async def _find(self, target: str) -> LocatedVm | Result:
        vm = await super()._find(target)
        if not isinstance(vm, Result) or vm.outcome is not Outcome.UNKNOWN:
            return vm
        machine = self.find_vanished(target)
        if machine and (owner := self._owner(self._runs.records[machine.identity])):
            return LocatedVm(machine, (owner,), (), ())
        # `unknown = "off"` turns UNKNOWN into "off".
        may_be_dropped = self._exchange is not None and self._runs.others.may_have_dropped_vm
        is_doubted = self.knows_other_hosts or may_be_dropped
        return vm._replace(outcome=Outcome.FAILED) if is_doubted else vm

    async def _stop(self, vm: LocatedVm) -> tuple[Hypervisor, Stopped]:
        if not vm.has_process and (doubt := await self._find_doubt(vm)):
            raise HypervisorError(f"the VM is saved here but may be running elsewhere: {doubt}")
        owner, stopped = await super()._stop(vm)
        if stopped.was_stopped or stopped.has_migrated:
            # Destroying one end of a migration erases the hypervisor's own record of it.
            run = Run.ENDED if stopped.was_stopped else Run.MIGRATED
            self._runs.set_run(vm.machine.identity, run, owner.location)
            self._stopped[vm.machine.identity] = stopped
            self._is_stale.set()
        return owner, stopped

    async def _start(self, vm: LocatedVm) -> None:
        record = self._runs.records.get(vm.machine.identity)
        last = self._owner(record) if record else None
        if last is None or last not in vm.owners or vm.running:
            await super()._start(vm)
        elif vm.machine in self._runs.inventory.machines:
            await last.start(vm.machine)
        else:
            await last.start(vm.machine, self._stopped.get(vm.machine.identity))

    async def _reboot_stopped_vm(self, vm: LocatedVm, stopped: Stopped) -> Result:
        result = await super()._reboot_stopped_vm(vm, stopped)
        if result.outcome is not Outcome.DONE or not self.start_on_reboot:
            return result
        if doubt := await self._find_doubt(vm, is_start=True):
            return result._replace(reason=f"{result.reason}: {doubt}")
        return await self._on(vm._replace(has_process=False))

    def _owner(self, record: LastRun) -> Hypervisor | None:
        """Return the hypervisor that last ran the VM, if it is still configured."""
        owners = (each for each in self._hypervisors if each.location == record.location)
        return None if record.run is Run.UNSEEN else next(owners, None)

    async def _settle(self, record: LastRun, machine: Machine) -> None:
        """Ask the hypervisor how the VM's last run ended; raise HypervisorError on failure."""
        identity, owner, before = machine.identity, self._owner(record), record.run
        if owner is None:
            self._runs.set_run(identity, Run.UNSEEN)
            return
        ending = await find_ending(owner, machine)
        run = {Ending.HERE: Run.ENDED, Ending.MIGRATED: Run.MIGRATED}.get(ending, before)
        if record.run is before is not run and record.location == owner.location:
            self._runs.set_run(identity, run)
            self._is_stale.set()

    # -- Evidence ----------------------------------------------------------------------------------

    async def _find_doubt(self, vm: LocatedVm, *, is_start: bool = False) -> str:
        if (doubt := await self._find_local_doubt(vm)) or self._exchange is None:
            return doubt
        record = self._runs.records.get(vm.machine.identity) or LastRun("", "")
        if objection := await self._exchange.find_objection(record, is_start=is_start):
            return objection
        now = await self._find(vm.machine.identity)  # it may have migrated here in the meantime
        if isinstance(now, Result):
            return now.reason
        return "it has just been started" if now.has_process else await self._find_local_doubt(now)

    async def _find_local_doubt(self, vm: LocatedVm) -> str:
        record = self._runs.records.get(vm.machine.identity) or LastRun("", "")
        if vm.errors or not record.is_local:
            return await super()._find_doubt(vm) or self._judge(record)
        try:
            await self._settle(record, vm.machine)  # again, in case a run went unnoticed
        except HypervisorError as error:
            return str(error)
        return self._judge(record)

    def _judge(self, record: LastRun) -> str:
        """Return why the record does not entitle this host to vouch for the VM, or ""."""
        if self._exchange is None:
            return MIGRATED if record.run is Run.MIGRATED else ""
        is_unheard = self.shares_requests and not self._runs.stored.has_met_host
        is_unheard |= self._runs.others.is_unidentified
        return _DOUBTS[record.run] or (_UNHEARD if is_unheard else "")
