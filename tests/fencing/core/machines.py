"""What is true: hosts with hypervisors, machines on them that move, and who has fenced which host.

Interface:   `World`; `Hypervisor` is the backend of one host's daemon.
Invariants:  a machine runs in one place at most, unless somebody starts it a second time, which is
             what fencing is there to prevent: `World.wrongs` has it then.
"""

import asyncio
from collections.abc import Callable
from random import Random

from unisono._fencing.core.backend import Inventory, Machine, Outcome, Result, find
from unisono._fencing.wire.protocol import DEVSTATUS, ON, REBOOT

SWITCH_SECONDS = (0.001, 0.3)
"""A hypervisor takes between these to switch a machine off."""
LIST_SECONDS = 0.01
"""It lists its machines within this, unless it is slow."""
CALM_SECONDS = 10.0
"""A machine that has moved stays there so long: longer than two questions can take."""


class VirtualMachine:
    """One machine, wherever it is."""

    def __init__(self, number: int, host: int) -> None:
        self.name = f"vm{number}"
        self.uuid = f"00000000-0000-4000-8000-{number:012d}"
        self.host: int | None = host
        """Where it runs."""
        self.target: int | None = None
        """Where it moves to; it is prepared there, and shown as running."""
        self.defined = {host}
        self.off_at = self.on_at = -1.0
        """When it was off, and when it ran last, if that is not so now."""
        self.wanted_until = -1.0
        """Until when somebody waits for it to be switched off."""
        self.has_manager = False
        """Whether somebody has started it in this run, or tries to."""
        self.moved_at = -CALM_SECONDS
        self.is_switched = asyncio.Event()

    def stop(self, now: float) -> None:
        """It does not run any more."""
        self.host, self.on_at, self.off_at = None, now, now
        self.target = None


class World:
    """All hosts and machines."""

    def __init__(self, hosts: int, machines: int, random: Random, now: Callable[[], float]) -> None:
        self.random = random
        self.now = now
        self.hosts = range(1, hosts + 1)
        self.machines = [
            VirtualMachine(n, random.randint(1, hosts)) for n in range(1, machines + 1)
        ]
        self.powered = set(self.hosts)
        self.fencings: dict[int, float] = {}
        """When each host was fenced last."""
        self.offsets = {host: random.uniform(-1e6, 1e6) for host in self.hosts}
        """The clocks of the hosts differ."""
        self.watchers: dict[int, Callable[[], None]] = {}
        self.delays: dict[int, float] = {}
        """How long slow hypervisors take to list their machines."""
        self.wrongs: list[tuple[str, str]] = []
        """What must not happen, and has: property and text."""

    def clock(self, host: int) -> int:
        """What people read on that host, in nanoseconds."""
        return int((2e9 + self.now() + self.offsets[host]) * 1e9)

    def find(self, name: str) -> VirtualMachine:
        """The machine of this name or UUID."""
        return next(each for each in self.machines if name in (each.name, each.uuid))

    def start(self, machine: VirtualMachine, host: int) -> None:
        """Somebody starts it there."""
        if machine.host is not None:
            self.wrongs.append(("one place", f"{machine.name}: on {machine.host} and {host}"))
        machine.off_at = self.now()
        machine.host = host
        machine.defined.add(host)
        self._tell(host)

    def stop(self, machine: VirtualMachine) -> None:
        """It ends."""
        host = machine.host
        machine.stop(self.now())
        if host is not None:
            self._tell(host)

    def power_off(self, host: int) -> None:
        """All that runs there ends."""
        self.powered.discard(host)
        for machine in self.machines:
            if machine.host == host:
                machine.stop(self.now())
            if machine.target == host:
                machine.target = None

    async def move(self, machine: VirtualMachine, target: int, seconds: float) -> None:
        """Live migration; it fails when either side ends before the switch."""
        source = machine.host
        if source is None or machine.target is not None or target not in self.powered:
            return
        if source == target or self.now() < machine.moved_at + CALM_SECONDS:
            return
        machine.target = target
        machine.is_switched.clear()
        self._tell(target)
        await asyncio.sleep(seconds)
        if machine.host == source and machine.target == target:
            machine.host, machine.moved_at = target, self.now()
            machine.defined.add(target)
            self._tell(target)
            await asyncio.sleep(self.random.uniform(0, 0.05))  # the source shows it a while longer
            if self.random.random() < 0.5:
                machine.defined.discard(source)
            self._tell(source)
        if machine.target == target:
            machine.target = None
        machine.is_switched.set()

    def _tell(self, host: int) -> None:
        """The hypervisor has an event for its daemon, unless it gets lost."""
        if host in self.watchers and self.random.random() < 0.9:
            self.watchers[host]()


class Hypervisor:
    """The backend of one host."""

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
                Machine(each.name, each.uuid, self._host in (each.host, each.target))
                for each in self._world.machines
                if self._host in (each.host, each.target) or self._host in each.defined
            )
        )

    async def preview(self, action: int, target: str, request: str = "") -> Result:
        return Result(Outcome.DONE)

    async def act(self, action: int, target: str, request: str = "") -> Result:
        if action == DEVSTATUS:
            return Result(Outcome.DONE)
        # What has begun goes on, whatever becomes of the daemon.
        return await asyncio.shield(asyncio.ensure_future(self._switch(action, target)))

    async def _switch(self, action: int, target: str) -> Result:
        world = self._world
        found = find(self._list(), target)
        if isinstance(found, Result):
            return found
        machine = next(each for each in world.machines if each.uuid == found.uuid)
        await asyncio.sleep(world.random.uniform(*SWITCH_SECONDS))
        if self._host not in world.powered:
            return Result(Outcome.FAILED, "no more")
        if action != ON and machine.wanted_until < world.now():
            world.wrongs.append(("no late order", f"nobody waits for {machine.name} to be off"))
        if action == ON:
            if machine.host != self._host:
                world.start(machine, self._host)
            return Result(Outcome.DONE)
        if machine.target == self._host:
            machine.target = None  # it stays where it is
            return Result(Outcome.DONE, "it was about to come here")
        if machine.host != self._host:
            is_known = self._host in machine.defined
            return Result(Outcome.DONE if is_known else Outcome.UNKNOWN)
        if machine.target is not None and world.random.random() < 0.5:
            await machine.is_switched.wait()  # too late to end it here
            return Result(Outcome.UNKNOWN, "it has moved")
        world.stop(machine)
        if action == REBOOT:
            world.start(machine, self._host)
        return Result(Outcome.DONE, has_ended_it=True)

    def watch(self, changed: Callable[[], None]) -> None:
        self._world.watchers[self._host] = changed

    async def close(self) -> None:
        pass
