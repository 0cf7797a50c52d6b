"""The backend that controls this host's VMs across all configured hypervisors.

An operation succeeds only after the new power state has been observed. Operations on the same VM
are serialised. If the caller is cancelled, an operation that has started runs to completion and one
that has not is abandoned.

Corresponds to libvirt.c and virt.c in fence-agents' agents/virt/server.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from unisono._fencing.core.backend import Inventory, Machine, Outcome, Result, find
from unisono._fencing.daemon.hypervisors.hypervisor import Hypervisor, HypervisorError, Stopped
from unisono._fencing.limits import (
    FENCING_INVENTORY_SECONDS_MAX,
    FENCING_MACHINES_MAX,
    FENCING_POWER_SECONDS_MAX,
)
from unisono._fencing.wire.protocol import DEVSTATUS, OFF, ON, REBOOT, STATUS

MIGRATED: Final = "the VM has migrated to another host, which must answer for it"
POLL_SECONDS_MIN: Final = 0.01
POLL_SECONDS_MAX: Final = 0.5
"""Bounds of the polling interval after a power operation. The interval doubles on each poll."""


class _Scan(NamedTuple):
    """The inventory of one hypervisor."""

    hypervisor: Hypervisor
    machines: Sequence[Machine]
    errors: tuple[str, ...] = ()


class _LocatedVm(NamedTuple):
    """A VM and the hypervisors that list it."""

    machine: Machine
    owners: tuple[Hypervisor, ...]
    running: tuple[Hypervisor, ...]
    """The hypervisors that run the VM; there can be two during a migration."""
    errors: tuple[str, ...]


class LocalBackend:
    """A `Backend` that combines all local hypervisors."""

    def __init__(self, hypervisors: Sequence[Hypervisor], *, start_on_reboot: bool = False) -> None:
        self.start_on_reboot = start_on_reboot
        self.is_standalone = True
        """True outside cluster mode, where nothing else checks whether a migrated VM runs
        elsewhere.
        """
        self._hypervisors = tuple(hypervisors)
        self._changed: Callable[[], None] = lambda: None
        self._scan_task: asyncio.Task[list[_Scan]] | None = None
        """The scheduled or running inventory scan, shared by all callers that arrive before it
        starts.
        """
        self._scan_started = False
        self._locks: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()
        """One lock per VM, kept only while it is held or awaited."""
        self._tasks: set[asyncio.Task[Result]] = set()
        self._actions: dict[int, Callable[[_LocatedVm], Awaitable[Result]]] = {
            OFF: self._off, ON: self._on, REBOOT: self._reboot,
        }  # fmt: skip

    # -- Backend interface -------------------------------------------------------------------------

    async def inventory(self) -> Inventory:
        """Return all VMs. A VM is on if any hypervisor that lists it is running it."""
        return _merge(await self._read())

    async def preview(self, action: int, target: str, request: str = "") -> Result:
        """Look up the VM, and return SILENT if it has migrated to another host."""
        if not target:
            return Result(Outcome.DONE)
        vm = await self._find(target)
        if isinstance(vm, Result):
            return vm
        has_migrated = not vm.machine.is_on and await _uncertainty(vm) == MIGRATED
        return Result(Outcome.SILENT, MIGRATED) if has_migrated else Result(Outcome.DONE)

    async def execute(self, action: int, target: str, request: str = "") -> Result:
        """Locate the VM, execute the action and verify the resulting state."""
        if action == DEVSTATUS:
            errors = (await self.inventory()).errors
            return Result(Outcome.FAILED, "; ".join(errors)) if errors else Result(Outcome.DONE)
        if action == STATUS:
            vm = await self._find(target)
            return vm if isinstance(vm, Result) else await _status(vm)
        if action not in self._actions:
            return Result(Outcome.FAILED, f"unsupported action {action}")
        started = asyncio.Event()
        task = asyncio.create_task(self._run_power_action(action, target, started))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            if not started.is_set():
                task.cancel()
            raise

    async def release(self, request: str) -> None:
        """Do nothing, because standalone hosts do not coordinate their responses."""

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for changes on any hypervisor."""
        self._changed = changed
        for hypervisor in self._hypervisors:
            hypervisor.watch(changed)

    async def replace(self, hypervisors: Sequence[Hypervisor]) -> None:
        """Switch to a new set of hypervisors, closing removed ones once they are idle."""
        dropped = [hypervisor for hypervisor in self._hypervisors if hypervisor not in hypervisors]
        for hypervisor in set(hypervisors) - set(self._hypervisors):
            hypervisor.watch(self._changed)
        self._hypervisors = tuple(hypervisors)
        self._changed()
        if dropped:
            await self._finish()
        for hypervisor in dropped:
            await hypervisor.close()

    async def close(self) -> None:
        """Wait for pending operations, up to one power timeout, and close the hypervisors."""
        await self._finish()
        for task in [*self._tasks, *([self._scan_task] if self._scan_task else [])]:
            task.cancel()
        for hypervisor in self._hypervisors:
            await hypervisor.close()

    async def _finish(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=FENCING_POWER_SECONDS_MAX)

    # -- Inventory ---------------------------------------------------------------------------------

    async def _read(self) -> list[_Scan]:
        """Return a scan that started after this call; concurrent callers share one."""
        while self._scan_task is not None and self._scan_started:
            await asyncio.wait([self._scan_task])
        if self._scan_task is None:
            self._scan_task = asyncio.create_task(self._scan_all())
        return await asyncio.shield(self._scan_task)

    async def _scan_all(self) -> list[_Scan]:
        self._scan_started = True
        try:
            if len(self._hypervisors) == 1:
                return [await _scan_hypervisor(self._hypervisors[0])]
            return list(await asyncio.gather(*map(_scan_hypervisor, self._hypervisors)))
        finally:
            self._scan_task, self._scan_started = None, False

    async def _find(self, target: str) -> _LocatedVm | Result:
        scans = await self._read()
        inventory = _merge(scans)
        machine = find(inventory, target)
        if isinstance(machine, Result):
            return machine
        copies = [
            (scan.hypervisor, listed.is_on)
            for scan in scans
            for listed in scan.machines
            if _identity(listed) == _identity(machine)
        ]
        owners = tuple(owner for owner, _ in copies)
        running = tuple(owner for owner, is_on in copies if is_on)
        if len(running) > 1 and not machine.uuid:  # with a UUID, it is one migrating VM
            text = f"{len(running)} running VMs have this name and no UUID: assign UUIDs to them"
            return Result(Outcome.FAILED, text)
        return _LocatedVm(machine, owners, running, inventory.errors)

    async def _await_state(self, vm: _LocatedVm, *, is_on: bool) -> Result | None:
        """Poll until the VM reaches the power state; return None, or a failure on timeout."""
        delay = POLL_SECONDS_MIN
        error_message = (
            f"the VM is still {'off' if is_on else 'on'} after {FENCING_POWER_SECONDS_MAX} s"
        )
        try:
            async with asyncio.timeout(FENCING_POWER_SECONDS_MAX):
                while True:
                    scans = [await _scan_hypervisor(hypervisor) for hypervisor in vm.owners]
                    states = [_state(scan, vm.machine) for scan in scans]
                    # The VM is on if any hypervisor runs it, and off only if all of them confirm
                    # it.
                    if (True in states) == is_on and (is_on or None not in states):
                        return None
                    if None in states:
                        errors = (error_text for scan in scans for error_text in scan.errors)
                        error_message = f"the VM's state is unknown: {'; '.join(errors)}"
                    await asyncio.sleep(delay)
                    delay = min(2 * delay, POLL_SECONDS_MAX)
        except TimeoutError:
            return Result(Outcome.FAILED, error_message)

    # -- Power operations --------------------------------------------------------------------------

    async def _run_power_action(self, action: int, target: str, started: asyncio.Event) -> Result:
        vm = await self._find(target)
        if isinstance(vm, Result):
            return vm
        lock = self._locks.setdefault(_identity(vm.machine), asyncio.Lock())
        async with lock:
            vm = await self._find(target)  # the previous lock holder may have changed it
            if isinstance(vm, Result):
                return vm
            started.set()
            try:
                return await self._actions[action](vm)
            except HypervisorError as error:
                return Result(Outcome.FAILED, str(error))

    async def _off(self, vm: _LocatedVm) -> Result:
        if not vm.machine.is_on:
            return await _stopped_result(vm, Stopped(was_stopped=False))
        _, stopped = await _stop(vm)
        return await self._await_state(vm, is_on=False) or await _stopped_result(vm, stopped)

    async def _on(self, vm: _LocatedVm) -> Result:
        if vm.machine.is_on:
            return Result(Outcome.DONE, "the VM was already on")
        if vm.errors or self.is_standalone:
            result = await _verify_not_running_elsewhere(vm, Result(Outcome.DONE))
            if result.outcome is not Outcome.DONE:
                return result
        await vm.owners[0].start(vm.machine)
        return await self._await_state(vm, is_on=True) or Result(Outcome.DONE)

    async def _reboot(self, vm: _LocatedVm) -> Result:
        if not vm.machine.is_on:
            return await self._reboot_stopped_vm(vm, Stopped(was_stopped=False))
        if len(vm.owners) == 1 and await vm.owners[0].reset(vm.machine):
            return await self._await_state(vm, is_on=True) or await _stopped_result(vm, Stopped())
        owner, stopped = await _stop(vm)
        if failure := await self._await_state(vm, is_on=False):
            return failure
        if not stopped.was_stopped:
            return await self._reboot_stopped_vm(vm, stopped)
        try:
            await owner.start(vm.machine, stopped)
        except HypervisorError as error:
            return Result(Outcome.FAILED, f"the VM was powered off but failed to restart: {error}")
        return await self._await_state(vm, is_on=True) or await _stopped_result(vm, stopped)

    async def _reboot_stopped_vm(self, vm: _LocatedVm, stopped: Stopped) -> Result:
        """Finish the reboot of a VM that was not running here; starting it could duplicate it."""
        result = await _stopped_result(vm, stopped)
        if result.outcome is not Outcome.DONE:
            return result
        if self.start_on_reboot:
            return await self._on(vm._replace(machine=vm.machine._replace(is_on=False)))
        return result._replace(reason="the VM was off and stays off")


def _identity(machine: Machine) -> tuple[str, str]:
    return machine.name, machine.uuid


def _state(scan: _Scan, machine: Machine) -> bool | None:
    """Return whether a hypervisor runs the VM, or None if that is unknown."""
    for listed in scan.machines:
        if _identity(listed) == _identity(machine):
            return listed.is_on
    # A transient VM disappears from the inventory when it is powered off.
    return None if scan.errors else False


def _merge(scans: Sequence[_Scan]) -> Inventory:
    vm: dict[tuple[str, str], Machine] = {}
    for scan in scans:
        for listed in scan.machines:
            before = vm.get(_identity(listed))
            if before is None or listed.is_on:
                vm[_identity(listed)] = listed
    errors = tuple(error_text for scan in scans for error_text in scan.errors)
    return Inventory(tuple(vm.values()), errors)


async def _scan_hypervisor(hypervisor: Hypervisor) -> _Scan:
    try:
        async with asyncio.timeout(FENCING_INVENTORY_SECONDS_MAX):
            machines, errors = await hypervisor.inventory()
    except HypervisorError as error:
        return _Scan(hypervisor, (), (str(error),))
    except TimeoutError:
        error_message = (
            f"{hypervisor.location} did not respond within {FENCING_INVENTORY_SECONDS_MAX} s"
        )
        return _Scan(hypervisor, (), (error_message,))
    if len(machines) > FENCING_MACHINES_MAX:
        error_message = (
            f"{hypervisor.location} has too many VMs: {len(machines)} "
            f"(maximum {FENCING_MACHINES_MAX})"
        )
        return _Scan(hypervisor, (), (error_message,))
    return _Scan(hypervisor, machines, errors)


async def _stop(vm: _LocatedVm) -> tuple[Hypervisor, Stopped]:
    """Stop the VM on every hypervisor that runs it, and return the most conclusive result."""
    stopped = [(owner, await owner.stop(vm.machine)) for owner in vm.running]
    return max(reversed(stopped), key=lambda entry: (entry[1].was_stopped, entry[1].has_migrated))


async def _stopped_result(vm: _LocatedVm, stopped: Stopped) -> Result:
    """Return the result for a VM that is now off on this host."""
    if stopped.was_stopped:
        return Result(Outcome.DONE, was_stopped=True)
    if stopped.has_migrated:
        return Result(Outcome.UNKNOWN, MIGRATED)
    return await _verify_not_running_elsewhere(vm, Result(Outcome.DONE, "the VM was already off"))


async def _status(vm: _LocatedVm) -> Result:
    if vm.machine.is_on:
        return Result(Outcome.DONE)
    result = await _verify_not_running_elsewhere(vm, Result(Outcome.IS_OFF))
    # Avoid UNKNOWN, which `unknown = "off"` would turn into "off" for a VM that has migrated.
    return result._replace(outcome=Outcome.FAILED) if result.reason == MIGRATED else result


async def _verify_not_running_elsewhere(vm: _LocatedVm, result: Result) -> Result:
    """Return `result`, unless the VM may be running on another hypervisor or host."""
    uncertainty = await _uncertainty(vm)
    if uncertainty == MIGRATED:
        return Result(Outcome.UNKNOWN, MIGRATED)
    return (
        Result(Outcome.FAILED, f"the VM is off here but may be running elsewhere: {uncertainty}")
        if uncertainty
        else result
    )


async def _uncertainty(vm: _LocatedVm) -> str:
    """Return the reason why a VM that is off here may be running elsewhere, or ""."""
    if vm.errors:
        return "; ".join(vm.errors)
    try:
        return (
            MIGRATED
            if any([await hypervisor.has_migrated(vm.machine) for hypervisor in vm.owners])
            else ""
        )
    except HypervisorError as error:
        return str(error)
