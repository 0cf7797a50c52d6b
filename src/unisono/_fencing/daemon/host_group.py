"""The group of host daemons: one replica of what all know, and this host's share of the work.

Interface:   `run` it; `commit` says something to all; `next_change` waits for news.
Invariants:  whoever is there says so every second, and says what runs there whenever that changes;
             who is gone is told of by all who have seen it.
Corosync:    runs on unisonod and on Corosync alike; the latter tells of quorum in another service.
"""

import asyncio
import secrets
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

import unisono
from unisono._base.errors import ClusterError, CommitUnknown, UsageError, WireError
from unisono._base.ids import SECOND, Nanos
from unisono._base.values import Reason
from unisono._client.quorum_watch import QuorumWatch
from unisono._fencing.core.backend import Backend, Inventory, Outcome, Result, find
from unisono._fencing.core.cluster import Cluster, Job, Look
from unisono._fencing.core.decision import Word
from unisono._fencing.core.operations import (
    Alive,
    Done,
    Here,
    Leaving,
    Operation,
    Say,
    encode_operation,
)
from unisono._fencing.core.records import Records
from unisono._fencing.core.settings import ClusterSettings
from unisono._fencing.limits import FENCING_HOST_MACHINES_MAX
from unisono._fencing.wire.protocol import OFF, ON, REBOOT

ALIVE_SECONDS: Final = 1.0
"""Between two signs of life: see `unisono._fencing.core.life_signs`."""
LOOK_SECONDS: Final = 2.0
"""Between two looks at this host's machines without a reason: not every hypervisor tells of new
ones, and a machine that nobody has told of is unknown when its host is lost."""
INVENTORY_SECONDS_MAX: Final = 2.0
"""A hypervisor that takes longer does not answer."""
CONNECT_SECONDS: Final = 1.0
"""Between two attempts to reach the cluster's daemon."""
SILENT_SECONDS: Final = 5.0
"""Without any message, not even this host's own: the cluster's daemon is gone or hangs."""
LEAVE_SECONDS_MAX: Final = 3.0
COMPARING: Final = "the hosts are comparing what they know"
NO_QUORUM: Final = "this part of the cluster has no quorum"
NO_PROVIDER: Final = (
    "the hosts' cluster has no quorum provider, so that each part of a broken network answers: see "
    "quorum.provider in corosync.conf(5)"
)
ACTIONS: Final = {OFF: "off", REBOOT: "reboot", ON: "on"}


class HostGroup:
    """This host in the group."""

    def __init__(
        self,
        local: Backend,
        settings: ClusterSettings,
        tell: Callable[[str], None],
        clock: Callable[[], int] = time.time_ns,
    ) -> None:
        """`tell` takes lines for the log; `clock` is the one that people read."""
        self.cluster = Cluster(secrets.randbits(62), Nanos(clock()))
        self.tell = tell
        self._trouble = COMPARING
        """Why nobody has a common state; empty when there is one."""
        self._told = COMPARING
        self._quorate: bool | None = False
        self._quorum: QuorumWatch | None = None
        """For a daemon whose groups do not tell of quorum."""
        self._has_provider = True
        self._local = local
        self._settings = settings
        self._clock = clock
        self._replica: unisono.Replica | None = None
        self._tasks: asyncio.TaskGroup | None = None
        self._message = asyncio.Event()
        self._change = asyncio.Event()
        self._must_look = asyncio.Event()
        self._is_stopping = asyncio.Event()
        self._watchers: list[Callable[[], None]] = []
        self._heard_at = float("-inf")
        local.watch(self._must_look.set)

    @property
    def lack(self) -> str:
        """Why nothing is certain at present; empty when this host knows what all know."""
        if self._trouble or self._replica is None:
            return self._trouble
        if self._quorate is False:
            return NO_QUORUM
        if self._quorate is None:
            ring = self.cluster.ring
            if self._quorum is None or not self._quorum.is_known(ring):
                return COMPARING
            if not self._quorum.is_quorate(ring):
                return NO_QUORUM
        return "" if self._replica.is_synced else COMPARING

    @property
    def answers(self) -> bool:
        """Whether this host can answer requests now."""
        silence = asyncio.get_running_loop().time() - self._heard_at
        return not self.lack and silence < SILENT_SECONDS

    # -- for requests ------------------------------------------------------------------------------

    async def commit(self, *operations: Operation) -> None:
        """Say this to all; without an operation: find out whether this host has missed anything.

        Returns when all have heard it, with quorum. CommitUnknown, UsageError when the daemon ends.
        """
        while self._replica is None:
            await self.next_change()
        await self._replica.commit(*map(encode_operation, operations))

    async def next_message(self, seconds: float) -> None:
        """Until somebody has said anything, or so long."""
        await _wait(self._message, seconds)

    async def next_change(self, seconds: float | None = None) -> None:
        """Until something is new about hosts or what runs there, or so long."""
        await _wait(self._change, seconds)

    def watch(self, changed: Callable[[], None]) -> None:
        """Call `changed` when the machines may have changed."""
        self._watchers.append(changed)

    def stop(self) -> None:
        """Say goodbye; `run` ends."""
        self._is_stopping.set()

    def _announce(self, *, is_news: bool) -> None:
        lack = self.lack
        if lack not in (COMPARING, self._told):
            self.tell(f"no request is answered: {lack}" if lack else "requests are answered")
            self._told = lack
        self._message.set()
        self._message = asyncio.Event()
        if is_news:
            self._change.set()
            self._change = asyncio.Event()
            for changed in self._watchers:
                changed()

    # -- the group ---------------------------------------------------------------------------------

    async def run(self, instance: Any = None) -> None:
        """Take part until `stop`; connects again whenever the cluster's daemon returns."""
        while not self._is_stopping.is_set():
            try:
                async with unisono.connect(instance, reconnect=True) as node:
                    await self._take_part(node, instance)
            except ClusterError as reason:
                self._trouble = f"the cluster's daemon cannot be reached: {reason}"
                self._announce(is_news=True)
                await _wait(self._is_stopping, CONNECT_SECONDS)

    async def _take_part(self, node: unisono.Node, instance: Any) -> None:
        cluster, settings = self.cluster, self._settings
        cluster.node = node.node_id
        cluster.records = Records()
        if node.protocol != "qb":
            self._check_provider("votes" in await node.status())
        merge, hosts = cluster.records.merge, settings.hosts or None
        async with unisono.replicate(
            node, settings.group, self, merge=merge, nodes=hosts, watch=self._watch
        ) as replica:
            self._replica = replica
            self._announce(is_news=True)
            try:
                async with asyncio.TaskGroup() as tasks:
                    self._tasks = tasks
                    running = [self._report(), self._tell_losses()]
                    if node.protocol == "qb":
                        self._quorum = QuorumWatch(instance, self._on_verdict)
                        running.append(self._quorum.run())
                    started = [tasks.create_task(each) for each in running]
                    await self._is_stopping.wait()
                    await self._say_goodbye()
                    for task in started:
                        task.cancel()
            finally:
                self._replica = self._tasks = self._quorum = None

    def _on_verdict(self) -> None:
        """Corosync has said something about quorum."""
        if self._quorum is not None:
            self._check_provider(self._quorum.has_provider)
        self._announce(is_news=True)

    def _check_provider(self, has_provider: bool) -> None:
        if self._has_provider and not has_provider:
            self.tell(NO_PROVIDER)
        self._has_provider = has_provider

    # -- what all know -----------------------------------------------------------------------------

    def apply(self, operation: bytes) -> None:
        """Somebody has said this to all."""
        assert self._replica is not None
        assert self._replica.writer is not None
        self._heard_at = asyncio.get_running_loop().time()
        now = Nanos(int(self._heard_at * SECOND))
        is_news = self.cluster.apply(operation, self._replica.writer.node_id, now, self._wall())
        while self.cluster.jobs:
            self._spawn(self._do(self.cluster.jobs.popleft()))
        self._announce(is_news=is_news)

    def snapshot(self) -> Iterable[bytes]:
        """For a host that comes."""
        return self.cluster.records.snapshot()

    def restore(self, records: Iterator[bytes]) -> None:
        """What another host has."""
        try:
            self.cluster.records.restore(records)
        except WireError as reason:  # which ends the comparison for good
            self.tell(f"no request is answered: the other hosts have {reason}")
            raise

    def _watch(self, event: object) -> None:
        """What the group tells besides messages."""
        match event:
            case unisono.View(members=members, left=left, quorate=quorate):
                fallen = [each.node_id for each, why in left.items() if why is Reason.NODEDOWN]
                self.cluster.on_view({each.node_id for each in members}, fallen, self._wall())
                self._quorate = quorate
                self._trouble = ""
            case unisono.Ring(ring_id=ring_id, members=nodes):
                self.cluster.on_ring(ring_id.seq, nodes, self._wall())
            case unisono.Gap():
                self.cluster.on_gap(self._wall())
                self._trouble = "the cluster's daemon was lost"
            case unisono.Waiting(nodes=nodes):
                self._trouble = f"there is no common state before {nodes} more hosts have come"
            case unisono.Synced():
                self._trouble = ""
        self._announce(is_news=True)

    def _wall(self) -> Nanos:
        return Nanos(self._clock())

    # -- this host's share -------------------------------------------------------------------------

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Do it beside all else. What is not done when the daemon ends, nobody waits for."""

        async def do() -> None:
            with suppress(CommitUnknown, UsageError):
                await work

        if self._tasks is None:
            work.close()
        else:
            self._tasks.create_task(do())

    async def _do(self, job: Job) -> None:
        """What another host has asked for, or this one."""
        if isinstance(job, Look):
            await self.commit(await self._find(job))
            return
        result = await self._local.act(job.action, job.target)
        self.tell(f"{ACTIONS[job.action]} {job.target} for host {job.node}: {result.outcome.value}")
        self._must_look.set()
        await self.commit(Done(job.node, job.number, *result))

    async def _find(self, look: Look) -> Say:
        """What is known here of this machine."""
        inventory = await self._look()
        found = find(inventory, look.target)
        if isinstance(found, Result):
            is_absent = found.outcome is Outcome.UNKNOWN
            word = Word.ABSENT if is_absent else Word.NONE
            return Say(look.node, look.number, word, is_several=not (is_absent or inventory.gaps))
        off = Word.NONE if inventory.gaps else Word.OFF
        word = Word.ON if found.is_on else off
        return Say(look.node, look.number, word, found.name, found.uuid)

    async def _look(self) -> Inventory:
        """The machines of this host, as they are now."""
        try:
            async with asyncio.timeout(INVENTORY_SECONDS_MAX):
                inventory = await self._local.inventory()
        except TimeoutError:
            return Inventory((), ("the hypervisor does not answer",))
        if len(inventory.machines) <= FENCING_HOST_MACHINES_MAX:
            return inventory
        gap = f"there are more than {FENCING_HOST_MACHINES_MAX} machines"
        return Inventory(inventory.machines[:FENCING_HOST_MACHINES_MAX], (gap,))

    async def _report(self) -> None:
        """Say what runs here when it changes, and that this host is there otherwise."""
        loop = asyncio.get_running_loop()
        told = found = Inventory(())
        look_at = 0.0
        while True:
            if self._must_look.is_set() or loop.time() >= look_at:
                self._must_look.clear()
                look_at = loop.time() + LOOK_SECONDS
                found = await self._look()
            if found != told or not self.cluster.is_recorded:
                await self.commit(self._make_list(found))
                told = found
            else:
                await self.commit(Alive())
            await _wait(self._must_look, ALIVE_SECONDS)

    def _make_list(self, inventory: Inventory) -> Here:
        cluster = self.cluster
        machines = list(inventory.machines)
        name = self._settings.host_name
        return Here(cluster.incarnation, cluster.ring, name, machines, not inventory.gaps)

    async def _tell_losses(self) -> None:
        """Say who is gone; everybody who has seen it does."""
        while True:
            if not self.lack and (losses := [*self.cluster.find_losses()]):
                await self.commit(*losses)
            else:
                await self.next_change()

    async def _say_goodbye(self) -> None:
        """So that the others know whether anything is left here."""
        with suppress(TimeoutError, CommitUnknown, UsageError):
            async with asyncio.timeout(LEAVE_SECONDS_MAX):
                left = await self._look()
                is_empty = not (left.gaps or any(machine.is_on for machine in left.machines))
                await self.commit(Leaving(self.cluster.incarnation, is_empty))


async def _wait(event: asyncio.Event, seconds: float | None) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
