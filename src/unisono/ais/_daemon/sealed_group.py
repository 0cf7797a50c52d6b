"""The AIS daemons' process group, with encryption and member authentication.

CPG admits any process that can connect to the ring daemon. Messages are therefore sealed with the
key in `ais.key_file`, and the replica sees only the members and messages that use it. Over libqb,
where views carry no quorum state, that state is taken from the quorum service. The authentication
protocol is in `sealed_members`.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Final, Self

import unisono
from unisono._base.errors import ClusterError, UsageError, WireError
from unisono._base.ids import NodeId, Pid
from unisono._base.lease_timing import FAILURE_DETECTION_SECONDS, default_lease
from unisono._base.levels import Levels
from unisono._base.values import Batch, BatchEvent, Gap, Member, Reason, Ring, View
from unisono._client.quorum_watch import QuorumWatch
from unisono._os.entropy import random_bytes
from unisono.ais._daemon.proven_members import ProvenView
from unisono.ais._daemon.ring_lease import RingLease
from unisono.ais._daemon.sealed_members import SealedMembers
from unisono.ais._limits import AIS_AUTH_TIMEOUT_SECONDS
from unisono.ais._wire.versions import LEVELS

HALVINGS_MAX: Final = 6
"""How often the authentication timeout can be halved. The minimum of 16 ms fits a few messages."""
QUORUM_MARKER: Final = b"l"
"""The message with which a member gives its quorum update a position in the total order.

It also renews the member's `RingLease`.
"""
QUORUM_WAIT_SECONDS: Final = 2.0


class SealedNode:
    """A wrapper around `unisono.Node` whose groups are sealed, for use by a replica."""

    def __init__(
        self,
        node: unisono.Node,
        secrets: Sequence[bytes],
        booted: int,
        record_boot_time: Callable[[int, int], None],
        warn: Callable[[str], None],
        instance: str | None = None,
        on_ring_status: Callable[[bool], None] = lambda is_there: None,
        levels: Levels = LEVELS,
    ) -> None:
        """Wrap a node.

        Args:
            node: The connection to the ring daemon.
            secrets: The group keys. The first is used for sending.
            booted: This host's boot time, in nanoseconds since the epoch.
            record_boot_time: Called with the ID and boot time of each authenticated node.
            warn: Called with warnings for the log.
            instance: The ring daemon's instance directory.
            on_ring_status: Called with False as soon as the ring daemon appears to be lost, and
                with True if that was a false alarm.
            levels: The format levels that this daemon supports.
        """
        self.node = node
        self.secrets = secrets
        self.booted = booted
        self.record_boot_time = record_boot_time
        self.warn = warn
        self.instance = instance
        self.on_ring_status = on_ring_status
        self.levels = levels
        self.has_locks: Callable[[], bool] = lambda: False
        """Returns True while a local client holds a lock."""
        self.exited: set[int] = set()
        """The nodes whose daemon has left the group by exiting, rather than by being excluded."""
        self.mismatches: list[str] = []
        """A description of each daemon in the group whose versions are incompatible with ours."""
        self.releases: dict[int, str] = {}
        """The release of the daemon on each node of the group; empty if it states none."""

    @property
    def protocol(self) -> str:
        """The IPC protocol of the connection to the ring daemon."""
        return self.node.protocol

    async def _member_name(self) -> str:
        return await self.node._member_name()

    async def _count_nodes(self) -> int:
        return await self.node._count_nodes()

    async def read_stall_timeout(self) -> float:
        """Return the seconds within which a working ring delivers a message despite a failure."""
        seconds = await self.node._failure_detection_seconds()
        return default_lease(seconds or FAILURE_DETECTION_SECONDS)

    def group(self, name: str | bytes, *, rings: bool) -> "SealedGroup":
        """Return the sealed group with this name, without joining it."""
        return SealedGroup(self, self.node.group(name, rings=rings))


class SealedGroup:
    """A process group in which only daemons with the key are visible."""

    def __init__(self, owner: SealedNode, group: unisono.Group) -> None:
        self._owner = owner
        self._group = group
        group._is_replica = True
        self._on_lost: Callable[[], object] = lambda: None
        group._on_lost = lambda: self._on_lost()  # noqa: PLW0108  # the replica replaces it
        self._members: SealedMembers
        self._ring = 0
        self._lease = RingLease(owner.has_locks, self._request_marker, self._on_ring_lost)
        self._quorum = QuorumWatch(owner.instance, self._on_quorum_change)
        self._queries_quorum = owner.protocol == "qb"
        """Whether quorum must be queried separately, because views do not include it."""
        self._is_lost = False
        """Whether the ring daemon appears to be lost, although the group has not noticed yet."""
        self._quorum_changed = asyncio.Event()
        self._needs_quorum_marker = False
        self._changed = asyncio.Event()
        """The event that wakes the task that sends control messages."""
        self._timer: asyncio.TimerHandle | None = None
        self._view_changes = 0
        """The number of views since authentication last completed."""
        self._tasks: list[asyncio.Task[None]] = []
        self.refused = 0
        """The number of messages that failed authentication."""

    async def __aenter__(self) -> Self:
        await self._group.join()
        self._members = self._create_protocol()
        lease = self._lease.run(self._owner.node._exclusion_seconds)
        coroutines = (self._send_control_messages(), self._quorum.run(), lease)
        self._tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
        for task in self._tasks:
            task.add_done_callback(_raise_error)
        return self

    def _create_protocol(self) -> SealedMembers:
        owner = self._owner
        return SealedMembers(
            owner.secrets, self.me, owner.booted, owner.record_boot_time, random_bytes, owner.levels
        )

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._group.__aexit__(kind, error, trace)

    @property
    def me(self) -> Member:
        """This process's identity in the group."""
        return self._group.me

    # -- Sending -----------------------------------------------------------------------------------

    async def send_many(self, payloads: Sequence[bytes], *, safe: bool = False) -> None:
        """Seal and multicast messages."""
        await self._group.send_many([*map(self._members.seal, payloads)], safe=safe)

    async def _send_control_messages(self) -> None:
        while True:
            message = self._members.take()
            if message is None and self._needs_quorum_marker:
                self._needs_quorum_marker = False
                message = QUORUM_MARKER
            if message is None:
                await self._changed.wait()
                self._changed.clear()
                continue
            with suppress(ClusterError, UsageError):  # daemon lost; rejoining restarts the phase
                await self._group.send(message, safe=message == QUORUM_MARKER)

    # -- Receiving ---------------------------------------------------------------------------------

    async def batches(self) -> AsyncGenerator[BatchEvent, None]:
        """Yield the group's events, with messages decrypted and views filtered."""
        async for event in self._group.batches():
            match event:
                case Batch():
                    for opened in self._open(event):
                        yield opened
                case View(members=members, quorate=quorate):
                    self._record_exits(event)
                    was_complete = self._members.is_complete
                    self._view_changes = 0 if was_complete else self._view_changes + 1
                    self._members.prepare_view(members)
                    self._changed.set()  # the others are waiting for our nonce
                    is_quorate = await self._find_quorum(quorate)
                    if view := self._members.view(members, quorate=is_quorate):
                        yield self._as_view(view)
                    self._report_mismatches()
                    self._arm_auth_timer()
                case Ring(ring_id=ring_id):
                    self._ring = ring_id.seq
                    yield event
                    if self._queries_quorum and (view := await self._refresh_quorum()):
                        yield self._as_view(view)
                case Gap():
                    self._members = self._create_protocol()
                    self._is_lost = False
                    self._owner.exited.clear()
                    yield event

    def _record_exits(self, view: View) -> None:
        exited = self._owner.exited
        exited.update(each.node_id for each, why in view.left.items() if why is not Reason.NODEDOWN)
        exited.difference_update(member.node_id for member in view.members)

    def _open(self, batch: Batch) -> list[BatchEvent]:
        events: list[BatchEvent] = []
        messages: list[bytes] = []
        for payload in batch.payloads:
            try:
                result = self._receive(bytes(payload), batch)
            except WireError:
                self.refused += 1
                continue
            if isinstance(result, bytes):
                messages.append(result)
                continue
            self._changed.set()
            self._report_mismatches()
            if self._timer is None and not self._members.is_complete:
                self._arm_auth_timer()
            if result is not None:
                events += [Batch(batch.sender, messages, batch.transitional), self._as_view(result)]
                messages = []
        return [*events, Batch(batch.sender, messages, batch.transitional)] if messages else events

    def _receive(self, payload: bytes, batch: Batch) -> bytes | ProvenView | None:
        if payload != QUORUM_MARKER:
            return self._members.receive(payload, batch.sender)
        if batch.sender != self.me:
            return None
        if not batch.transitional:
            self._lease.renew()
            if self._is_lost:
                self._is_lost = False  # false alarm: the group is still connected
                self._owner.on_ring_status(True)
        # The quorum service may already have reported a ring that the group has yet to deliver.
        if not self._queries_quorum or not self._quorum.is_known(self._ring):
            return None
        quorate = self._quorum.is_quorate(self._ring)
        return self._members.view(self._members.all_members, quorate=quorate)

    def _as_view(self, view: ProvenView) -> View:
        if self.me not in view.members:  # we were too slow and will be added later
            return View((), {}, {}, False)
        members = tuple(Member(NodeId(node), Pid(pid)) for node, pid in sorted(view.members))
        return View(members, {}, {}, view.quorate)

    # -- Unauthenticated members -------------------------------------------------------------------

    def _report_mismatches(self) -> None:
        current = sorted(set(self._members.mismatches.values()))
        for mismatch in current:
            if mismatch not in self._owner.mismatches:
                self._owner.warn(mismatch)
        self._owner.mismatches = current
        releases = sorted(self._members.releases.items())
        self._owner.releases = {node: release for (node, _), release in releases}

    def _arm_auth_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        # Shrink the timeout, or a process that keeps rejoining could stall the others forever.
        seconds = AIS_AUTH_TIMEOUT_SECONDS / 2 ** min(self._view_changes, HALVINGS_MAX)
        self._timer = asyncio.get_running_loop().call_later(seconds, self._on_auth_timeout)

    def _on_auth_timeout(self) -> None:
        self._timer = None
        if not self._members.is_complete:
            self._members.on_timeout()
            self._changed.set()
            self._arm_auth_timer()
        elif unauthenticated := self._members.unauthenticated - self._members.mismatches.keys():
            processes = ", ".join(
                f"process {pid} on node {node}" for node, pid in sorted(unauthenticated)
            )
            text = "joined the daemons' group without authenticating and was excluded"
            hint = (
                "if it is a daemon, check that its ais.key_file and `node` sections match "
                "the others'"
            )
            self._owner.warn(f"{processes} {text}; {hint}")

    # -- Quorum over libqb -------------------------------------------------------------------------

    async def _find_quorum(self, from_view: bool | None) -> bool:
        if from_view is not None:
            return from_view
        with suppress(TimeoutError):
            async with asyncio.timeout(QUORUM_WAIT_SECONDS):
                while not self._quorum.is_known(self._ring):
                    self._quorum_changed.clear()
                    await self._quorum_changed.wait()
        return self._quorum.is_quorate(self._ring)

    async def _refresh_quorum(self) -> ProvenView | None:
        is_quorate = await self._find_quorum(None)
        return self._members.view(self._members.all_members, quorate=is_quorate)

    def _on_quorum_change(self) -> None:
        self._quorum_changed.set()
        if not self._quorum.has_notification:
            self._on_ring_lost()
        elif self._is_lost or self._queries_quorum:
            self._request_marker()

    def _on_ring_lost(self) -> None:
        self._is_lost = True
        self._owner.on_ring_status(False)

    def _request_marker(self) -> None:
        self._needs_quorum_marker = True
        self._changed.set()


def _raise_error(task: "asyncio.Task[None]") -> None:
    """Re-raise a task's unexpected exception, so that the event loop reports it."""
    if not task.cancelled() and (error := task.exception()) is not None:
        raise error
