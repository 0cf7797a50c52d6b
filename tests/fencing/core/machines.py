"""Ground truth for simulated runs: hosts, their hypervisors, migrating VMs and fencing history.

`Hypervisor` is the backend of one host's daemon. A VM runs on at most one host. Starting it a
second time, which fencing must prevent, is recorded in `World.violations`.
"""

import asyncio
from collections.abc import Callable
from random import Random

from unisono._fencing.core.backend import Inventory, Machine, Outcome, Result, find
from unisono._fencing.wire.protocol import DEVSTATUS, ON, REBOOT

SWITCH_SECONDS = (0.001, 0.3)
"""Range of the time that a power operation takes."""
LIST_SECONDS = 0.01
"""Maximum time that a healthy hypervisor takes to list its VMs."""
MIGRATION_COOLDOWN_SECONDS = 10.0
"""Minimum time between two migrations of a VM. It exceeds two query rounds."""


class VirtualMachine:
    """The true state of one VM."""

    def __init__(self, number: int, host: int) -> None:
        self.name = f"vm{number}"
        self.uuid = f"00000000-0000-4000-8000-{number:012d}"
        self.host: int | None = host
        """The host on which the VM runs, or None if it is off."""
        self.target: int | None = None
        """The destination of a migration in progress, which also lists the VM as running."""
        self.defined = {host}
        self.off_at = self.on_at = -1.0
        """The last time at which the VM was off; `on_at` is the last time at which it was on."""
        self.wanted_until = -1.0
        """The time until which a client may be waiting for the VM to be powered off."""
        self.has_manager = False
        """Whether a cluster manager has started the VM in this run, or is trying to."""
        self.moved_at = -MIGRATION_COOLDOWN_SECONDS
        self.is_switched = asyncio.Event()

    def stop(self, now: float) -> None:
        self.host, self.on_at, self.off_at = None, now, now
        self.target = None


class World:
    """The true state of all hosts and VMs."""

    def __init__(self, hosts: int, machines: int, random: Random, now: Callable[[], float]) -> None:
        self.random = random
        self.now = now
        self.hosts = range(1, hosts + 1)
        self.machines = [
            VirtualMachine(n, random.randint(1, hosts)) for n in range(1, machines + 1)
        ]
        self.powered = set(self.hosts)
        self.fencings: dict[int, float] = {}
        """The time at which each host was last fenced."""
        self.offsets = {host: random.uniform(-1e6, 1e6) for host in self.hosts}
        """Wall-clock offset of each host, in seconds."""
        self.watchers: dict[int, Callable[[], None]] = {}
        self.delays: dict[int, float] = {}
        """Inventory latency of the hypervisors that are slow."""
        self.violations: list[tuple[str, str]] = []
        """The (property, description) of each violation observed."""

    def clock(self, host: int) -> int:
        """Return a host's wall-clock time in nanoseconds."""
        return int((2e9 + self.now() + self.offsets[host]) * 1e9)

    def find(self, name: str) -> VirtualMachine:
        """Return the VM with this name or UUID."""
        return next(vm for vm in self.machines if name in (vm.name, vm.uuid))

    def start(self, machine: VirtualMachine, host: int) -> None:
        """Start a VM on `host`, recording a violation if it is already running."""
        if machine.host is not None:
            self.violations.append(("one place", f"{machine.name}: on {machine.host} and {host}"))
        machine.off_at = self.now()
        machine.host = host
        machine.defined.add(host)
        self._log_message(host)

    def stop(self, machine: VirtualMachine) -> None:
        """Stop a VM and notify its host."""
        host = machine.host
        machine.stop(self.now())
        if host is not None:
            self._log_message(host)

    def power_off(self, host: int) -> None:
        """Power a host off, together with its VMs."""
        self.powered.discard(host)
        for machine in self.machines:
            if machine.host == host:
                machine.stop(self.now())
            if machine.target == host:
                machine.target = None

    async def move(self, machine: VirtualMachine, target: int, seconds: float) -> None:
        """Live-migrate a VM. The migration fails if either side stops before the switchover."""
        source = machine.host
        if source is None or machine.target is not None or target not in self.powered:
            return
        if source == target or self.now() < machine.moved_at + MIGRATION_COOLDOWN_SECONDS:
            return
        machine.target = target
        machine.is_switched.clear()
        self._log_message(target)
        await asyncio.sleep(seconds)
        if machine.host == source and machine.target == target:
            machine.host, machine.moved_at = target, self.now()
            machine.defined.add(target)
            self._log_message(target)
            await asyncio.sleep(self.random.uniform(0, 0.05))  # the source lags behind
            if self.random.random() < 0.5:
                machine.defined.discard(source)
            self._log_message(source)
        if machine.target == target:
            machine.target = None
        machine.is_switched.set()

    def _log_message(self, host: int) -> None:
        """Deliver a lifecycle event to the host's daemon, losing one in ten."""
        if host in self.watchers and self.random.random() < 0.9:
            self.watchers[host]()


class Hypervisor:
    """A simulated `Backend` for one host."""

    def __init__(self, world: World, host: int) -> None:
        self._world = world
        self._host = host

    async def inventory(self) -> Inventory:
        world = self._world
        longest = world.delays.get(self._host, LIST_SECONDS)
        await asyncio.sleep(world.random.uniform(0, longest))
        return self._list()

    def _list(self) -> Inventory:
        return Inventory(
            tuple(
                Machine(vm.name, vm.uuid, self._host in (vm.host, vm.target))
                for vm in self._world.machines
                if self._host in (vm.host, vm.target) or self._host in vm.defined
            )
        )

    async def preview(self, action: int, target: str, request: str = "") -> Result:
        return Result(Outcome.DONE)

    async def execute(self, action: int, target: str, request: str = "") -> Result:
        if action == DEVSTATUS:
            return Result(Outcome.DONE)
        # An operation that has started completes even if the daemon is killed.
        return await asyncio.shield(asyncio.ensure_future(self._switch(action, target)))

    async def _switch(self, action: int, target: str) -> Result:
        world = self._world
        found = find(self._list(), target)
        if isinstance(found, Result):
            return found
        machine = next(vm for vm in world.machines if vm.uuid == found.uuid)
        await asyncio.sleep(world.random.uniform(*SWITCH_SECONDS))
        if self._host not in world.powered:
            return Result(Outcome.FAILED, "host is off")
        if action != ON and machine.wanted_until < world.now():
            world.violations.append(
                ("no late order", f"{machine.name} was stopped after the client gave up")
            )
        if action == ON:
            if machine.host != self._host:
                world.start(machine, self._host)
            return Result(Outcome.DONE)
        if machine.target == self._host:
            machine.target = None  # abort the incoming migration
            return Result(Outcome.DONE, "incoming migration aborted")
        if machine.host != self._host:
            is_known = self._host in machine.defined
            return Result(Outcome.DONE if is_known else Outcome.UNKNOWN)
        if machine.target is not None and world.random.random() < 0.5:
            await machine.is_switched.wait()  # too late to abort the migration
            return Result(Outcome.UNKNOWN, "migrated")
        world.stop(machine)
        if action == REBOOT:
            world.start(machine, self._host)
        return Result(Outcome.DONE, was_stopped=True)

    def mark_running_elsewhere(self, uuid: str) -> None:
        pass

    def watch(self, changed: Callable[[], None]) -> None:
        self._world.watchers[self._host] = changed

    async def close(self) -> None:
        pass
