"""The local replica of the AIS state, and the decision whether it serves clients.

`SharedState` is the state machine that the replicated log drives. It submits the clients' requests
and applies the committed entries. docs/explanation/ais.md describes the design.

It is in one of the four `phases`. Each transition is one method: `_become_in_sync`,
`_become_out_of_sync`, `_become_serving`, `_become_unavailable` and `_become_stopped`. While the
replica is out of sync, `local_clients` keeps its outputs.

In any phase, at most one batch is *in flight*, from `send` to `_finish_batch`. The next collects
all that arrives meanwhile, and `batches` decides what it contains.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

from unisono._base.conditions import Code, Condition, Message, explain
from unisono._base.errors import CommitUnknown, CsError
from unisono._base.holds import FAILURE_DETECTION_SECONDS, default_lease
from unisono._base.levels import Levels
from unisono._base.log_events import Level, Log, LogEvent
from unisono._base.rate_limit import RateLimit
from unisono.ais.daemon import phases
from unisono.ais.daemon.absences import AbsenceRenewer
from unisono.ais.daemon.admin_socket import serve_admin_socket
from unisono.ais.daemon.batches import Batch, BatchBuilder
from unisono.ais.daemon.clocks import Clocks, DeadlineTimer
from unisono.ais.daemon.divergence import DivergenceDetector
from unisono.ais.daemon.leases import RECALL_SECONDS, Leases
from unisono.ais.daemon.local_clients import LocalClients
from unisono.ais.daemon.local_settings import LocalSettings
from unisono.ais.daemon.reasons import (
    LOST,
    NEW_STATE,
    describe_refusal,
)
from unisono.ais.daemon.ring_probe import RingProbe
from unisono.ais.daemon.sealed_group import AisGroup
from unisono.ais.daemon.storage import describe_daemons
from unisono.ais.daemon.supervision import supervise
from unisono.ais.daemon.user_time import UserTime
from unisono.ais.services.policy import find_rule
from unisono.ais.services.requests import (
    Account,
    OperationQueue,
    Requests,
    pack,
    unpack,
    with_steady_time,
)
from unisono.ais.services.state import Snapshot, State
from unisono.ais.wire.messages import (
    DROPPED,
    Announcement,
    Operation,
    OperationType,
)
from unisono.ais.wire.objects import (
    END,
    Closed,
    ConnectionId,
    NodeRule,
    Output,
    Principal,
    QuorumChanged,
    Reply,
    Response,
    Settings,
    Trust,
)
from unisono.ais.wire.records import encode
from unisono.ais.wire.series import decode_run, split_run
from unisono.ais.wire.versions import LEVELS, NO_LEVEL, UnsupportedLevel, check_level
from unisono.engine.values import Gap, View
from unisono.replication.admin import AIS_LOG_NAME
from unisono.replication.driver import ReplicaDriver
from unisono.replication.events import Synced, Waiting
from unisono.replication.protocol.executor import SnapshotReceiver
from unisono.replication.protocol.log import LogEntry, Position, ViewRecord
from unisono.replication.replica import create_driver
from unisono.replication.store import open_store

_OWN_OUTAGES: Final = Code.NO_QUORUM, Code.RING_LOST, Code.WRITES_STALLED, Code.WRONG_STATE
"""The outages that this daemon explains itself, since the driver knows less about them."""
_NEW_CLUSTER: Final = Code.NEW_CLUSTER_INCOMPLETE, Code.NEW_CLUSTER_MIXED, Code.NEW_CLUSTER_SILENT


@dataclass(slots=True)
class _Replica:
    """What exists only during `SharedState.run`."""

    driver: ReplicaDriver
    group: AisGroup
    is_started: bool = False
    """Whether the state is loaded and the group is joined, until the daemon begins to stop."""


class SharedState:
    """The local replica of the AIS state and its queue of pending writes."""

    def __init__(
        self,
        node: int,
        incarnation: int,
        settings: Settings,
        deliver: Callable[[Output], None],
        log: Callable[[Level, str], None],
        may_respond: Callable[[ConnectionId], bool] = lambda connection: True,
        on_group_event: Callable[[object], None] = lambda event: None,
        on_space_available: Callable[[], None] = lambda: None,
        rules: tuple[NodeRule, ...] = (),
        levels: Levels = LEVELS,
        is_running: Callable[[int, int], bool] = lambda pid, process: False,
        user_time: UserTime | None = None,
    ) -> None:
        """Create an empty replica.

        Args:
            node: The local node ID.
            incarnation: The daemon's incarnation number.
            settings: The cluster-wide settings from the local configuration.
            deliver: Called with each response, notification and audit record.
            log: Called with the level and text of each log message.
            may_respond: Returns False while a client is not reading its output.
            on_group_event: Called with each group event other than a message.
            on_space_available: Called when the request queue has shrunk.
            rules: The node rules, which must be identical on all nodes.
            levels: The format levels that this daemon supports.
            is_running: Returns True if a local client's process still exists.
            user_time: The budgets to which the execution of local operations is charged.
        """
        self._loop = asyncio.get_running_loop()
        self.node = node
        self.incarnation = incarnation
        self.state = State(node, rules)
        self._clocks = Clocks()
        self._deliver = deliver
        self._log = log
        self._fault_limit = RateLimit(self._loop.time)
        self._on_group_event = on_group_event
        self._on_space_available = on_space_available

        # The local configuration, and what was last seen of the cluster's.
        self._rules = rules
        self._levels = levels
        self._accepted_levels = levels
        """The supported format levels, up to the limit in the configuration."""
        is_trusted = find_rule(node, rules).trust == Trust.FULL
        self._settings = LocalSettings(settings, is_trusted=is_trusted)
        self.required_state_id = ""
        """The ID of the only state that may be served, or empty to serve any."""
        self._level = self.state.level
        """The format level that was last seen in the replicated state."""
        self._cluster_settings = self.state.context.settings
        """The settings that were last seen in the replicated state."""

        # The replica.
        self._replica: _Replica | None = None
        self._nodes: tuple[int, ...] = ()
        """The nodes that take part in the view, excluding lagging ones."""
        self._must_compact = False
        """Whether the log still has entries of an earlier format level."""

        # The service.
        self.phase: phases.Phase = phases.CatchingUp()
        self._clients = LocalClients(deliver)
        self._time = user_time or UserTime(partial(log, Level.WARNING))

        # The sources of operations.
        self._queue = OperationQueue()
        self.requests = Requests(self.state, self._write, may_respond, self._loop.time)
        self.divergence = DivergenceDetector(node, self.state, self._write_own, log)
        self.leases = Leases(node, self.state, self._write_own)
        self._absences = AbsenceRenewer(node, self.state, is_running, self._write_own)
        self._timer = DeadlineTimer(self._clocks.now, self._request_tick)
        self._probe = RingProbe(self._request_tick, self._on_stall)

        # Sending.
        self._batches = BatchBuilder(
            state=self.state,
            clocks=self._clocks,
            queue=self._queue,
            requests=self.requests,
            leases=self.leases,
            identify=lambda: ConnectionId(self.node, self.incarnation, 0),
            encode_announcement=self._encode_announcement,
        )
        self._in_flight: Batch | None = None
        self._scheduled_send: asyncio.Handle | None = None

    @property
    def driver(self) -> ReplicaDriver | None:
        """The driver of the replica, or None if that is not running."""
        return None if self._replica is None else self._replica.driver

    @property
    def is_available(self) -> bool:
        """Whether client requests are accepted."""
        return self.phase.outage is None

    @property
    def position(self) -> Position | None:
        """The position of the last applied log entry, or None if the replica is not running."""
        return None if self.driver is None else self.driver.position

    def list_reasons(self) -> tuple[Condition, ...]:
        """Return why requests cannot be served, cause first, or nothing if they can."""
        if self.phase.outage is None:
            return ()
        driver = self.driver
        own = Condition(self.phase.outage)
        if driver and (reason := driver.explain_lost_peer()):
            return (own, reason) if own.code is Code.NO_QUORUM else (reason,)
        if driver is None or own.code in _OWN_OUTAGES:
            return (own,)
        return (*driver.list_reasons(), *self._list_hints()) or (Condition(Code.JOINING),)

    def _list_hints(self) -> list[Condition]:
        """Return what the operator can do while a new cluster is waiting for all of its daemons."""
        replica = self._replica
        if replica is None:
            return []
        blocked = replica.driver.core.blocked
        if blocked is None or replica.group.mismatches:
            return []
        if not replica.driver.has_history:
            return [Condition(Code.FIRST_START)]
        return [Condition(Code.FEWER_NODES)] if blocked.conditions[0].code in _NEW_CLUSTER else []

    # -- Clients -----------------------------------------------------------------------------------

    def connect(self, connection: ConnectionId, principal: Principal) -> None:
        """Announce a new client to the cluster."""
        self._clients.add(connection, principal.uid)
        self.requests.begin(connection, principal.uid)
        self._write(Operation(OperationType.CONNECT, connection, 0, body=encode(principal)))

    def disconnect(self, connection: ConnectionId, *, by_client: bool = True) -> None:
        """Announce that a connection has closed. Only its client can end its lease that way."""
        if connection not in self._clients.accounts:
            return
        self.requests.end(connection)
        is_withdrawn = False
        if not self.is_available:
            # The queue does not drain then, so short-lived clients must not fill it.
            is_withdrawn = self._queue.withdraw(self._clients.accounts[connection], connection)
        if not is_withdrawn:
            body = b"" if by_client else DROPPED
            self._write(Operation(OperationType.DISCONNECT, connection, 0, body=body))
        self._clients.remove(connection)
        self.leases.requested.pop(connection, None)

    def renew(self, connection: ConnectionId, number: int) -> None:
        """Submit a renewal. It overtakes queued requests, and waits if there is no quorum."""
        self.leases.requested[connection] = number
        self._send_soon()

    def request(self, connection: ConnectionId, sequence: int, body: bytes) -> None:
        """Submit a client's request. The response is passed to `deliver`."""
        if self.phase.outage is not None:
            reason = describe_refusal(self.phase.outage)
            if self.driver and self.driver.explain_lost_peer():
                reason = f"{explain(self.list_reasons())}; the request was not executed".encode()
            self._deliver(Reply(connection, sequence, Response(CsError.TRY_AGAIN, reason)))
        elif refusal := self.state.check_bounds(body):
            self._deliver(Reply(connection, sequence, refusal))
        else:
            body = with_steady_time(body, self._clocks.to_steady_time)
            self.requests.add(connection, sequence, body)
            self._send_soon()

    def request_run(self, connection: ConnectionId, sequence: int, run: bytes) -> None:
        """Submit a run of `BATCHABLE` requests, as one operation if possible."""
        is_valid = not any(self.state.check_bounds(series.first) for series in decode_run(run))
        if self.is_available and is_valid and self.requests.add_run(connection, sequence, run):
            return
        for number, body in enumerate(split_run(run), sequence):
            self.request(connection, number, body)

    def resume(self, connection: ConnectionId) -> None:
        """Continue with the requests of a slow client that has read its output."""
        if connection in self.requests:
            self.requests.resume(connection)
            self._send_soon()

    def waiting_bytes(self, account: Account) -> int:
        """Return the size of a user's requests that are waiting to be sent or evaluated."""
        return self._queue.size(account) + self.requests.size(account)

    def _write(self, operation: Operation) -> None:
        self._queue.add(self._clients.accounts[operation.connection], operation)
        self._send_soon()

    def _write_own(self, kind: OperationType, body: bytes) -> None:
        self._batches.own_operations[kind] = body
        self._send_soon()

    # -- Configuration -----------------------------------------------------------------------------

    def configure(self, settings: Settings, max_level: int = 0, state_id: str = "") -> None:
        """Replace and announce the local settings, format level limit and required state ID."""
        low, high = self._levels
        self._accepted_levels = Levels(low, max(low, min(high, max_level or high)))
        self._settings = LocalSettings(settings, is_trusted=self._settings.is_trusted)
        self._batches.must_announce = True
        self._send_soon()
        self.required_state_id = state_id
        if self.is_available or self.phase == phases.Withholding(Code.WRONG_STATE):
            self._try_to_serve()

    def _check_settings(self) -> None:
        """Warn if the cluster's new settings differ from the local ones of the same version."""
        daemons = self.state.daemons
        is_decided = self.phase.is_in_sync and daemons.announcements.keys() >= daemons.nodes
        if not is_decided or self._settings.should_replace(self.state):
            return
        self._absences.renew()  # the grace period may have changed
        self._cluster_settings = self.state.context.settings
        if self._settings.conflict_with(self._cluster_settings):
            text = "The local configuration differs from the cluster's but has the same ais.version"
            hint = "a user or group may have a different ID on this node (see node.users)"
            self._log(Level.WARNING, f"{text}, so the cluster's is used; {hint}")

    # -- Running -----------------------------------------------------------------------------------

    async def run(
        self,
        group: AisGroup,
        nodes: int | None = None,
        state_dir: Path | None = None,
        on_started: Callable[[], None] = lambda: None,
    ) -> None:
        """Load the state, join the group and replicate until cancelled.

        Args:
            group: The daemons' process group, not yet joined.
            nodes: The number of nodes that run a daemon, or None for all configured nodes.
            state_dir: The directory in which to store the state, or None to keep it in memory.
            on_started: Called once the state is loaded and the group is joined.

        Raises:
            StorageError: If the directory is unusable, or the state cannot be used with the
                cluster's or with this release.
        """
        host = group.host
        driver = await create_driver(
            host,
            self,
            voters=nodes,
            store=None if state_dir is None else open_store(state_dir, AIS_LOG_NAME),
            watch=self._handle_group_event,
            needs_ring_quorum=True,
        )
        replica = _Replica(driver, group)
        self._replica = replica
        driver.on_status = self._on_status
        # A replica without clients lets the primary serve it in batches.
        driver.core.is_watched = lambda: bool(self._clients.accounts)
        seconds = await host.read_failure_detection_seconds() or FAILURE_DETECTION_SECONDS
        # Within this time, a working ring delivers a message despite a failure.
        stall_timeout = default_lease(seconds)
        self.leases.stall_timeout = stall_timeout
        jobs = supervise(
            self.divergence.run(self._is_leader),
            self._probe.run(stall_timeout),
            self.leases.follow_ring(host.read_exclusion_seconds),
            self.leases.expire(),
        )
        try:
            with jobs:
                async with driver.run(host, group), serve_admin_socket(state_dir, driver):
                    on_started()
                    # After a normal exit from the block, the driver writes a final snapshot.
                    with suppress(asyncio.CancelledError):
                        await self._keep_sending(replica)
            raise asyncio.CancelledError
        except UnsupportedLevel as error:
            raise UnsupportedLevel(error.level, error.supported, driver.stored_release) from None
        finally:
            self._become_stopped()

    async def _keep_sending(self, replica: _Replica) -> None:
        replica.is_started = True
        try:
            self.send()
            await self._loop.create_future()
        except asyncio.CancelledError:
            await self._hand_over_locks()
            raise
        finally:
            replica.is_started = False

    async def _hand_over_locks(self) -> None:
        await self.leases.recall(self._deliver, self._can_commit)
        final = self.leases.encode_final_leases(self._clocks.now())
        if final and self.driver and self._can_commit():
            with suppress(TimeoutError, CommitUnknown):
                await asyncio.wait_for(self.driver.commit(*pack(final)), RECALL_SECONDS)

    def _can_commit(self) -> bool:
        return self.is_available and self.driver is not None and not self.driver.stopped.is_set()

    # -- Sending -----------------------------------------------------------------------------------

    def _send_soon(self) -> None:
        if self._scheduled_send is None and self._in_flight is None:
            self._scheduled_send = self._loop.call_soon(self.send)

    def send(self) -> None:
        """Submit the next batch without waiting for the event loop, unless one is in flight."""
        if self._scheduled_send is not None:
            self._scheduled_send.cancel()
            self._scheduled_send = None
        if self._in_flight is not None or not self.phase.is_in_sync:
            return
        replica = self._replica
        if replica is None or not replica.is_started:
            return
        driver = replica.driver
        if self._must_compact:
            self._must_compact = False
            driver.compact()  # not every release can execute entries of the previous level
        batch = self._batches.take(self._settings)
        if not batch.operations:
            return
        self._in_flight = batch
        if len(batch.operations) == len(batch.ticks):  # only queries, which need no log entry
            driver.read(partial(self._on_caught_up, batch, self._clocks.now()))
        else:
            self._probe.begin_write()
            driver.submit(tuple(pack(batch.operations)), partial(self._on_committed, batch))
        self._on_space_available()

    def _on_caught_up(self, batch: Batch, asked_at: int, unknown: CommitUnknown | None) -> None:
        """Answer the queries that waited for a read barrier, or leave them to `_finish_batch`."""
        state = self.state
        # A barrier does not advance the time. If the entries that it has brought set a deadline
        # that has passed, or hide an outage, a query could return a section that has expired.
        if state.deadline() <= asked_at:
            self._batches.must_tick = True
        elif unknown is None and self.phase.is_in_sync and state.daemons.has_majority_announced:
            for tick in [*batch.ticks]:
                self._time.bill(batch.payers[tick])
                self._deliver_or_defer(self.requests.dry_run(batch.ticks.pop(tick)))
            self._time.bill(None)
        self._loop.call_soon(self._finish_batch, batch, None)

    def _on_committed(self, batch: Batch, unknown: CommitUnknown | None) -> None:
        self._probe.end_write()
        self._loop.call_soon(self._finish_batch, batch, unknown)  # the replica is still executing

    def _finish_batch(self, batch: Batch, unknown: CommitUnknown | None) -> None:
        """Settle the batch in flight, and send the next. `unknown` says that it may be lost."""
        self._in_flight = None
        if self._replica is None or not self._replica.is_started:
            return
        if unknown is not None:
            self._clients.notify_all(Closed(0, LOST))
        for answer in self.leases.confirm():
            self._deliver(answer)
        if self.phase.outage is Code.WRITES_STALLED:
            self.phase = phases.suspend(self.phase, Code.NO_STATE)  # the stalled write has ended
            self._on_status()
        for waiting in reversed(batch.ticks.values()):
            self.requests.requeue(waiting)  # their TICK came when queries could not be answered
        for account in filter(self._time.must_wait, dict.fromkeys(batch.payers.values())):
            self._batches.held.add(account)
            self._time.wait(account, partial(self._release, account))
        self._on_space_available()  # the queries that have been answered no longer count
        self.send()

    def _release(self, account: Account) -> None:
        """Let a user that had exceeded its share of the daemon's time into batches again."""
        self._batches.held.discard(account)
        self._send_soon()

    def _encode_announcement(self) -> bytes:
        fields = self._accepted_levels, self._rules, self._settings.digest
        return Announcement(*fields, *self._clocks.announce()).encode()

    # -- State machine interface -------------------------------------------------------------------

    def apply(self, entry: LogEntry) -> None:
        """Apply a committed batch of operations and deliver its outputs."""
        state = self.state
        batch = self._in_flight  # the entry may be part of it
        for operation in unpack(entry.data):
            if batch is not None and batch.payers:
                self._time.bill(batch.payers.get(operation))
            state.apply(operation, entry.sender[0])
            if state.level != self._level:
                self._on_level_change()
            outputs = state.drain()
            while state.compared:
                compared = state.compared.popleft()
                # An old digest may describe a state that has been replaced since.
                if self.phase.is_in_sync and self.divergence.check(*compared, self._nodes):
                    self._recover_from_divergence()
            if (
                batch is not None
                and batch.ticks
                and self.phase.is_in_sync
                and operation in batch.ticks
            ):
                outputs += self.requests.dry_run(batch.ticks.pop(operation))
            self._deliver_or_defer(outputs)
        self._time.bill(None)
        self._clocks.follow(state.context)
        if self._batches.awaits_announcements and self.phase.is_in_sync:
            self._check_announcements()
        if self._clients.unannounced:
            self._clients.unannounced.difference_update(state.connections)
        while self.state.faults:
            text = Message(Condition(Code.INTERNAL_ERROR, error=self.state.faults.popleft()))
            if self._fault_limit.admit(Log(LogEvent.CLIENT_MALFORMED)) is not None:
                self._log(Level.ERROR, text)
        if self.state.context.settings is not self._cluster_settings:
            self._check_settings()
        if self._must_compact or self._settings.should_replace(self.state):
            self._send_soon()
        self._schedule_tick()

    def _on_level_change(self) -> None:
        """Follow the state's format level. Raises UnsupportedLevel."""
        previous = self._level
        level = self.state.level
        check_level(level, self._levels)
        self._level = level
        if previous == NO_LEVEL:
            return
        if self.phase.is_in_sync:
            self._log(Level.NOTICE, f"The format level has changed from {previous} to {level}")
        self._must_compact = True

    def _deliver_or_defer(self, outputs: list[Output]) -> None:
        """Deliver outputs, unless the replica is catching up.

        An old entry may grant a lock to a client that the cluster has since disconnected.
        """
        if self.phase.is_in_sync:
            for output in outputs:
                self._deliver(output)
        else:
            self._clients.defer(outputs)

    def start_view(self, index: int, view: ViewRecord) -> None:
        """Record the membership. A lagging daemon's clients stay connected."""
        active = {participant.process[0] for participant in view.participants}
        self._nodes = tuple(sorted(active))
        configuration = view.configuration
        self.state.start_view(
            describe_daemons(view), configuration.cluster, configuration.token_base
        )
        self._batches.must_announce = True
        self._send_soon()

    def snapshot(self) -> Iterator[bytes]:
        """Return a copy of the state's records for a state transfer."""
        return iter(list(self.state.snapshot()))

    def begin_restore(self) -> SnapshotReceiver:
        """Return a receiver that replaces the state with another daemon's snapshot."""
        return _Receiver(self.node, self._levels, self._restore)

    def _restore(self, snapshot: Snapshot) -> None:
        self.state.restore(snapshot)
        self._level = self.state.level
        self._clocks.follow(self.state.context)
        self._clients.on_outputs_missed()
        self._clients.unannounced.difference_update(self.state.connections)

    def merge(self, records: Iterator[bytes]) -> None:
        """Refuse to merge, which the protocol never asks of a state that needs a majority."""
        raise NotImplementedError

    def _recover_from_divergence(self) -> None:
        """Request a state transfer and disconnect the clients, which may have read bad data."""
        assert self.driver is not None
        self._become_unavailable(Code.DIVERGED)
        self._clients.notify_all(Closed(0, describe_refusal(Code.DIVERGED)))
        self.driver.discard_state()

    # -- Membership --------------------------------------------------------------------------------

    def _handle_group_event(self, event: object) -> None:
        self._on_group_event(event)
        match event:
            case View(quorate=False):
                self._become_unavailable(Code.NO_QUORUM)
                if self.driver and self.driver.explain_lost_peer():
                    self._log(
                        Level.NOTICE, f"Waiting for other daemons: {explain(self.list_reasons())}"
                    )
            case Gap():
                self._become_unavailable(Code.RING_LOST)
            case Waiting(nodes=missing, reason=reason):
                self._become_unavailable(Code.TOO_FEW_DAEMONS if missing else Code.NO_STATE)
                text = explain([reason, *self._list_hints()])
                self._log(Level.NOTICE, f"Waiting for other daemons: {text}")
            case Synced(copied_to=copied_to) if copied_to:
                self._log(Level.INFO, f"Transferred the state to {len(copied_to)} daemons")

    def on_ring_status(self, is_available: bool) -> None:
        """Suspend service as soon as the ring daemon is lost, or resume after a false alarm."""
        if is_available:
            self._on_status()
        else:
            self._become_out_of_sync()
            self._become_unavailable(Code.RING_LOST)

    def _request_tick(self) -> None:
        self._batches.must_tick = True
        self._send_soon()

    def _on_stall(self) -> None:
        """Disconnect the clients, because the cluster has probably released what they hold."""
        if self.is_available:
            self._become_unavailable(Code.WRITES_STALLED)
            self._clients.notify_all(Closed(0, str(Condition(Code.WRITES_STALLED)).encode()))

    def _on_status(self) -> None:
        """Follow the driver, whose `is_synced` or `storage_error` may have changed."""
        if self.driver is not None and self.driver.is_synced:
            self._become_in_sync()
            return
        self._become_out_of_sync()
        if self.driver is not None and self.driver.storage_error is not None:
            self._become_unavailable(Code.DISK_FAILED)

    def _become_out_of_sync(self) -> None:
        """Stop submitting operations and delivering outputs."""
        self.phase = phases.lose_sync(self.phase)

    def _become_in_sync(self) -> None:
        """Bring the clients up to date with what has happened meanwhile, and serve if possible."""
        self.phase = phases.gain_sync(self.phase)
        self._clocks.resume(self.state.context)
        if not self.state.context.now:
            self._log(Level.WARNING, NEW_STATE)
        self._batches.must_announce = True
        self._check_incarnation()
        self._absences.renew()
        self._clients.close_discarded(self.state.connections)
        if self._clocks.has_steady_time:
            self._try_to_serve()
        deferred = self._clients.take_deferred()
        self._deliver_or_defer(self.state.catch_up(self.node) if deferred is None else deferred)
        self._timer.cancel()  # the clock may have changed
        self._schedule_tick()
        self._send_soon()

    def _check_announcements(self) -> None:
        """Continue with the clients' requests once the state has counted the last outage."""
        if not self.state.daemons.has_majority_announced:
            return
        self._batches.awaits_announcements = False
        self._send_soon()
        if not self._clocks.has_steady_time:
            self._clocks.start_steady_time(self.state.context)
            self._try_to_serve()

    def _try_to_serve(self) -> None:
        """Serve clients, unless the state is not the required one."""
        state_id = self.state.context.state_id.hex()
        if self.required_state_id not in ("", state_id):
            self._become_unavailable(Code.WRONG_STATE)
            text = f"The state's ID is {state_id}, but ais.state_id is {self.required_state_id}"
            self._log(Level.CRIT, f"{text}: restore the data, or set ais.state_id to the new ID")
        elif not self.is_available:
            self._become_serving()

    def _become_serving(self) -> None:
        """End an outage, and tell the clients."""
        self.phase = phases.serve(self.phase)
        self._clocks.resume(self.state.context)
        self.leases.serving_since = self._loop.time()
        self._log(Level.NOTICE, f"Serving client requests; nodes: {self._nodes}")
        self._clients.notify_all(QuorumChanged(True))

    def _become_unavailable(self, code: Code) -> None:
        """Stop serving, or change the reason for not serving, and refuse what is still unsent."""
        was_available = self.is_available
        self.phase = phases.suspend(self.phase, code)
        reason = describe_refusal(code)
        self._clocks.pause()
        self.leases.serving_since = inf
        if was_available:
            self._log(Level.WARNING, f"Rejecting client requests: {reason.decode()}")
            self._clients.notify_all(QuorumChanged(False))
        self._refuse_unsent(reason)
        self._on_space_available()

    def _become_stopped(self) -> None:
        """Give up the replica for good. The clients are not told, since the daemon closes them."""
        self._replica = None
        self.phase = phases.CatchingUp(self.phase.outage or Code.NO_STATE)
        self._timer.cancel()
        self._absences.cancel()

    def _refuse_unsent(self, reason: bytes) -> None:
        """Answer TRY_AGAIN to each request that has not been submitted, and so had no effect."""
        for reply in self.requests.refuse(CsError.TRY_AGAIN, reason):
            self._deliver(reply)
        refusal = Response(CsError.TRY_AGAIN, reason)
        for operation in self._queue.drop_requests():
            self.requests.written(operation)
            is_run = operation.input == OperationType.REQUESTS
            messages = split_run(operation.body) if is_run else (operation.body,)
            for sequence, _ in enumerate(messages, operation.sequence):
                self._deliver(Reply(operation.connection, sequence, refusal))

    def _check_incarnation(self) -> None:
        """Ensure that the incarnation exceeds all earlier ones, even if the clock was set back."""
        incarnations = [
            connection.incarnation
            for connection in self.state.connections
            if connection.node == self.node
        ]
        if incarnations and max(incarnations) > self.incarnation:
            self._clients.notify_all(Closed(0, b"the clock was set back; reconnect"))
            self.incarnation = max(incarnations) + 1

    def _is_leader(self) -> bool:
        """Return True if this daemon is in sync and has the lowest node ID."""
        return self.phase.is_in_sync and self._nodes[:1] == (self.node,)

    def _schedule_tick(self) -> None:
        """Schedule a TICK for the next deadline, if this daemon is the leader."""
        self._timer.set(self.state.deadline() if self._is_leader() else END)


class _Receiver(Snapshot):
    """An incoming snapshot that is passed to `install` once it is complete."""

    def __init__(self, node: int, levels: Levels, install: Callable[[Snapshot], None]) -> None:
        super().__init__(node, levels)
        self._install = install

    def finish(self) -> None:
        self._install(self)
