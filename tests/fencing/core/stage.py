"""Hosts with machines on a simulated cluster, clients that ask them, and a judge.

Interface:   `Stage`: start and break hosts, `request`, which raises `Wrong` for an untrue answer.
Invariants:  the judge knows what is true; the daemons know only what they hear.
"""

import asyncio
from collections.abc import Collection, Sequence
from functools import partial
from random import Random
from typing import Any

from tests.fencing.core.machines import Hypervisor, VirtualMachine, World
from unisono._fencing.core.backend import Outcome, Result
from unisono._fencing.core.settings import ClusterSettings
from unisono._fencing.daemon.cluster import ClusterBackend
from unisono._fencing.daemon.confirmation import Confirmer
from unisono._fencing.daemon.host_group import HostGroup
from unisono._fencing.wire.protocol import OFF, ON, REBOOT, STATUS
from unisono.testing import Cluster, Process
from unisono.testing._simulator.cluster import ring_settings

ACTIONS = (OFF, OFF, OFF, REBOOT, STATUS, STATUS, ON)
WORDS = {OFF: "off", REBOOT: "reboot", ON: "on", STATUS: "status"}
TOKEN_MS = 500
"""The ring notices within about a second that a host is gone."""
ATTEMPT_SECONDS = 2.0
ATTEMPTS = 15
EVICTION_TIMEOUT_SECONDS = 30.0
"""Nobody waits for an answer any more, so nothing may be switched any more."""


class Wrong(AssertionError):
    """Something that must not happen has; `name` is that of the property."""

    def __init__(self, name: str, text: str) -> None:
        super().__init__(text)
        self.name = name


class History:
    """A cluster manager's list of fencings, as the host `reader` sees it."""

    name = "history"

    def __init__(self, world: World, reader: int) -> None:
        self._world = world
        self._reader = reader

    async def find_last(self, host: str, node: int) -> float | None:
        await asyncio.sleep(self._world.random.uniform(0, 0.1))
        fenced = self._world.fencings.get(node)
        return None if fenced is None else 2e9 + fenced + self._world.offsets[self._reader]


class Host:
    """One host's daemon, while there is one."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.process: Process | None = None
        self.backend: ClusterBackend | None = None
        self.group: HostGroup | None = None
        self.confirmer: Confirmer | None = None
        self.requests: set[asyncio.Task[None]] = set()

    def kill(self) -> None:
        """SIGKILL for the daemon."""
        if self.process is not None:
            self.process.kill()
        for task in self.requests:
            task.cancel()
        self.process = self.backend = self.group = self.confirmer = None


class Client:
    """An agent that waits: the first host that calls back is the one whose answer counts."""

    def __init__(
        self, name: str, action: int, machine: VirtualMachine, start: float, changes: int
    ) -> None:
        self.name = name
        self.key = ""
        """The same on all hosts that have received the request."""
        self.action = action
        self.machine = machine
        self.start = start
        self.changes = changes
        loop = asyncio.get_running_loop()
        self.called: asyncio.Future[int] = loop.create_future()
        self.answer: asyncio.Future[Result] = loop.create_future()


class Stage:
    """A cluster, a world, and clients."""

    def __init__(self, seed: int, hosts: int = 0, machines: int = 3) -> None:
        self.random = Random(f"{seed}/fencing")
        count = hosts or self.random.choice((3, 3, 4, 5))
        self.cluster = Cluster(count, seed=seed, settings=ring_settings(TOKEN_MS))
        self.world = World(count, machines, self.random, lambda: self.cluster.now)
        self.hosts = {number: Host(number) for number in self.world.hosts}
        self.lines: list[str] = []
        self.answers = 0
        self.changes = 0
        """How often a host was broken or repaired."""
        self._requests = 0

    def tell(self, who: object, text: str) -> None:
        """A line for whoever reads a failure."""
        self.changes += who in ("fault", "repair")
        self.lines.append(f"{self.cluster.now:9.4f} {who}: {text}")

    # -- hosts -------------------------------------------------------------------------------------

    def start_daemon(self, number: int) -> None:
        """Start the host daemon of a host that is on."""
        host = self.hosts[number]
        if host.process is None and number in self.world.powered:
            host.process = self.cluster.spawn(number, self._run_daemon, host)

    async def _run_daemon(self, instance: Process, host: Host) -> None:
        hypervisor = Hypervisor(self.world, host.number)
        settings = ClusterSettings(host_name=f"host{host.number}")
        clock = partial(self.world.clock, host.number)
        group = HostGroup(hypervisor, settings, partial(self.tell, f"host{host.number}"), clock)
        host.group, host.backend = group, ClusterBackend(hypervisor, group)
        host.confirmer = Confirmer(group, [History(self.world, host.number)])
        async with asyncio.TaskGroup() as tasks:
            confirming = tasks.create_task(host.confirmer.run())
            await group.run(instance)
            confirming.cancel()

    def repair(self) -> None:
        """All hosts run, with all daemons, and hear each other."""
        self.repair_but(())

    def repair_but(self, off: Collection[int]) -> None:
        """The same; these hosts stay off."""
        self.tell("repair", f"all but {off}" if off else "all")
        self.cluster.heal()
        for number in self.hosts.keys() - off:
            if number not in self.world.powered:
                self.power_on(number)
            self.cluster.start(number)
            self.cluster.resume(number)
            self.start_daemon(number)

    def cut_off(self, number: int) -> None:
        """The host is alone; its machines run on."""
        self.tell("fault", f"host{number} is cut off")
        self.cluster.partition([number], [each for each in self.hosts if each != number])

    def power_off(self, number: int) -> None:
        """The host is off, with all that ran there."""
        self.tell("fault", f"host{number} is off")
        self.world.power_off(number)
        self.hosts[number].kill()
        self.cluster.power_off(number)

    def power_on(self, number: int) -> None:
        """It starts again, without machines."""
        self.tell("repair", f"host{number} is on")
        self.world.powered.add(number)
        self.cluster.start(number)

    def fence(self, number: int) -> None:
        """The cluster manager switches a host off, and notes when it was done."""
        self.power_off(number)
        self.world.fencings[number] = self.cluster.now
        self.tell("fault", f"host{number} is fenced")

    # -- clients -----------------------------------------------------------------------------------

    async def request(self, action: int, name: str, hosts: Sequence[int]) -> Result | None:
        """A multicast request that these hosts receive, again and again, until one calls back."""
        self._requests += 1
        title, machine = f"request {self._requests}", self.world.find(name)
        client = Client(title, action, machine, self.cluster.now, self.changes)
        client.key = title if len(hosts) > 1 else ""
        self.tell(client.name, f"{WORDS[action]} {name}, heard by {hosts}")
        serving: dict[int, asyncio.Task[None]] = {}
        for _ in range(ATTEMPTS):
            for number in hosts:
                host = self.hosts[number]
                if host.backend is not None and (number not in serving or serving[number].done()):
                    task = asyncio.create_task(self._serve(host, host.backend, client))
                    serving[number] = task
                    host.requests.add(task)
                    task.add_done_callback(host.requests.discard)
            await asyncio.wait([client.called], timeout=ATTEMPT_SECONDS)
            if client.called.done():
                ends: list[asyncio.Future[Any]] = [client.answer, serving[client.called.result()]]
                await asyncio.wait(ends, timeout=30, return_when=asyncio.FIRST_COMPLETED)
                break
        if not client.called.done():
            client.called.cancel()
        if not client.answer.done():
            client.answer.cancel()
            self.tell(client.name, "no answer")
            return None
        self._judge(client, client.answer.result())
        return client.answer.result()

    async def _serve(self, host: Host, backend: ClusterBackend, client: Client) -> None:
        """What a listener does with a request. One that came over a connection is its alone."""
        if client.key:
            seen = await backend.preview(client.action, client.machine.name, client.key)
            if seen.outcome is Outcome.SILENT:
                return
        if client.called.done():  # the client has one connection, and listens no more
            if client.changes == self.changes:
                self.world.wrongs.append(("one answer", f"{client.name}: also host{host.number}"))
            return
        client.called.set_result(host.number)
        if client.action in (OFF, REBOOT):
            client.machine.wanted_until = self.cluster.now + EVICTION_TIMEOUT_SECONDS
        result = await backend.act(client.action, client.machine.name, client.key)
        self.tell(client.name, f"host{host.number} says {result.outcome.value}: {result.reason}")
        if result.outcome is not Outcome.SILENT and not client.answer.done():
            client.answer.set_result(result)

    def _judge(self, client: Client, result: Result) -> None:
        """Whether the answer is true."""
        self.answers += 1
        machine, is_done = client.machine, result.outcome is Outcome.DONE
        says_off = result.outcome is Outcome.IS_OFF or (is_done and client.action in (OFF, REBOOT))
        if says_off and machine.host is not None and machine.off_at < client.start:
            raise Wrong("off is true", f"{client.name}: {machine.name} was never off since")
        says_on = is_done and client.action in (ON, STATUS)
        if says_on and machine.host is None and machine.on_at < client.start:
            raise Wrong("on is true", f"{client.name}: {machine.name} never ran since the request")
