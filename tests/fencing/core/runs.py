"""One run: scenes in which hosts are lost while machines move and clients ask, then a calm.

Interface:   `run(seed)` raises what is wrong: `Wrong`, or `PropertyBroken` from the cluster below.
Invariants:  in the end every host is whole, or fenced, or confirmed by an administrator; then every
             request has to be answered.
"""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from tests.fencing.core.machines import VirtualMachine
from tests.fencing.core.stage import Stage, Wrong
from unisono._base.errors import UsageError
from unisono._fencing.core.backend import Outcome
from unisono._fencing.wire.protocol import OFF, ON, REBOOT, STATUS

ACTIONS = (OFF, OFF, OFF, REBOOT, STATUS, STATUS, ON)


class Run(Stage):
    """A stage with a course of events."""

    async def main(self) -> None:
        """Some scenes, each with its own hosts and times; then everything has to be answered."""
        self.repair()
        await asyncio.sleep(2)
        scenes = (
            self._lose,
            self._return,
            self._hand_over,
            self._move,
            self._hang,
            self._delay,
            self._any,
        )
        async with asyncio.TaskGroup() as tasks:
            for _ in range(self.random.randint(1, 3)):
                await self.random.choice(scenes)(tasks)
                if self.random.random() < 0.7:
                    self.repair()
                    await self._pause(0.1, 5.0)
        await self._recover()
        await self._check_liveness()
        for name, text in self.world.wrongs:
            raise Wrong(name, text)

    # -- scenes ------------------------------------------------------------------------------------

    async def _lose(self, tasks: asyncio.TaskGroup) -> None:
        """A host is lost in some way, before, during or after requests about its machines."""
        machine, number = self._choose()
        self._ask(tasks, machine)
        await self._pause(0.005, 0.05, 0.5)
        self._break(number)
        for _ in range(self.random.randint(1, 3)):
            self._ask(tasks, machine)
            await self._pause(0.01, 1.0, 8.0)
        if self.random.random() < 0.5:
            self.fence(number)
            await self._pause(1.0, 8.0)

    async def _return(self, tasks: asyncio.TaskGroup) -> None:
        """A host is fenced, comes back, and is lost again while it runs."""
        machine, number = self._choose()
        self.fence(number)
        await self._pause(5.0, 10.0)
        self.power_on(number)
        if self.random.random() < 0.6:
            self.start_daemon(number)
        await self._pause(2.0, 5.0)
        self._start(machine, number)
        await self._pause(0.1, 3.0)
        self.random.choice((self.cut_off, self._kill_daemon, self._pause_daemon))(number)
        await self._pause(0.1, 4.0)
        self._ask(tasks, machine)
        await self._pause(1.0, 5.0)

    async def _hand_over(self, tasks: asyncio.TaskGroup) -> None:
        """The target of a move is lost before or when it is done, and the source is fenced."""
        machine, source = self._choose()
        target = self.random.choice([each for each in self.hosts if each != source])
        seconds = self.random.uniform(0.1, 1.0)
        if self.random.random() < 0.3:
            self._kill_daemon(target)
        tasks.create_task(self.world.move(machine, target, seconds))
        await asyncio.sleep(seconds * self.random.uniform(0.0, 1.1))
        self.random.choice((self.cut_off, self._kill_daemon, self._kill_daemon))(target)
        await asyncio.sleep(max(0.0, seconds * self.random.uniform(0.0, 1.1)))
        self.fence(source)
        await self._pause(2.0, 6.0)
        self._ask(tasks, machine)
        await self._pause(1.0, 5.0)

    async def _move(self, tasks: asyncio.TaskGroup) -> None:
        """A machine moves while clients ask, and hypervisors are slow."""
        machine, source = self._choose()
        for number in self.hosts:
            self.world.delays[number] = self.random.choice((0.01, 0.01, 0.5, 1.8, 5.0))
        if self.random.random() < 0.5:  # the others have answered before the source looks
            self.world.delays = {source: 1.8}
            self._ask(tasks, machine)
            await self._pause(0.05, 0.5)
        seconds = self.random.choice((0.03, 0.3, 1.5))
        tasks.create_task(self.world.move(machine, self.random.choice([*self.hosts]), seconds))
        for _ in range(self.random.randint(1, 3)):
            self._ask(tasks, machine)
            await self._pause(0.1, 1.0)
        await self._pause(1.0, 6.0)
        self.world.delays.clear()

    async def _hang(self, tasks: asyncio.TaskGroup) -> None:
        """The hypervisor of the machine's host does not answer."""
        machine, number = self._choose()
        self.tell("fault", f"the hypervisor of host{number} hangs")
        self.world.delays[number] = 100.0
        await self._pause(0.1, 5.0)
        self._ask(tasks, machine)
        await self._pause(1.0, 10.0)
        self.world.delays.clear()

    async def _delay(self, tasks: asyncio.TaskGroup) -> None:
        """A host is cut off in the middle of a request, and comes back when nobody waits for it."""
        machine, number = self._choose()
        other = self.random.choice([each for each in self.hosts if each != number])
        tasks.create_task(self.request(OFF, machine.name, [other]))
        await asyncio.sleep(self.random.uniform(0.0, 0.03))
        self.cut_off(other)
        await asyncio.sleep(self.random.uniform(30.0, 40.0))
        self.cluster.heal()
        await self._pause(1.0, 5.0)

    async def _any(self, tasks: asyncio.TaskGroup) -> None:
        """Anything, in any order."""
        for _ in range(self.random.randint(3, 8)):
            machine, number = self._choose()
            match self.random.randrange(6):
                case 0 | 1:
                    self._break(number)
                case 2:
                    self.cluster.heal()
                case 3:
                    self.repair()
                case 4:
                    target = self.random.choice([*self.hosts])
                    tasks.create_task(
                        self.world.move(machine, target, self.random.uniform(0.05, 4))
                    )
                case 5:
                    self._start(machine, number)
            self._ask(tasks, machine)
            await self._pause(0.01, 0.5, 4.0)

    # -- parts of scenes ---------------------------------------------------------------------------

    async def _pause(self, *seconds: float) -> None:
        await asyncio.sleep(self.random.choice(seconds) * self.random.random())

    def _choose(self) -> tuple[VirtualMachine, int]:
        """A machine, and the host where it runs."""
        machine = self.random.choice(self.world.machines)
        return machine, machine.host or self.random.choice([*self.hosts])

    def _ask(self, tasks: asyncio.TaskGroup, machine: VirtualMachine) -> None:
        """A client asks all hosts, or one."""
        hosts = self.random.sample([*self.hosts], self.random.choice((1, len(self.hosts))))
        action = self.random.choice(ACTIONS)
        if action == ON:
            # Two managers that start one machine at once need a lock that is not ours.
            if machine.has_manager:
                return
            machine.has_manager = True
        tasks.create_task(self.request(action, machine.name, hosts))

    def _break(self, number: int) -> None:
        """The host is lost, or seems to be."""
        ways: tuple[Callable[[int], None], ...] = (
            self.power_off,
            self.fence,
            self.cut_off,
            self._kill_daemon,
            self._pause_daemon,
            self._crash_cluster_daemon,
        )
        self.random.choice(ways)(number)

    def _kill_daemon(self, number: int) -> None:
        self.tell("fault", f"the daemon of host{number} is killed")
        self.hosts[number].kill()

    def _crash_cluster_daemon(self, number: int) -> None:
        self.tell("fault", f"the cluster's daemon of host{number} is killed")
        self.cluster.crash(number)

    def _pause_daemon(self, number: int) -> None:
        self.tell("fault", f"the cluster's daemon of host{number} hangs")
        self.cluster.pause(number)

    def _start(self, machine: VirtualMachine, number: int) -> None:
        """The cluster manager starts a machine that is off, on a host that is in its ring."""
        is_member = any(
            number in host.group.cluster.ring_nodes and not host.group.lack
            for host in self.hosts.values()
            if host.group is not None
        )
        can_start = is_member and number in self.world.powered  # the ring may not know yet
        if machine.host is None and can_start and not machine.has_manager:
            machine.has_manager = True
            self.tell("move", f"{machine.name} is started on {number}")
            self.world.start(machine, number)

    # -- the end -----------------------------------------------------------------------------------

    async def _recover(self) -> None:
        """Every host is whole again, or fenced, or an administrator says that it is off."""
        off = [each for each in self.hosts if each not in self.world.powered]
        self.tell("repair", "all that is on")
        if len(off) * 2 >= len(self.hosts) or self.random.random() < 0.5:
            off = []
        self.repair_but(off)
        await asyncio.sleep(5)
        if any(host.backend is not None and host.backend.lack for host in self.hosts.values()):
            self.repair()  # no host is left that knows anything: then all have to come
            await asyncio.sleep(5)
        for number in self.hosts.keys() - self.world.powered:
            if self.random.random() < 0.5:
                self.world.fencings[number] = self.cluster.now
                self.tell("repair", f"host{number} is fenced at last")
            else:
                await self._confirm(number)
        await asyncio.sleep(3)

    async def _confirm(self, number: int) -> None:
        """An administrator has seen that the host is off."""
        host = self.hosts[self.random.choice([*self.world.powered])]
        assert host.confirmer is not None
        try:
            await host.confirmer.confirm(f"host{number}")
        except UsageError as reason:
            self.tell("administrator", str(reason))
            if "already" not in str(reason):
                raise

    async def _check_liveness(self) -> None:
        for machine in self.world.machines:
            for action in (STATUS, OFF, STATUS):
                result = await self.request(action, machine.name, [*self.hosts])
                if result is None or result.outcome is Outcome.FAILED:
                    raise Wrong("an answer in the end", f"{machine.name}: none, or a failure")


def run(seed: int, hosts: int = 0) -> Run:
    """Run a seed; what is wrong has the course in its notes."""
    course = Run(seed, hosts)
    try:
        course.cluster.run(course.main())
    except BaseException as error:
        error.add_note("\n".join(course.lines))
        raise
    return course


class Verdict(NamedTuple):
    """What came of a run; `name` is that of a property that does not hold, or empty."""

    name: str
    text: str


def judge_run(seed: int) -> Verdict:
    """Run a seed; errors of the product are its verdict."""
    try:
        run(seed)
    except Exception as error:  # noqa: BLE001  # whatever escapes is what was to be found
        reason: BaseException = error
        while isinstance(reason, BaseExceptionGroup):
            reason = reason.exceptions[0]
        return Verdict(reason.name if isinstance(reason, Wrong) else "exception", repr(reason))
    return Verdict("", "")
