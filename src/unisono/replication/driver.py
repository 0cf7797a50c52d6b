"""The asyncio driver that connects a `ReplicaCore` to its group, links, store and timer.

`ReplicaDriver` feeds the core, and acts on its output once per iteration of the event loop, in
`_flush`. Notes and surveys share the replicas' group but bypass the log. Its helpers are:

* `group_tracker`, which turns the events of the group and the ring into the core's membership,
* `disk_writer`, which stores the core's transactions, and `loading`, which reads them back,
* `links`, which carries the messages between two replicas, and
* `view_log`, which tells the operator about new views.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from contextvars import ContextVar
from enum import Enum, auto
from functools import partial
from traceback import clear_frames
from typing import Final

from unisono._base.conditions import Code, Condition, explain
from unisono._base.errors import (
    ClusterError,
    CommitUnknown,
    CsError,
    StorageError,
    UnisonoError,
    UsageError,
)
from unisono._base.ids import default_host_name
from unisono._base.local_errors import LOCAL_ERRORS
from unisono._os import forks
from unisono._os.entropy import random_bytes
from unisono._os.lease_host import lease_host
from unisono._os.wall_clock import wall_time
from unisono.engine.values import Batch, BatchEvent, Gap, Ring, View
from unisono.replication.disk_writer import DiskWriter
from unisono.replication.envelope import SEALED_HELLO, unwrap, wrap
from unisono.replication.events import Synced, Waiting, Watch
from unisono.replication.group_tracker import GroupTracker
from unisono.replication.host import Host
from unisono.replication.host_names import HostNames
from unisono.replication.interfaces import OrderedGroup, Store
from unisono.replication.latency import LatencyMeter
from unisono.replication.limits import READS_MAX
from unisono.replication.link_protocol import MARKER
from unisono.replication.links import Links
from unisono.replication.loading import load_replica
from unisono.replication.protocol.client import CommitCallback
from unisono.replication.protocol.configuration import ProcessId
from unisono.replication.protocol.effects import Established, Mismatch
from unisono.replication.protocol.executor import StateMachine
from unisono.replication.protocol.log import Position
from unisono.replication.protocol.replica import ReplicaCore
from unisono.replication.protocol.settings import BATCH_SECONDS, TICK_SECONDS, ReplicaSettings
from unisono.replication.protocol.storage import Contents
from unisono.replication.survey import SURVEY, Survey
from unisono.replication.view_log import ViewLog

LOG: Final = logging.getLogger("unisono")
core_factory: Final[ContextVar[Callable[..., ReplicaCore]]] = ContextVar(
    "unisono_core_factory", default=ReplicaCore
)
"""Creates the core of each driver. A simulation substitutes one that checks its invariants."""
CLOSE_SECONDS_MAX: Final = 30.0
"""How long shutdown waits for the disk. Everything that was acknowledged is already on it."""
NAMES_SECONDS: Final = 30.0
"""How long the renaming of a host may go unnoticed."""
KEY_MISSING: Final = (
    "the members of this namespace have a key, and this replica has none: give a member the same "
    "--key-file, or let the program be a client of its node's member"
)
NOTE: Final = b"\xc0note"
"""The start of a message between the owners of the replicas, which bypasses the log."""
NOTES_MAX: Final = 1_024
"""The number of notes that may wait for the group. The oldest are dropped."""
_LOCAL_FAILURE: Final = (
    "Stopping this replica at log entry %d because of a local error: %s. Its state may be half "
    "changed, and is neither served nor stored. A restart repairs it from the log"
)
_DAMAGED: Final = Condition(Code.DAMAGED)


class Stage(Enum):
    """How far a driver has come. It passes through the stages in this order, and may skip some."""

    STARTING = auto()
    """It is loading its store or joining its group. Requests are queued."""
    RUNNING = auto()
    """It feeds the core and acts on its output. No other stage does."""
    HALTED = auto()
    """It has failed, is leaving its group, or has been inherited by a forked child."""
    STOPPED = auto()
    """All requests have been failed, and `stopped` is set."""


_RUNNING: Final = Stage.RUNNING
"""Each message compares the stage with this, and a member of an enum is slow to look up."""


class KeyMissing(ClusterError):
    """The other members have shut this replica out. The daemon's refusals have the same code."""


class ReplicaDriver:
    """Runs one replica. Create it, then keep `run` open for as long as it should take part."""

    def __init__(
        self,
        settings: ReplicaSettings,
        machine: StateMachine,
        *,
        store: Store | None = None,
        watch: Watch | None = None,
        needs_ring_quorum: bool = False,
    ) -> None:
        """Create the driver.

        Args:
            settings: The replica's settings. `is_durable` must be True exactly if there is a store.
            machine: The state machine, in its initial state.
            store: The replica's store, not yet open.
            watch: Called with each event of the group and of the replica.
            needs_ring_quorum: Whether to pause while the daemon reports that it has no quorum.
        """
        assert settings.is_durable == (store is not None)
        self.core = core_factory.get()(
            settings, machine, random_bytes, wall_time, lease_host.get().clock
        )
        self._loop = asyncio.get_running_loop()
        epoch_ns = wall_time() - int(self._loop.time() * 1e9)
        self.core.steady_time_ns = lambda: epoch_ns + int(self._loop.time() * 1e9)
        self.pair = self.core.pair
        self.me: ProcessId = (0, 0)
        self.names = HostNames({})
        self._has_read_names = False
        self.stored_release = ""
        """The release that had last written the store when it was loaded, or ""."""

        # The owner may replace these.
        self.on_status: Callable[[], object] = lambda: None
        """Called when `is_synced` or `storage_error` has changed."""
        self.on_loaded: Callable[[], object] = lambda: None
        """Called once the store is loaded. It may raise, to refuse it unchanged."""
        self.on_vote: Callable[[int], object] = lambda quorum: None
        """Called with `core.voting_quorum`, or 0 while it abstains, when that has changed."""
        self.on_note: Callable[[bytes], object] = lambda note: None
        """Called with what any replica in the group has passed to `send_note`."""
        self.makes_way = False
        """Whether to report no vote while in sync, so that the ring takes another voter instead.

        Once the replica is out of sync, it offers its vote again, in case the other one has none.
        """

        # The life of the driver.
        self._stage = Stage.STARTING
        self.stopped = asyncio.Event()
        self.failure: Exception | None = None
        """The error that `run` is about to raise. The state may be half changed: do not read it."""
        self._is_disowned = False
        """Whether this is the copy in a forked child."""

        # What the owner has been told.
        self._watch: Watch = watch or (lambda event: None)
        self._voting_quorum = 0
        self._was_synced = False
        self._sync_changed_at: float | None = None
        """When `_was_synced` last changed, or None if the replica has never been in sync."""
        self._damage = _DAMAGED
        """Why the state is being replaced, while it is."""

        # Work that is due, and the events that wake the tasks.
        self._is_flush_due = False
        self._has_batch_timer = False
        self._timer: asyncio.TimerHandle | None = None
        self._notes: deque[bytes] = deque(maxlen=NOTES_MAX)
        self._has_sent_last = True
        """Whether the group's last message was this replica's, so that the idle token is here."""
        self._may_multicast = asyncio.Event()
        self._has_space: asyncio.Event | None = None
        """What the callers of `wait_for_space` are waiting for, if there are any."""
        self._has_new_node = asyncio.Event()
        self._has_two_voters = asyncio.Event()

        self._store = store
        self._links = Links(
            deliver=self._deliver,
            on_delivered=self._on_progress,
            on_multicasts=self._may_multicast.set,
            counters=self.core.counters,
        )
        self._group = GroupTracker(
            self.core,
            self._links,
            needs_ring_quorum=needs_ring_quorum,
            on_long_lapse=self._on_long_lapse,
        )
        self._view_log = ViewLog(settings)
        self.survey = Survey(lambda: self._group.members, self._may_multicast.set)
        self._disk = store and DiskWriter(
            self.core,
            store,
            on_stored=self._on_progress,
            on_status=self._on_disk_status,
            on_failure=self.abort,
        )
        self.disk_latency = self._disk.latency if self._disk else None
        self.commit_latency = LatencyMeter()
        self._should_time = True
        """Whether to time the next submission. One per tick keeps this off the write path."""
        forks.watch(self)

    # -- stages ------------------------------------------------------------------------------------

    def _become_running(self) -> None:
        self._stage = Stage.RUNNING

    def _become_halted(self) -> None:
        """Stop feeding the core and acting on its output, if that has begun."""
        if self._stage is Stage.RUNNING:
            self._stage = Stage.HALTED

    def _become_stopped(self) -> None:
        """Fail all requests and wake all who are waiting. A second call has no further effect."""
        if self._timer is not None:
            self._timer.cancel()
        if self.stopped.is_set():
            return
        self._stage = Stage.STOPPED
        self.stopped.set()
        self._report_vote(0)
        self.core.client.abandon()
        self.core.reads.unsent += self.core.lease.give_up()
        self.core.reads.abandon()
        if self._has_space is not None:
            self._has_space.set()
        self.on_status()

    def abort(self, error: Exception) -> None:
        """Stop executing, sending and storing, and make `run` raise the first such `error`."""
        if self.failure is not None:
            return
        self.failure = error
        self._become_halted()
        if self._disk:
            self._disk.halt()
        self._may_multicast.set()
        if isinstance(error, LOCAL_ERRORS):
            clear_frames(error.__traceback__)  # they may hold the memory that stopping needs
            if not error.args:
                error.args = ("out of memory" if isinstance(error, MemoryError) else "I/O error",)
            LOG.error(_LOCAL_FAILURE, self.position.index, error)

    def disown(self) -> None:
        """Stop in a forked child, which must not send or store anything as this replica."""
        self._is_disowned = True
        self._become_halted()

    @property
    def _is_inherited(self) -> bool:
        if not forks.IS_CHECKED[0]:
            forks.check()
        return self._is_disowned

    # -- what the owner can see --------------------------------------------------------------------

    @property
    def is_synced(self) -> bool:
        """Whether the replica takes part in an established view."""
        is_out = self._group.is_in_doubt or self.stopped.is_set() or self._is_inherited
        return self.core.is_synced and not is_out and self.failure is None

    @property
    def storage_error(self) -> StorageError | None:
        """The error of the last write, while the store is refusing writes."""
        return self._disk.error if self._disk else None

    @property
    def is_full(self) -> bool:
        """Whether the caller should wait before it submits further operations or reads."""
        return self.core.client.is_full or len(self.core.reads.unsent) > READS_MAX

    @property
    def is_blocked(self) -> bool:
        """Whether no view can start with the replicas that are present."""
        return self.core.blocked is not None

    @property
    def has_history(self) -> bool:
        """Whether any replica that is present has reported a committed entry."""
        return any(each.commit for each in self.core.peers.values())

    @property
    def position(self) -> Position:
        """The position of the last entry that has been executed, or is being executed."""
        return self.core.state.executor.position

    @property
    def client_id(self) -> bytes:
        """The `LogEntry.client` of the operations that this replica submits."""
        return self.core.client.id

    @property
    def left_out(self) -> tuple[Condition, ...]:
        """Why each running replica with another version or cluster is left out."""
        return tuple(each.rename(self.names.show) for each in self.core.mismatches.values())

    @property
    def mismatches(self) -> tuple[str, ...]:
        """`left_out` as text."""
        return tuple(map(str, self.left_out))

    @property
    def age_seconds(self) -> float | None:
        """For how long the replica has been out of sync, or None if it has never been in sync."""
        if self.is_synced or self._was_synced:
            return 0.0
        return None if self._sync_changed_at is None else self._loop.time() - self._sync_changed_at

    def can_see(self, name: str) -> bool:
        """Return True if this replica would know whether the one with that stored name takes part.

        Without its daemon it hears nobody. While it is paused, it knows only who is not there.
        """
        nodes = {default_host_name(node) for node, _ in self._group.members}
        if not nodes or self.stopped.is_set():
            return False
        return not (self._group.is_paused and name in nodes)

    def list_reasons(self) -> tuple[Condition, ...]:
        """Return why the replica cannot commit operations, cause first, or nothing if it can."""
        core = self.core
        if self.is_synced:
            return ()
        if self.stopped.is_set() or self.failure is not None:
            return (Condition(Code.STOPPED),)
        own = [Condition(Code.DAEMON_LOST)] if self._group.is_disconnected else []
        if self.storage_error:
            own.append(Condition(Code.DISK_FAILED, error=str(self.storage_error)))
        elif core.is_suspended:
            own.append(Condition(Code.DISK_SLOW))
        if own:
            return tuple(own)
        if core.blocked:
            blockage = (each.rename(self.names.show) for each in core.blocked.conditions)
            return tuple(dict.fromkeys((*blockage, *self.left_out)))
        if core.state.is_damaged:
            return (self._damage,)
        return (Condition(Code.SYNCING if core.peers else Code.JOINING),)

    def explain_unavailability(self) -> str:
        """Return `list_reasons` as text."""
        return explain(self.list_reasons())

    def explain_lost_peer(self) -> Condition | None:
        """Return why this replica does not continue without the other of two voters."""
        is_waiting = self.is_blocked or (self._group.is_paused and len(self._group.members) == 1)
        reason = self.core.explain_lost_peer() if is_waiting else None
        return reason and reason.rename(self.names.show)

    # -- the owner's requests ----------------------------------------------------------------------

    def call_core(self, action: str, method: Callable[..., None], *arguments: object) -> None:
        """Call a method of the core for a request, and arrange for its output to be sent.

        The caller may confine an exception to one client, but the core may be inconsistent after
        it. So the replica stops, unless the core has merely refused an operation for its size.

        Raises:
            UsageError: If the replica has stopped, or belongs to the parent process.
        """
        if not (self._stage is _RUNNING and forks.IS_CHECKED[0]):
            if self._is_inherited:
                raise UsageError(f"cannot {action}: the replica belongs to the parent process")
            if self.stopped.is_set():
                raise UsageError(f"cannot {action}: the replica has stopped")
        if not self._is_flush_due:
            self.poll()
        try:
            method(*arguments)
        except Exception as error:
            if not isinstance(error, ClusterError):
                self.abort(error)
            raise

    def on_pair_changed(self) -> None:
        """Act on what `pair` has been told."""
        self.core.on_pair_changed()
        self.poll()

    def submit(self, operations: tuple[bytes, ...], callback: CommitCallback) -> None:
        """Submit operations, and call `callback` right after the last one has been executed here.

        The operations of one loop iteration share their messages and their disk write.

        Raises:
            ClusterError: With code TOO_BIG, if an operation exceeds the message size limit.
            UsageError: If the replica has stopped, or belongs to the parent process.
        """
        self.call_core("submit operations", self.core.client.submit, operations, callback)
        if self._should_time and self.commit_latency.started_at is None:
            self._time_pending(self._loop.time())

    def _time_pending(self, since: float) -> None:
        self._should_time = False
        self.commit_latency.started_at = since
        self.core.client.after_pending(lambda _: self.commit_latency.stop(self._loop.time()))

    def submit_urgent(self, operation: bytes, callback: CommitCallback) -> None:
        """Like `submit`, for a small operation that may overtake those that are still unsent."""
        self.call_core("submit operations", self.core.client.submit_urgent, operation, callback)

    def send_note(self, note: bytes) -> None:
        """Multicast a message to the `on_note` of all replicas. It may be lost."""
        if self._group.core_members:
            self._notes.append(NOTE + note)
            self._may_multicast.set()

    def commit(self, *operations: bytes) -> asyncio.Future[None]:
        """Submit operations, or a barrier if there are none, and return a future for the commit."""
        for operation in operations:  # in the core, the caller's mistake would stop the replica
            if not isinstance(operation, (bytes, bytearray, memoryview)):
                raise TypeError(f"an operation must be bytes, got {type(operation).__name__}")
        future = self._loop.create_future()
        if operations:
            self.submit(operations, partial(_finish, future))
        else:
            self.barrier(partial(_finish, future))
        return future

    def read(self, callback: CommitCallback) -> None:
        """Call `callback` once everything that any replica has committed so far has run here.

        It gets CommitUnknown if the replica stops first. Raises UsageError if it has stopped.
        """
        self.call_core("read", self.core.reads.submit, callback)

    def read_leased(self, callback: CommitCallback) -> bool:
        """Like `read`, under the primary's lease. Return False, and do nothing, if there is none.

        `callback` may run before this returns.
        """
        # A replica that is leaving the group has no lease, since the others will not wait for it.
        return self._stage is _RUNNING and self.core.read_leased(callback)

    def barrier(self, callback: CommitCallback) -> None:
        """Like `read`, but also wait for the operations that have been submitted here."""

        def read(_unknown: CommitUnknown | None) -> None:
            self.core.reads.submit(callback)
            self.poll()

        self.call_core("read", self.core.client.after_pending, read)

    async def wait_for_space(self) -> None:
        """Wait until `is_full` is False, or the replica has stopped in this process."""
        while self.is_full and not self._is_inherited:
            self._has_space = self._has_space or asyncio.Event()
            await self._has_space.wait()

    def compact(self) -> None:
        """Replace all executed entries with a snapshot, so that no peer is sent them any more.

        The stored log is replaced in the background. The state machine may call this while it
        applies an entry only if the replica has no store.
        """
        state = self.core.state
        while state.log.base.index < self.position.index:
            state.log.trim(0, self.position.index)
        if self._store is not None:
            state.begin_checkpoint()
            self.poll()

    def discard_state(self, reason: Condition = _DAMAGED, *, is_held: bool = False) -> None:
        """Replace the local state with another replica's, because it is wrong.

        With `is_held`, the transfer waits for `core.release_repair`.
        """
        if self._is_inherited:
            raise UsageError("cannot discard the state: the replica belongs to the parent process")
        self._damage = reason
        self.core.discard_state(is_held=is_held)
        self._report_status()
        self.poll()

    # -- feeding the core, and acting on its output ------------------------------------------------

    def poll(self) -> None:
        """Act on the core's output. Call this after calling one of its methods directly."""
        if not self._is_flush_due:
            self._is_flush_due = True
            if self.core.has_requests:
                # More input is likely, and a timer runs after the sockets have been read once
                # more. Under load, that saves a third of the datagrams.
                self._loop.call_later(0, self._flush)
            else:
                self._loop.call_soon(self._flush)

    def _on_progress(self) -> None:
        if not self._is_flush_due:
            self._flush()

    def _flush(self) -> None:
        """Send and store everything that one loop iteration has produced."""
        self._is_flush_due = False
        core = self.core
        state = core.state
        if self._stage is not _RUNNING:
            return
        try:
            executed = state.executor.position.index
            messages = core.take_direct()
            if messages:
                self._links.send(messages)
            if self._disk and state.writes.is_dirty:
                self._disk.start()
            if state.commit > executed:
                # One step per iteration, so that a long backlog does not block the event loop.
                if state.executor.position.index == executed:
                    core.execute()
                self.poll()
            if core.may_multicast:
                self._may_multicast.set()
            if core.events or core.status.view is None:
                self._report_status()
        except Exception as error:  # noqa: BLE001  # raised again by `run`
            self.abort(error)
        if self._has_space is not None and not self.is_full:
            self._has_space.set()
            self._has_space = None
        if self._timer is None:
            self._timer = self._loop.call_later(TICK_SECONDS, self._on_timer)
        if not self._has_batch_timer and core.is_batching:
            self._has_batch_timer = True
            self._loop.call_later(BATCH_SECONDS, self._end_batch)

    def _end_batch(self) -> None:
        self._has_batch_timer = False
        if self._stage is _RUNNING:
            try:
                self.core.end_batch()
            except Exception as error:  # noqa: BLE001  # raised again by `run`
                self.abort(error)
            self.poll()

    def _deliver(
        self, message: bytes | memoryview, sender: ProcessId, is_safe: bool = False
    ) -> None:
        if self._stage is _RUNNING:
            try:
                self.core.receive(message, sender, is_safe)
            except Exception as error:  # noqa: BLE001  # it must not stop the ring
                self.abort(error)

    def _on_timer(self) -> None:
        self._timer = None
        is_untimed = self._should_time and self.commit_latency.started_at is None
        if is_untimed and self.core.client.pending:
            # It came between two samples. Its client submits no more, which would hide a stall.
            self._time_pending(self._loop.time() - TICK_SECONDS)
        self._should_time = True
        if self._stage is _RUNNING:
            needs_tick = self.core.needs_tick
            try:
                for peer in self._links.poll_transfers():
                    self.core.on_transfer(peer)
                self.core.tick(is_near=self._links.are_near())
            except Exception as error:  # noqa: BLE001  # raised again by `run`
                self.abort(error)
            if needs_tick:
                self.poll()
            if not self._has_sent_last:
                self._attract_token()
            abstains = self._group.is_disconnected or (self.makes_way and self.is_synced)
            self._report_vote(0 if abstains else self.core.voting_quorum)

    def _report_vote(self, quorum: int) -> None:
        if quorum != self._voting_quorum:
            self._voting_quorum = quorum
            self.on_vote(quorum)

    def _attract_token(self) -> None:
        """Keep the idle token at the primary, so that the token stops as soon as the primary fails.

        A survivor would pass it on once more, which extends the lease that a failover waits for.
        """
        view = self.core.view
        if view is not None and view.primary == self.me and not self.core.settings.is_mergeable:
            self._has_sent_last = True
            self._links.attract_token()

    # -- reporting ---------------------------------------------------------------------------------

    def _on_disk_status(self) -> None:
        self._report_status()
        self.on_status()
        self.poll()

    def _report_status(self) -> None:
        """Pass on the core's events, and tell the owner if `is_synced` has changed."""
        core = self.core
        self._group.detach_if_paused(self.me)
        self._view_log.follow_split(has_split=core.state.has_split)
        while core.events:
            event = core.events.popleft()
            if isinstance(event, Established):
                self._on_established(event)
            elif isinstance(event, Mismatch):
                LOG.warning("Ignoring another replica: %s", event.reason.rename(self.names.show))
            else:
                self._watch(Waiting(event.missing, self.names.show(event.reason)))
        if self.is_synced != self._was_synced:
            self._was_synced = self.is_synced
            self._sync_changed_at = self._loop.time()
            self.on_status()

    def _on_established(self, event: Established) -> None:
        record = event.record
        self._group.on_established()
        if len(record.configuration.voters) == 2:
            self._has_two_voters.set()
        self._view_log.on_established(event, self.names)
        behind = tuple(each.process for each in record.participants if each.was_behind)
        self._watch(Synced(behind, event.received_bytes))

    # -- lifecycle ---------------------------------------------------------------------------------

    @asynccontextmanager
    async def run(
        self, host: Host, group: OrderedGroup, *, defers_replay: bool = False
    ) -> AsyncGenerator[None, None]:
        """Load the store, join `group` on `host` and replicate for the duration of the block.

        If the replica fails, the block is cancelled and the error is raised. With `defers_replay`,
        the stored entries are executed during the block, instead of before it.
        """
        deadline = None
        try:
            if self._store is not None:
                await self._store.open(partial(self._load, self._store, defers_replay))
            await self._read_names(host)
            async with AsyncExitStack() as stack:
                tasks = await stack.enter_async_context(asyncio.TaskGroup())
                writer = self._disk and tasks.create_task(self._disk.run())
                async with group:
                    self.me = group.me
                    group._on_lost = self.on_daemon_lost
                    with self._links.open(host.open_direct(group, self._links)):
                        running = self._start_tasks(tasks, host, group)
                        self._become_running()
                        try:
                            yield
                        finally:
                            self._become_halted()
                            for task in running:
                                task.cancel()
                            if self._is_inherited:
                                stack.pop_all()  # waiting for the tasks would run the parent's loop
                if self._is_inherited:
                    return
                if self.failure is not None:
                    raise self.failure  # a checkpoint could preserve a half-applied operation
                if self._disk and writer:
                    self._disk.close()
                    deadline = self._loop.time() + CLOSE_SECONDS_MAX
                    await asyncio.wait([writer], timeout=CLOSE_SECONDS_MAX)
                    writer.cancel()
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            self._become_stopped()
            if self._store is not None and not self._is_inherited:
                await self._close(self._store, deadline or self._loop.time() + CLOSE_SECONDS_MAX)

    def _start_tasks(
        self, tasks: asyncio.TaskGroup, host: Host, group: OrderedGroup
    ) -> list[asyncio.Task[None]]:
        """Start the tasks that run for as long as the replica is in its group."""
        running = [
            tasks.create_task(self._receive(host, group)),
            tasks.create_task(self._watch_pair(host)),
            tasks.create_task(self._multicast(group)),
        ]
        if self._store is not None:
            running.append(tasks.create_task(self._store.watch()))
        # A daemon that was too busy to answer must not leave this member without names for good.
        if self.names.nodes or not self._has_read_names:
            running.append(tasks.create_task(self._follow_names(host)))
        return running

    async def _close(self, store: Store, deadline: float) -> None:
        try:
            async with asyncio.timeout_at(deadline):
                await store.close()
        except TimeoutError:
            LOG.error(
                "The disk of %s is not responding; it stays locked until it does", store.location
            )

    async def _load(self, store: Store, defers_replay: bool, contents: Contents) -> None:
        if contents.metadata:
            self.stored_release = contents.metadata.release
        await load_replica(self.core, contents, store.location, defers_replay=defers_replay)
        self.on_loaded()

    # -- tasks -------------------------------------------------------------------------------------

    async def _read_names(self, host: Host) -> None:
        with suppress(UnisonoError, OSError):
            names = await host.read_names()
            self.names = HostNames({node: names[node] or default_host_name(node) for node in names})
            self._has_read_names = True

    async def _follow_names(self, host: Host) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(NAMES_SECONDS):
                    await self._has_new_node.wait()
            self._has_new_node.clear()
            await self._read_names(host)

    async def _watch_pair(self, host: Host) -> None:
        if not self.core.settings.is_mergeable:
            if self.core.settings.size != 2:
                await self._has_two_voters.wait()
            await host.watch_pair(self)

    async def _receive(self, host: Host, group: OrderedGroup) -> None:
        reports_transitional = not host.uses_libqb
        async for event in group.batches():
            if type(event) is Batch:
                self._on_batch(event, is_safe=reports_transitional and not event.transitional)
            else:
                self.me = group.me
                self._handle(event)
        self._become_stopped()  # the group was left or its node was closed

    def _on_batch(self, batch: Batch, *, is_safe: bool) -> None:
        """Pass each of a process's multicasts to the part that its first bytes name."""
        self._has_sent_last = batch.sender == self.me
        for data in batch.payloads:
            message = unwrap(data, batch.sender)
            if message is None:
                self._on_unreadable(data)
            elif message and message[0] == MARKER:
                self._links.receive_multicast(message, batch.sender)
            elif bytes(message[: len(SURVEY)]) == SURVEY:
                self.survey.receive(bytes(message), batch.sender)
            elif bytes(message[: len(NOTE)]) == NOTE:
                self.on_note(bytes(message[len(NOTE) :]))
            else:
                self._deliver(message, batch.sender, is_safe)
        self._report_status()
        self.poll()

    def _on_unreadable(self, data: bytes) -> None:
        if data[-len(SEALED_HELLO) :] == SEALED_HELLO:
            # Those members ignore us, and would grant the locks that we hold. This message precedes
            # their first view, and stopping revokes our locks without waiting for their leases.
            raise KeyMissing(CsError.ACCESS, KEY_MISSING)
        self.core.counters["malformed_messages"] += 1

    def on_daemon_lost(self) -> None:
        """Leave the view now, because the group's `Gap` arrives only after it has reconnected."""
        self._handle(Gap(0))
        self._report_vote(0)  # so that a restarted daemon is told again

    def _handle(self, event: BatchEvent) -> None:
        """Handle an event of the group other than a message."""
        match event:
            case View():
                self._group.on_view(event, self.me)
            case Ring():
                if not self.names.nodes.issuperset(event.members):
                    self._has_new_node.set()
                self._group.on_ring(event, self.me)
            case Gap():
                self._group.on_gap(self.me)
            case _:
                return
        self._watch(event)
        self._report_status()
        self.poll()

    def _on_long_lapse(self) -> None:
        if self._stage is _RUNNING:
            self._group.doubt_view()
            self._report_status()
            self.poll()

    async def _multicast(self, group: OrderedGroup) -> None:
        while not self.stopped.is_set():
            self._may_multicast.clear()
            if self.failure is not None:
                raise self.failure
            is_safe = self.core.needs_safe_delivery
            messages = self._links.take_multicasts() + self.core.take_messages()
            while self._notes:
                messages.append(self._notes.popleft())
            while self.survey.output:
                _, message = self.survey.output.popitem()
                messages.append(message)
            if messages:
                await group.send_many([wrap(each, self.me) for each in messages], safe=is_safe)
            await self._may_multicast.wait()


def _finish(future: asyncio.Future[None], unknown: CommitUnknown | None) -> None:
    if future.done():
        return
    if unknown is None:
        future.set_result(None)
    else:
        future.set_exception(unknown)
        future.exception()  # or asyncio would log it if the caller has stopped waiting
