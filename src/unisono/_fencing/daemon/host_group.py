"""This host's membership in the process group of host daemons.

`HostGroup` keeps a replica of the cluster records and executes the jobs addressed to this host. It
sends a heartbeat every second, announces the inventory whenever it changes, and reports every lost
host that it observes.

It works with both unisonod and Corosync. Corosync reports quorum through a separate service.
"""

import asyncio
import secrets
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final

import unisono
from unisono._base.errors import ClusterError, CommitUnknown, StorageError, UsageError, WireError
from unisono._base.ids import SECOND, Nanos
from unisono._base.values import Reason
from unisono._client.quorum_watch import QuorumWatch
from unisono._fencing.core.backend import Backend, Inventory, Outcome, Result, find
from unisono._fencing.core.cluster import Cluster, Job, QueryJob
from unisono._fencing.core.decision import PowerState
from unisono._fencing.core.operations import (
    CommandResult,
    Heartbeat,
    HostInventory,
    HostLeaving,
    Operation,
    StatusReply,
    encode_operation,
)
from unisono._fencing.core.records import Records
from unisono._fencing.core.settings import ClusterSettings
from unisono._fencing.limits import FENCING_HOST_MACHINES_MAX
from unisono._fencing.wire.protocol import OFF, ON, REBOOT
from unisono.replicated._aio.driver import ReplicaDriver
from unisono.replicated._aio.replica import BufferedReceiver, commit, settings_for
from unisono.replicated._protocol.log import Entry, ViewRecord

HEARTBEAT_INTERVAL_SECONDS: Final = 1.0
"""Interval between heartbeats; see `unisono._fencing.core.heartbeats`."""
POLL_INTERVAL_SECONDS: Final = 2.0
"""Interval between inventory polls.

Not every hypervisor reports new VMs, and a VM that was never announced is unknown once its host is
lost.
"""
INVENTORY_SECONDS_MAX: Final = 2.0
"""Time after which a hypervisor is reported as unresponsive."""
CONNECT_SECONDS: Final = 1.0
"""Delay between attempts to connect to the cluster daemon."""
SILENT_SECONDS: Final = 5.0
"""Time without any message, even our own, after which the cluster daemon is presumed hung."""
LEAVE_SECONDS_MAX: Final = 3.0
SYNCHRONIZING: Final = "the hosts are synchronising their state"
NO_QUORUM: Final = "this partition has no quorum"
NO_PROVIDER: Final = (
    "the cluster has no quorum provider, so every partition will answer requests: set "
    "quorum.provider (see corosync.conf(5))"
)
ACTIONS: Final = {OFF: "off", REBOOT: "reboot", ON: "on"}


class HostGroup:
    """The local member of the host daemons' process group."""

    def __init__(
        self,
        local: Backend,
        settings: ClusterSettings,
        log: Callable[[str], None],
        clock: Callable[[], int] = time.time_ns,
    ) -> None:
        """Create the member. `log` takes log lines; `clock` returns wall-clock nanoseconds."""
        self.cluster = Cluster(1 + secrets.randbits(62), Nanos(clock()))
        self.log = log
        self._error = SYNCHRONIZING
        """The reason why there is no replicated state, or "" if there is."""
        self._last_logged = SYNCHRONIZING
        self._quorate: bool | None = False
        self._quorum: QuorumWatch | None = None
        """Quorum tracker for Corosync, whose group views do not include quorum."""
        self._has_provider = True
        self._local = local
        self._settings = settings
        self._clock = clock
        self._replica: ReplicaDriver | None = None
        self._client_id = b""
        self._tasks: asyncio.TaskGroup | None = None
        self._message = asyncio.Event()
        self._change = asyncio.Event()
        self._inventory_stale = asyncio.Event()
        self._is_stopping = asyncio.Event()
        self._watchers: list[Callable[[], None]] = []
        self._last_message_at = float("-inf")
        local.watch(self._inventory_stale.set)

    @property
    def unavailable_reason(self) -> str:
        """The reason why this host cannot answer requests, or "" if it is in sync and quorate."""
        if self._error or self._replica is None:
            return self._error
        if self._quorate is False:
            return NO_QUORUM
        if self._quorate is None:
            ring = self.cluster.ring
            if self._quorum is None or not self._quorum.is_known(ring):
                return SYNCHRONIZING
            if not self._quorum.is_quorate(ring):
                return NO_QUORUM
        return "" if self._replica.is_synced else SYNCHRONIZING

    @property
    def is_available(self) -> bool:
        """Whether this host is in sync, quorate and still receiving messages."""
        silence = asyncio.get_running_loop().time() - self._last_message_at
        return not self.unavailable_reason and silence < SILENT_SECONDS

    # -- Interface for request handlers ------------------------------------------------------------

    async def commit(self, *operations: Operation) -> None:
        """Multicast operations and wait until they are committed with quorum.

        Without operations, this is a barrier that ensures that this host has missed nothing.

        Raises:
            CommitUnknown: If the outcome is unknown.
            UsageError: If the daemon is shutting down.
        """
        while self._replica is None:
            await self.next_change()
        replica = self._replica
        await replica.wait_for_space()
        await commit(replica, *map(encode_operation, operations))

    async def next_message(self, seconds: float) -> None:
        """Wait for the next message or group event, for at most `seconds`."""
        await _wait(self._message, seconds)

    async def next_change(self, seconds: float | None = None) -> None:
        """Wait for a change of membership, host state or inventory, for at most `seconds`."""
        await _wait(self._change, seconds)

    def watch(self, changed: Callable[[], None]) -> None:
        """Register a callback for changes to the cluster's inventory."""
        self._watchers.append(changed)

    def stop(self) -> None:
        """Make `run` announce the shutdown to the other hosts and return."""
        self._is_stopping.set()

    def _notify(self, *, is_change: bool) -> None:
        unavailable_reason = self.unavailable_reason
        if unavailable_reason not in (SYNCHRONIZING, self._last_logged):
            self.log(
                f"not answering requests: {unavailable_reason}"
                if unavailable_reason
                else "ready to answer requests"
            )
            self._last_logged = unavailable_reason
        self._message.set()
        self._message = asyncio.Event()
        if is_change:
            self._change.set()
            self._change = asyncio.Event()
            for changed in self._watchers:
                changed()

    # -- Group membership --------------------------------------------------------------------------

    async def run(self, instance: Any = None) -> None:
        """Participate in the group until `stop` is called, reconnecting when necessary."""
        while not self._is_stopping.is_set():
            try:
                async with unisono.connect(instance, reconnect=True) as node:
                    await self._participate(node, instance)
            except ClusterError as reason:
                self._error = f"cannot connect to the cluster daemon: {reason}"
                self._notify(is_change=True)
                await _wait(self._is_stopping, CONNECT_SECONDS)

    async def _participate(self, node: unisono.Node, instance: Any) -> None:
        cluster, settings = self.cluster, self._settings
        cluster.node = node.node_id
        cluster.records = Records()
        if node.protocol != "qb":
            self._check_provider("votes" in await node.status())
        replica = ReplicaDriver(
            await settings_for(node, settings.hosts or None, is_mergeable=True),
            self,
            watch=self._watch,
            needs_ring_quorum=True,
        )
        replica.on_status = lambda: self._notify(is_change=True)
        self._client_id = replica.core.client.id
        async with replica.run(node, settings.group):
            self._replica = replica
            self._notify(is_change=True)
            try:
                async with asyncio.TaskGroup() as tasks:
                    self._tasks = tasks
                    running = [self._report(), self._announce_losses()]
                    if node.protocol == "qb":
                        self._quorum = QuorumWatch(instance, self._on_quorum_change)
                        running.append(self._quorum.run())
                    started = [tasks.create_task(coroutine) for coroutine in running]
                    await self._is_stopping.wait()
                    await self._announce_leaving()
                    for task in started:
                        task.cancel()
            finally:
                self._replica = self._tasks = self._quorum = None

    def _on_quorum_change(self) -> None:
        """Handle a quorum notification from Corosync."""
        if self._quorum is not None:
            self._check_provider(self._quorum.has_provider)
        self._notify(is_change=True)

    def _check_provider(self, has_provider: bool) -> None:
        if self._has_provider and not has_provider:
            self.log(NO_PROVIDER)
        self._has_provider = has_provider

    # -- Replicated state --------------------------------------------------------------------------

    def apply(self, entry: Entry) -> None:
        """Apply an operation and start the jobs that it creates."""
        self._last_message_at = asyncio.get_running_loop().time()
        now = Nanos(int(self._last_message_at * SECOND))
        is_change = self.cluster.apply(entry.data, entry.sender[0], now, self._wall())
        while self.cluster.jobs:
            self._spawn(self._run_job(self.cluster.jobs.popleft()))
        self._notify(is_change=is_change)

    def start_view(self, index: int, view: ViewRecord) -> None:
        """Apply a view record."""
        replicas = [(each.process[0], each.client.hex()) for each in view.participants]
        replicas += [(node, "") for node, _ in view.lagging]
        is_participant = any(each.client == self._client_id for each in view.participants)
        self.cluster.start_view(replicas, is_participant=is_participant)

    def snapshot(self) -> Iterator[bytes]:
        """Serialise the records for a state transfer."""
        return iter(list(self.cluster.records.snapshot()))

    def begin_restore(self) -> BufferedReceiver:
        """Return a receiver that replaces the records with another host's snapshot."""
        return BufferedReceiver(partial(self._absorb, self.cluster.records.restore))

    def merge(self, records: Iterator[bytes]) -> None:
        """Merge in the records of another partition."""
        self._absorb(self.cluster.records.merge, records)

    def _absorb(self, absorb: Callable[[Iterator[bytes]], None], records: Iterator[bytes]) -> None:
        try:
            absorb(records)
        except WireError as reason:  # the log has moved on, so the transfer cannot be retried
            self.log(f"not answering requests: {reason}")
            raise StorageError(str(reason)) from reason
        self.cluster.on_snapshot(self._wall())

    def _watch(self, event: object) -> None:
        """Handle a membership or replication event."""
        match event:
            case unisono.View(members=members, left=left, quorate=quorate):
                failed = [
                    member.node_id for member, reason in left.items() if reason is Reason.NODEDOWN
                ]
                self.cluster.on_view({member.node_id for member in members}, failed, self._wall())
                self._quorate = quorate
                self._error = ""
            case unisono.Ring(ring_id=ring_id, members=nodes):
                self.cluster.on_ring(ring_id.seq, nodes, self._wall())
            case unisono.Gap():
                self.cluster.on_gap(self._wall())
                self._error = "the connection to the cluster daemon was lost"
            case unisono.Waiting(nodes=nodes):
                self._error = f"waiting for {nodes} more hosts to join"
            case unisono.Synced():
                self.cluster.on_synced()
                self._error = ""
        self._notify(is_change=True)

    def _wall(self) -> Nanos:
        return Nanos(self._clock())

    # -- Local work --------------------------------------------------------------------------------

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a job in the background, or discard it if the group is not running."""

        async def run_quietly() -> None:
            with suppress(CommitUnknown, UsageError):
                await work

        if self._tasks is None:
            work.close()
        else:
            self._tasks.create_task(run_quietly())

    async def _run_job(self, job: Job) -> None:
        """Execute a job and commit its result."""
        if isinstance(job, QueryJob):
            await self.commit(await self._find(job))
            return
        result = await self._local.execute(job.action, job.target)
        self.log(
            f"{ACTIONS[job.action]} {job.target} requested by node {job.node}: "
            f"{result.outcome.value}"
        )
        self._inventory_stale.set()
        await self.commit(CommandResult(job.node, job.query_id, *result))

    async def _find(self, query: QueryJob) -> StatusReply:
        """Build the reply to a status query from a fresh inventory."""
        inventory = await self._read_inventory()
        found = find(inventory, query.target)
        if isinstance(found, Result):
            is_absent = found.outcome is Outcome.UNKNOWN
            power_state = PowerState.ABSENT if is_absent else PowerState.NONE
            return StatusReply(
                query.node,
                query.query_id,
                power_state,
                is_ambiguous=not (is_absent or inventory.errors),
            )
        off = PowerState.NONE if inventory.errors else PowerState.OFF
        power_state = PowerState.ON if found.is_on else off
        return StatusReply(query.node, query.query_id, power_state, found.name, found.uuid)

    async def _read_inventory(self) -> Inventory:
        """Return the local inventory, marked as incomplete if it timed out or was truncated."""
        try:
            async with asyncio.timeout(INVENTORY_SECONDS_MAX):
                inventory = await self._local.inventory()
        except TimeoutError:
            return Inventory(
                (), (f"the hypervisor did not respond within {INVENTORY_SECONDS_MAX:g} s",)
            )
        if len(inventory.machines) <= FENCING_HOST_MACHINES_MAX:
            return inventory
        error_text = (
            f"too many VMs: {len(inventory.machines)} (maximum {FENCING_HOST_MACHINES_MAX})"
        )
        return Inventory(inventory.machines[:FENCING_HOST_MACHINES_MAX], (error_text,))

    async def _report(self) -> None:
        """Announce the inventory whenever it changes, and send heartbeats in between."""
        loop = asyncio.get_running_loop()
        announced = inventory = Inventory(())
        next_poll = 0.0
        while True:
            if self._inventory_stale.is_set() or loop.time() >= next_poll:
                self._inventory_stale.clear()
                next_poll = loop.time() + POLL_INTERVAL_SECONDS
                inventory = await self._read_inventory()
            if inventory != announced or not self.cluster.is_recorded:
                await self.commit(self._make_announcement(inventory))
                announced = inventory
            else:
                await self.commit(Heartbeat())
            await _wait(self._inventory_stale, HEARTBEAT_INTERVAL_SECONDS)

    def _make_announcement(self, inventory: Inventory) -> HostInventory:
        cluster = self.cluster
        machines = list(inventory.machines)
        name = self._settings.host_name
        return HostInventory(
            cluster.incarnation, cluster.ring, name, machines, not inventory.errors
        )

    async def _announce_losses(self) -> None:
        """Announce lost hosts. Every host that observes a loss does so."""
        while True:
            if not self.unavailable_reason and (losses := [*self.cluster.find_losses()]):
                await self.commit(*losses)
            else:
                await self.next_change()

    async def _announce_leaving(self) -> None:
        """Announce the shutdown, and whether any VM may still be running here."""
        with suppress(TimeoutError, CommitUnknown, UsageError):
            async with asyncio.timeout(LEAVE_SECONDS_MAX):
                inventory = await self._read_inventory()
                is_empty = not (
                    inventory.errors or any(machine.is_on for machine in inventory.machines)
                )
                await self.commit(
                    HostLeaving(self.cluster.incarnation, is_empty, self._client_id.hex())
                )


async def _wait(event: asyncio.Event, seconds: float | None) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
