"""The asyncio driver that connects a `ReplicaCore` to its process group, store and timer."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from functools import partial
from typing import Final

from unisono._base.errors import ClusterError, CommitUnknown, CsError, StorageError, UsageError
from unisono._base.limits import MIB
from unisono._base.values import Batch, BatchEvent, Gap, Ring, View
from unisono._os.entropy import random_bytes
from unisono._os.wall_clock import wall_time
from unisono.replicated._log.direct_reads import DirectReads
from unisono.replicated._log.envelope import SEALED_HELLO, unwrap, wrap
from unisono.replicated._log.events import Synced, Waiting, Watch
from unisono.replicated._log.interfaces import (
    DirectProvider,
    DrainedGroup,
    GroupProvider,
    OrderedGroup,
    Store,
)
from unisono.replicated._log.pacing import run_in_slices
from unisono.replicated._log.protocol.client import CommitCallback
from unisono.replicated._log.protocol.configuration import ProcessId
from unisono.replicated._log.protocol.executor import StateMachine
from unisono.replicated._log.protocol.log import Position, ViewRecord
from unisono.replicated._log.protocol.negotiation import check_level
from unisono.replicated._log.protocol.replica import Established, Mismatch, ReplicaCore
from unisono.replicated._log.protocol.settings import TICK_SECONDS, ReplicaSettings
from unisono.replicated._log.protocol.storage import Contents, Transaction

LOG: Final = logging.getLogger("unisono")
WRITE_RETRY_SECONDS: Final = 1.0
SLOW_WRITE_SECONDS: Final = 2.0
FINAL_CHECKPOINT_BYTES_MAX: Final = 64 * MIB
"""The largest snapshot that is rewritten on shutdown. A larger one would delay it by seconds."""
CLOSE_SECONDS_MAX: Final = 30.0
"""How long shutdown waits for the disk. Everything that was acknowledged is already on it."""
KEY_MISSING: Final = (
    "the members of this namespace have a key, and this replica has none: give a member the same "
    "--key-file, or let the program be a client of its node's member"
)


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
        self.core = ReplicaCore(settings, machine, random_bytes, wall_time)
        self.storage_error: StorageError | None = None
        """The error of the last write, while the store is refusing writes."""
        self.stored_release = ""
        """The release that had last written the store when it was loaded, or ""."""
        self.on_status: Callable[[], object] = lambda: None
        """Called when `is_synced` or `storage_error` has changed."""
        self.stopped = asyncio.Event()
        self.me: ProcessId = (0, 0)
        self._store = store
        self._watch: Watch = watch or (lambda event: None)
        self._needs_ring_quorum = needs_ring_quorum
        self._loop = asyncio.get_running_loop()
        self._members: tuple[ProcessId, ...] = ()
        self._was_synced = False
        self._is_in_doubt = False
        """Whether the daemon has lost its quorum, and perhaps its ring, since the view started."""
        self._is_paused = False
        """Whether the daemon lacks a quorum that this replica needs. It then joins no view."""
        self._is_closing = False
        self._is_disconnected = False
        self._has_warned_of_no_store = False
        self._may_send = asyncio.Event()
        self._may_write = asyncio.Event()
        self._has_space = asyncio.Event()
        self._direct_reads: DirectReads | None = None
        self._tick_due = False
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_synced(self) -> bool:
        """Whether the replica takes part in an established view."""
        return self.core.is_synced and not (self._is_in_doubt or self.stopped.is_set())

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
        """The `Entry.client` of the operations that this replica submits."""
        return self.core.client.id

    @property
    def mismatches(self) -> tuple[str, ...]:
        """Why each running replica with an incompatible version is left out."""
        return tuple(self.core.mismatches.values())

    def explain_unavailability(self) -> str:
        """Return why the replica cannot commit operations, or an empty string if it can."""
        core = self.core
        if self.is_synced:
            return ""
        causes = (
            (self.stopped.is_set(), "this member has stopped"),
            (self.storage_error, str(self.storage_error)),
            (core.is_suspended, "this member is waiting for its disk"),
            (self._is_disconnected, "this member has lost its daemon: check that it is running"),
            (core.blocked, self._explain_blockage()),
            (core.state.is_damaged, "this member is waiting for a peer to repair its damaged data"),
            (not core.peers, "this member has not joined the others yet"),
        )
        default = "a view change is in progress, or this member is still catching up"
        return next((reason for applies, reason in causes if applies), default)

    def _explain_blockage(self) -> str:
        reason = self.core.blocked.reason if self.core.blocked else ""
        mismatches = (each for each in self.mismatches if each not in reason)
        return "; ".join((reason, *mismatches))

    def submit(self, operations: tuple[bytes, ...], callback: CommitCallback) -> None:
        """Submit operations, and call `callback` right after the last one has been executed here.

        An empty operation does not reach the state machine, so it can serve as a read barrier.

        Raises:
            ClusterError: With code TOO_BIG, if an operation exceeds the message size limit.
            UsageError: If the replica has stopped.
        """
        if self.stopped.is_set():
            raise UsageError("cannot submit operations: the replica has stopped")
        self.core.client.submit(operations, callback)
        self._may_send.set()

    def commit(self, *operations: bytes) -> asyncio.Future[None]:
        """Submit operations, or a barrier if there are none, and return a future for the commit."""
        future = self._loop.create_future()
        self.submit(operations or (b"",), partial(_finish, future))
        return future

    def read(self, callback: CommitCallback) -> None:
        """Call `callback`, perhaps immediately, once all earlier operations have run here.

        Those are the operations that any replica has committed, and those submitted to this one.
        """
        if self._direct_reads is None or not self._direct_reads.try_read(callback):
            self.submit((b"",), callback)

    async def wait_for_space(self) -> None:
        """Wait until the buffer of pending operations has room, or the replica has stopped."""
        while self.core.client.is_full:
            self._has_space.clear()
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

    def discard_state(self) -> None:
        """Start replacing the local state with another replica's, because it is wrong."""
        self.core.discard_state()
        self.poll()

    def poll(self) -> None:
        """Act on the core's output. Call this after calling one of its methods directly."""
        core = self.core
        if self._is_paused and self._members and (core.view is None or core.settings.is_mergeable):
            self._members = ()
            core.on_members(self.me, ())
        while core.events:
            event = core.events.popleft()
            if isinstance(event, Established):
                behind = tuple(
                    each.process for each in event.record.participants if each.was_behind
                )
                self._is_in_doubt = self._is_paused
                self._log_view(event)
                self._watch(Synced(behind, event.received_bytes))
            elif isinstance(event, Mismatch):
                LOG.warning("Ignoring another replica: %s", event.reason)
            else:
                self._watch(Waiting(event.missing, event.reason))
        if self.is_synced != self._was_synced:
            self._was_synced = self.is_synced
            self.on_status()
        if not core.is_quiet or (self._timer is None and core.needs_tick):
            self._may_send.set()
        self._has_space.set()
        if core.state.writes.is_dirty:
            self._may_write.set()

    def _log_view(self, event: Established) -> None:
        record = event.record
        voters = ", ".join(voter.name for voter in record.configuration.voters)
        LOG.debug("Joined view %d; voters: %s", record.number, voters)
        if event.warning:
            LOG.warning("%s", event.warning)
        if self._store is None and record.configuration.is_durable:
            self._warn_of_unused_vote(record)

    def _warn_of_unused_vote(self, record: ViewRecord) -> None:
        """Warn once if this replica, which has no store, runs in place of an absent voter."""
        name = self.core.settings.name
        present = {each.member for each in record.participants}
        absent = {each.name for each in record.configuration.voters if each.id not in present}
        if name in absent and not self._has_warned_of_no_store:
            self._has_warned_of_no_store = True
            LOG.warning(
                "The voter %s is absent, and this process cannot take its place in a durable "
                "cluster because it has no `data_dir`",
                name,
            )

    def on_daemon_lost(self) -> None:
        """Leave the view now, because the group's `Gap` arrives only after it has reconnected."""
        self._handle(Gap(0))

    # -- lifecycle ---------------------------------------------------------------------------------

    @asynccontextmanager
    async def run(self, node: GroupProvider, name: str | bytes) -> AsyncGenerator[None, None]:
        """Load the store, join the group `name` and replicate for the duration of the block.

        If the replica fails, the block is cancelled and the error is raised.
        """
        deadline = None
        try:
            if self._store is not None:
                await self._store.open(partial(self._load, self._store))
            async with asyncio.TaskGroup() as tasks:
                writer = self._store and tasks.create_task(self._write(self._store))
                async with _replica_group(node, name) as group:
                    self.me = group.me
                    group._on_lost = self.on_daemon_lost
                    running = [
                        tasks.create_task(self._receive(group)),
                        tasks.create_task(self._send(group)),
                    ]
                    try:
                        with self._confirm_reads(node, group):
                            yield
                    finally:
                        for task in running:
                            task.cancel()
                self._is_closing = True
                self._may_write.set()
                if writer:
                    deadline = self._loop.time() + CLOSE_SECONDS_MAX
                    await asyncio.wait([writer], timeout=CLOSE_SECONDS_MAX)
                    writer.cancel()
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            self._stop()
            if self._store is not None:
                await self._close(self._store, deadline or self._loop.time() + CLOSE_SECONDS_MAX)

    @contextmanager
    def _confirm_reads(self, node: GroupProvider, group: OrderedGroup) -> Iterator[None]:
        """Let reads bypass the log during the block, if the node has a direct channel."""
        channel = node._direct_channel() if isinstance(node, DirectProvider) else None
        if channel is None or not isinstance(group, DrainedGroup):
            yield
            return
        self._direct_reads = DirectReads(self.core, channel, group, self._read_through_log)
        with self._direct_reads.run():
            try:
                yield
            finally:
                self._direct_reads = None

    def _read_through_log(self, callback: CommitCallback) -> None:
        if self.stopped.is_set():
            callback(CommitUnknown("the replica stopped before the read was confirmed"))
        else:
            self.submit((b"",), callback)

    async def _close(self, store: Store, deadline: float) -> None:
        try:
            async with asyncio.timeout_at(deadline):
                await store.close()
        except TimeoutError:
            LOG.error(
                "The disk of %s is not responding; it stays locked until it does", store.location
            )

    def _stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if not self.stopped.is_set():
            self.stopped.set()
            self.core.client.abandon()
            self._has_space.set()
            self.on_status()

    async def _load(self, store: Store, contents: Contents) -> None:
        if metadata := contents.metadata:
            self.stored_release = metadata.release
            levels = self.core.settings.readable_levels
            check_level(metadata.level, levels, store.location, metadata.release)
        await run_in_slices(self.core.state.load(contents))
        self._check_contents(contents, store.location)

    def _check_contents(self, contents: Contents, location: str) -> None:
        """Report a store that cannot vote, and refuse one for which waiting could not help."""
        settings = self.core.settings
        problem = ""
        if contents.damage:
            problem = f"is damaged ({contents.damage})"
        elif contents.is_rolled_back:
            problem = "has lost recent writes"
        if problem and settings.size == 1 and not settings.is_mergeable:
            raise StorageError(
                f"{location} {problem}, and there is no other member to repair it from: restore a "
                "backup, or force a new cluster from what is left"
            )
        if problem:
            LOG.error("%s %s; it will be repaired from the other members", location, problem)
        elif contents.is_copy:
            LOG.warning("%s is a copy; this member will not vote until it has recovered", location)
        for configuration in () if settings.is_mergeable else self.core.state.configurations[-1:]:
            voters = len(configuration.voters)
            if settings.size == 1 < voters:
                raise StorageError(
                    f"{location} belongs to a cluster with {voters} voters and cannot be opened by "
                    "one member alone: use `unisono store` to inspect it or to force a new cluster"
                )

    # -- tasks -------------------------------------------------------------------------------------

    async def _receive(self, group: OrderedGroup) -> None:
        receive = self.core.receive
        async for event in group.batches():
            if type(event) is Batch:
                for data in event.payloads:
                    if (message := unwrap(data, event.sender)) is None:
                        self._on_unreadable(data)
                    else:
                        receive(message, event.sender, is_safe=not event.transitional)
                self.poll()
            else:
                self.me = group.me
                self._handle(event)
        self._stop()  # the group was left or its node was closed

    def _on_unreadable(self, data: bytes) -> None:
        if data[-len(SEALED_HELLO) :] == SEALED_HELLO:
            # Those members ignore us, and would grant the locks that we hold. This message precedes
            # their first view, and stopping revokes our locks without waiting for their leases.
            raise ClusterError(CsError.ACCESS, KEY_MISSING)
        self.core.counters["malformed_messages"] += 1

    def _handle(self, event: BatchEvent) -> None:
        match event:
            case View(members=members, quorate=quorate):
                self._is_disconnected = False
                self._on_view(tuple(members), quorate)
            case Ring():
                # Members may have delivered different messages even if none has left the group.
                self._members = () if self._is_paused else self._members
                self.core.on_members(self.me, self._members)
            case Gap():
                self._is_disconnected = True
                self._members = ()
                self.core.on_gap()
            case _:
                return
        self._watch(event)
        self.poll()

    def _on_view(self, members: tuple[ProcessId, ...], quorate: bool | None) -> None:
        """Leave the view only at a point in the message order that all participants share.

        A change of quorum alone is a local event. Messages that others have committed may still
        follow it, and leaving now would discard them.
        """
        was_paused, self._is_paused = self._is_paused, quorate is False and self._needs_ring_quorum
        if members != self._members:
            self._members = () if self._is_paused else members
            self.core.on_members(self.me, self._members)
        elif quorate is False or was_paused:
            self._is_in_doubt = True
            if not self._is_paused:
                self.core.propose_view()

    async def _send(self, group: OrderedGroup) -> None:
        core = self.core
        while not self.stopped.is_set():
            self._may_send.clear()
            if self._tick_due:
                self._tick_due = False
                core.tick()
                self.poll()
            if core.state.can_execute:
                core.execute()
                self.poll()
                await asyncio.sleep(0)
            if messages := core.take_messages():
                await group.send_many([wrap(each, self.me) for each in messages])
            requests, is_safe = core.take_requests()
            if requests:
                await group.send_many([wrap(each, self.me) for each in requests], safe=is_safe)
            if self._timer is None and core.needs_tick:
                self._timer = self._loop.call_later(TICK_SECONDS, self._on_timer)
            await self._may_send.wait()

    def _on_timer(self) -> None:
        self._timer, self._tick_due = None, True
        self._may_send.set()

    async def _write(self, store: Store) -> None:
        core = self.core
        while not self._is_closing:
            self._may_write.clear()
            await run_in_slices(core.state.prepare_transaction())
            if transaction := core.take_transaction():
                if not await self._write_with_retries(store, transaction):
                    return
                core.on_stored()
                self.poll()
            else:
                await self._may_write.wait()
        try:
            for transaction in core.close(FINAL_CHECKPOINT_BYTES_MAX):
                await store.write(transaction)
        except StorageError as error:  # everything that was acknowledged is already on disk
            LOG.warning("Failed to write the final checkpoint: %s", error)

    async def _write_and_time(self, store: Store, transaction: Transaction) -> None:
        """Write a transaction, and warn if it is slow, even if it never completes."""
        started_at = self._loop.time()
        text = "Slow disk: still writing %s after %.0f s"
        warning = self._loop.call_later(
            SLOW_WRITE_SECONDS, LOG.warning, text, store.location, SLOW_WRITE_SECONDS
        )
        try:
            await store.write(transaction)
        finally:
            warning.cancel()
        if (seconds := self._loop.time() - started_at) > SLOW_WRITE_SECONDS:
            LOG.warning("Slow disk: writing %s took %.1f s", store.location, seconds)

    async def _write_with_retries(self, store: Store, transaction: Transaction) -> bool:
        """Write a transaction, withdrawing while it fails. Return False if closed before then."""
        while True:
            try:
                await self._write_and_time(store, transaction)
            except StorageError as error:
                is_first, self.storage_error = self.storage_error is None, error
                if is_first:
                    LOG.error("Replica suspended until it can write again: %s", error)
                    self.core.suspend()
                    self.poll()
                    self.on_status()
                if self._is_closing:
                    return False
                await asyncio.sleep(WRITE_RETRY_SECONDS)
            else:
                if self.storage_error is not None:
                    LOG.warning("%s accepts writes again; rejoining the cluster", store.location)
                    self.storage_error = None
                    self.on_status()
                return True


def _replica_group(
    node: GroupProvider, name: str | bytes
) -> AbstractAsyncContextManager[OrderedGroup]:
    """Return the group to join, marked so that the other replicas do not wait if this one hangs."""
    group = node.group(name, rings=True)
    if hasattr(group, "_is_replica"):  # a `unisono.Group`, which this layer cannot import
        group._is_replica = True
    return group


def _finish(future: asyncio.Future[None], unknown: CommitUnknown | None) -> None:
    if future.done():
        return
    if unknown is None:
        future.set_result(None)
    else:
        future.set_exception(unknown)
        future.exception()
