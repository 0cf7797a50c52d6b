"""The local backend: the machines of this host, whichever of its hypervisors they belong to.

Interface:   `unisono._fencing.core.backend.Backend`.
Corosync:    fence-agents agents/virt/server/libvirt.c, virt.c.
Invariants:  success means that the machine was looked at again afterwards; one machine is switched
             by one request at a time; what nobody waits for any more goes on if it has begun, and
             is not begun otherwise.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from unisono._fencing.core.backend import Inventory, Machine, Outcome, Result, find
from unisono._fencing.daemon.hypervisors.hypervisor import Hypervisor, HypervisorError, Stopped
from unisono._fencing.limits import (
    FENCING_ANSWER_SECONDS_MAX,
    FENCING_MACHINES_MAX,
    FENCING_OFF_SECONDS_MAX,
)
from unisono._fencing.wire.protocol import DEVSTATUS, OFF, ON, REBOOT, STATUS

MOVED: Final = "it has moved to another host: only that one can answer"
LOOK_SECONDS_MIN: Final = 0.01
LOOK_SECONDS_MAX: Final = 0.5
"""Between two looks at a machine that was switched; doubled from the first on."""


class _Reading(NamedTuple):
    """What one hypervisor has said."""

    hypervisor: Hypervisor
    machines: Sequence[Machine]
    gaps: tuple[str, ...] = ()


class _Found(NamedTuple):
    """A machine, and the hypervisors that have it."""

    machine: Machine
    owners: tuple[Hypervisor, ...]
    running: tuple[Hypervisor, ...]
    """Those that run it: while it migrates that can be two."""
    gaps: tuple[str, ...]


class LocalBackend:
    """All hypervisors of the configuration as one."""

    def __init__(self, hypervisors: Sequence[Hypervisor], *, start_on_reboot: bool = False) -> None:
        self.start_on_reboot = start_on_reboot
        self.is_alone = True
        """Whether no cluster of hosts knows if a machine that has moved away runs elsewhere."""
        self._hypervisors = tuple(hypervisors)
        self._changed: Callable[[], None] = lambda: None
        self._reading: asyncio.Task[list[_Reading]] | None = None
        """What runs, or will run in a moment, for all who ask before it begins."""
        self._has_begun = False
        self._locks: WeakValueDictionary[tuple[str, str], asyncio.Lock] = WeakValueDictionary()
        """By machine, as long as somebody switches it or waits for that."""
        self._tasks: set[asyncio.Task[Result]] = set()
        self._actions: dict[int, Callable[[_Found], Awaitable[Result]]] = {
            OFF: self._off, ON: self._on, REBOOT: self._reboot,
        }  # fmt: skip

    # -- Backend -----------------------------------------------------------------------------------

    async def inventory(self) -> Inventory:
        """All machines; one that several hypervisors have is on when one of them runs it."""
        return _merge(await self._read())

    async def preview(self, action: int, target: str, request: str = "") -> Result:
        """Every host answers for its own machines."""
        if not target:
            return Result(Outcome.DONE)
        found = await self._find(target)
        if isinstance(found, Result):
            return found
        has_left = not found.machine.is_on and await _find_doubt(found) == MOVED
        return Result(Outcome.SILENT, MOVED) if has_left else Result(Outcome.DONE)

    async def act(self, action: int, target: str, request: str = "") -> Result:
        """Look for the machine, switch it, look again."""
        if action == DEVSTATUS:
            gaps = (await self.inventory()).gaps
            return Result(Outcome.FAILED, "; ".join(gaps)) if gaps else Result(Outcome.DONE)
        if action == STATUS:
            found = await self._find(target)
            return found if isinstance(found, Result) else await _status(found)
        if action not in self._actions:
            return Result(Outcome.FAILED, f"there is no action {action}")
        has_begun = asyncio.Event()
        task = asyncio.create_task(self._switch(action, target, has_begun))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            if not has_begun.is_set():
                task.cancel()
            raise

    async def pass_on(self, request: str) -> None:
        """Others have not waited for this host."""

    def watch(self, changed: Callable[[], None]) -> None:
        """As every hypervisor tells."""
        self._changed = changed
        for each in self._hypervisors:
            each.watch(changed)

    async def replace(self, hypervisors: Sequence[Hypervisor]) -> None:
        """Go on with these; let go of the others when what has begun with them has ended."""
        dropped = [each for each in self._hypervisors if each not in hypervisors]
        for each in set(hypervisors) - set(self._hypervisors):
            each.watch(self._changed)
        self._hypervisors = tuple(hypervisors)
        self._changed()
        if dropped:
            await self._finish()
        for each in dropped:
            await each.close()

    async def close(self) -> None:
        """Bring to an end what has begun, within the time that one machine may take."""
        await self._finish()
        for task in [*self._tasks, *([self._reading] if self._reading else [])]:
            task.cancel()
        for each in self._hypervisors:
            await each.close()

    async def _finish(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=FENCING_OFF_SECONDS_MAX)

    # -- looking -----------------------------------------------------------------------------------

    async def _read(self) -> list[_Reading]:
        """What all hypervisors say from now on: one reading serves all who wait for it to begin."""
        while self._reading is not None and self._has_begun:
            await asyncio.wait([self._reading])
        if self._reading is None:
            self._reading = asyncio.create_task(self._ask_all())
        return await asyncio.shield(self._reading)

    async def _ask_all(self) -> list[_Reading]:
        self._has_begun = True
        try:
            if len(self._hypervisors) == 1:
                return [await _ask(self._hypervisors[0])]
            return list(await asyncio.gather(*map(_ask, self._hypervisors)))
        finally:
            self._reading, self._has_begun = None, False

    async def _find(self, target: str) -> _Found | Result:
        readings = await self._read()
        inventory = _merge(readings)
        machine = find(inventory, target)
        if isinstance(machine, Result):
            return machine
        same = [
            (reading.hypervisor, each.is_on)
            for reading in readings
            for each in reading.machines
            if _identity(each) == _identity(machine)
        ]
        owners = tuple(owner for owner, _ in same)
        running = tuple(owner for owner, is_on in same if is_on)
        if len(running) > 1 and not machine.uuid:  # with one, it is a machine that moves
            text = f"{len(running)} machines without a UUID have this name: give them one"
            return Result(Outcome.FAILED, text)
        return _Found(machine, owners, running, inventory.gaps)

    async def _await_state(self, found: _Found, *, is_on: bool) -> Result | None:
        """Look until the machine is on or off; why it is not, when that takes too long."""
        pause = LOOK_SECONDS_MIN
        problem = f"it is still {'off' if is_on else 'on'} after {FENCING_OFF_SECONDS_MAX} s"
        try:
            async with asyncio.timeout(FENCING_OFF_SECONDS_MAX):
                while True:
                    readings = [await _ask(each) for each in found.owners]
                    states = [_state(reading, found.machine) for reading in readings]
                    # It is on if one of them runs it, and off only if all of them say so.
                    if (True in states) == is_on and (is_on or None not in states):
                        return None
                    if None in states:
                        gaps = (gap for reading in readings for gap in reading.gaps)
                        problem = f"its state is not known: {'; '.join(gaps)}"
                    await asyncio.sleep(pause)
                    pause = min(2 * pause, LOOK_SECONDS_MAX)
        except TimeoutError:
            return Result(Outcome.FAILED, problem)

    # -- switching ---------------------------------------------------------------------------------

    async def _switch(self, action: int, target: str, has_begun: asyncio.Event) -> Result:
        found = await self._find(target)
        if isinstance(found, Result):
            return found
        lock = self._locks.setdefault(_identity(found.machine), asyncio.Lock())
        async with lock:
            found = await self._find(target)  # who held the lock may have changed it
            if isinstance(found, Result):
                return found
            has_begun.set()
            try:
                return await self._actions[action](found)
            except HypervisorError as error:
                return Result(Outcome.FAILED, str(error))

    async def _off(self, found: _Found) -> Result:
        if not found.machine.is_on:
            return await _done(found, Stopped(has_ended=False))
        _, stopped = await _stop(found)
        return await self._await_state(found, is_on=False) or await _done(found, stopped)

    async def _on(self, found: _Found) -> Result:
        if found.machine.is_on:
            return Result(Outcome.DONE, "it was on")
        if found.gaps or self.is_alone:
            result = await _unless_elsewhere(found, Result(Outcome.DONE))
            if result.outcome is not Outcome.DONE:
                return result
        await found.owners[0].start(found.machine)
        return await self._await_state(found, is_on=True) or Result(Outcome.DONE)

    async def _reboot(self, found: _Found) -> Result:
        if not found.machine.is_on:
            return await self._leave_off(found, Stopped(has_ended=False))
        if len(found.owners) == 1 and await found.owners[0].reset(found.machine):
            return await self._await_state(found, is_on=True) or await _done(found, Stopped())
        owner, stopped = await _stop(found)
        if failure := await self._await_state(found, is_on=False):
            return failure
        if not stopped.has_ended:
            return await self._leave_off(found, stopped)
        try:
            await owner.start(found.machine, stopped)
        except HypervisorError as error:
            return Result(Outcome.FAILED, f"it is off, and does not start again: {error}")
        return await self._await_state(found, is_on=True) or await _done(found, stopped)

    async def _leave_off(self, found: _Found, stopped: Stopped) -> Result:
        """A reboot of a machine that did not run here: started, it could run at two places."""
        result = await _done(found, stopped)
        if result.outcome is not Outcome.DONE:
            return result
        if self.start_on_reboot:
            return await self._on(found._replace(machine=found.machine._replace(is_on=False)))
        return result._replace(reason="it was off and stays off")


def _identity(machine: Machine) -> tuple[str, str]:
    return machine.name, machine.uuid


def _state(reading: _Reading, machine: Machine) -> bool | None:
    """Whether a hypervisor runs a machine; None when it does not say."""
    for each in reading.machines:
        if _identity(each) == _identity(machine):
            return each.is_on
    # One without permanent definition is gone when it is off.
    return None if reading.gaps else False


def _merge(readings: Sequence[_Reading]) -> Inventory:
    found: dict[tuple[str, str], Machine] = {}
    for reading in readings:
        for each in reading.machines:
            before = found.get(_identity(each))
            if before is None or each.is_on:
                found[_identity(each)] = each
    gaps = tuple(gap for reading in readings for gap in reading.gaps)
    return Inventory(tuple(found.values()), gaps)


async def _ask(hypervisor: Hypervisor) -> _Reading:
    try:
        async with asyncio.timeout(FENCING_ANSWER_SECONDS_MAX):
            machines, gaps = await hypervisor.inventory()
    except HypervisorError as error:
        return _Reading(hypervisor, (), (str(error),))
    except TimeoutError:
        problem = f"{hypervisor.place} has not answered within {FENCING_ANSWER_SECONDS_MAX} s"
        return _Reading(hypervisor, (), (problem,))
    if len(machines) > FENCING_MACHINES_MAX:
        problem = (
            f"{hypervisor.place} has {len(machines)} machines; allowed: {FENCING_MACHINES_MAX}"
        )
        return _Reading(hypervisor, (), (problem,))
    return _Reading(hypervisor, machines, gaps)


async def _stop(found: _Found) -> tuple[Hypervisor, Stopped]:
    """Stop it wherever it runs; where it has ended, or else has left, and what became of it."""
    stopped = [(owner, await owner.stop(found.machine)) for owner in found.running]
    return max(reversed(stopped), key=lambda each: (each[1].has_ended, each[1].has_left))


async def _done(found: _Found, stopped: Stopped) -> Result:
    """What has become of a machine that is off here by now."""
    if stopped.has_ended:
        return Result(Outcome.DONE, has_ended_it=True)
    if stopped.has_left:
        return Result(Outcome.UNKNOWN, MOVED)
    return await _unless_elsewhere(found, Result(Outcome.DONE, "it was off"))


async def _status(found: _Found) -> Result:
    if found.machine.is_on:
        return Result(Outcome.DONE)
    result = await _unless_elsewhere(found, Result(Outcome.IS_OFF))
    # With `unknown = "off"` an unknown machine is said to be off: this one is not unknown.
    return result._replace(outcome=Outcome.FAILED) if result.reason == MOVED else result


async def _unless_elsewhere(found: _Found, result: Result) -> Result:
    """What is off here may run where nobody answers, or on another host."""
    doubt = await _find_doubt(found)
    if doubt == MOVED:
        return Result(Outcome.UNKNOWN, MOVED)
    return Result(Outcome.FAILED, f"it is off here, but {doubt}") if doubt else result


async def _find_doubt(found: _Found) -> str:
    """Why a machine that is off here may run all the same."""
    if found.gaps:
        return "; ".join(found.gaps)
    try:
        return MOVED if any([await each.has_left(found.machine) for each in found.owners]) else ""
    except HypervisorError as error:
        return str(error)
