"""The local replica of the AIS state and its queue of pending writes.

`SharedState` is the state machine that the replicated log drives. It batches the clients' requests
into log entries, applies committed entries, and decides when clients can be served. See
docs/explanation/ais.md for the design.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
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
from unisono.ais.daemon.admin_socket import serve_admin_socket
from unisono.ais.daemon.clocks import Clocks, DeadlineTimer
from unisono.ais.daemon.divergence import DivergenceDetector
from unisono.ais.daemon.leases import RECALL_SECONDS, Leases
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
from unisono.ais.limits import AIS_BATCH_BYTES_MAX, AIS_DEFERRED_OUTPUTS_MAX
from unisono.ais.services.policy import find_rule
from unisono.ais.services.requests import (
    Account,
    OperationQueue,
    Requests,
    pack,
    unpack,
    weigh,
    with_steady_time,
)
from unisono.ais.services.state import Snapshot, State
from unisono.ais.wire.messages import (
    DROPPED,
    Announcement,
    Operation,
    OperationType,
    encode_operation,
)
from unisono.ais.wire.objects import (
    END,
    Closed,
    ConnectionId,
    NodeRule,
    Notification,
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
"""Those of which the replica knows less than this daemon."""
_NEW_CLUSTER: Final = Code.NEW_CLUSTER_INCOMPLETE, Code.NEW_CLUSTER_MIXED, Code.NEW_CLUSTER_SILENT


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
        self._rules = rules
        self._levels = self._accepted_levels = levels
        self._level = self.state.level
        """The format level that was last seen in the replicated state."""
        self._is_running = is_running
        self._clocks = Clocks()
        self.has_quorum = False
        """Whether client requests can be served."""
        self.required_state_id = ""
        """The ID of the only state that may be served, or empty to serve any."""
        is_trusted = find_rule(node, rules).trust == Trust.FULL
        self._settings = LocalSettings(settings, is_trusted=is_trusted)
        self._cluster_settings = self.state.context.settings
        """The settings that were last seen in the replicated state."""
        self._deliver = deliver
        self._log = log
        self._fault_limit = RateLimit(self._loop.time)
        self._on_group_event = on_group_event
        self._on_space_available = on_space_available
        self._deferred: list[Output] | None = None
        """The outputs produced while out of sync, or None if some of them are missing."""
        self._queue = OperationQueue()
        self._weigh = partial(weigh, self.state)
        self.requests = Requests(self.state, self._write, may_respond, self._loop.time)
        self._accounts: dict[ConnectionId, Account] = {}
        """The account of each local connection."""
        self._unannounced: set[ConnectionId] = set()
        """The connections whose CONNECT operation has not been applied yet."""
        self._ticks: dict[bytes, list[ConnectionId]] = {}
        """The TICK operations in flight, with the connections that wait for each."""
        self._time = user_time or UserTime(partial(log, Level.WARNING))
        self._payers: dict[bytes, Account] = {}
        """The user that is charged for each operation in flight."""
        self._held: set[Account] = set()
        """The users that are left out of batches until their turn has come."""
        self._own_sequence = 0
        """The sequence number of the daemon's own operations, which makes each of them unique."""
        self.divergence = DivergenceDetector(node, self.state, self._write_own, log)
        self._pending_own_ops: dict[OperationType, bytes] = {}
        """The COMPARE, DIGEST, RENEW and EXPIRE operations that are waiting to be sent."""
        self._nodes: tuple[int, ...] = ()
        """The nodes that take part in the view, excluding lagging ones."""
        self._is_in_sync = False
        self._must_send_joined = False
        self._awaits_announcements = True
        self._must_tick = False
        self._must_compact = False
        self._timer = DeadlineTimer(self._clocks.now, self._request_tick)
        self._renewal_timer: asyncio.TimerHandle | None = None
        self._outage = Code.NO_STATE
        self._is_started = False
        self._is_committing = False
        """Whether a batch is in flight. The next one collects everything that arrives meanwhile."""
        self._scheduled_send: asyncio.Handle | None = None
        self.leases = Leases(node, self.state, self._write_own)
        self._probe = RingProbe(self._request_tick, self._on_stall)
        self.driver: ReplicaDriver | None = None
        self._group: AisGroup

    @property
    def position(self) -> Position | None:
        """The position of the last applied log entry, or None if the replica is not running."""
        return None if self.driver is None else self.driver.position

    def list_reasons(self) -> tuple[Condition, ...]:
        """Return why requests cannot be served, cause first, or nothing if they can."""
        if self.has_quorum:
            return ()
        driver, own = self.driver, Condition(self._outage)
        if driver and (reason := driver.explain_lost_peer()):
            return (own, reason) if own.code is Code.NO_QUORUM else (reason,)
        if driver is None or own.code in _OWN_OUTAGES:
            return (own,)
        return (*driver.list_reasons(), *self._list_hints()) or (Condition(Code.JOINING),)

    def _list_hints(self) -> list[Condition]:
        """Return what the operator can do while a new cluster is waiting for all of its daemons."""
        if not (self.driver and (blocked := self.driver.core.blocked)) or self._group.mismatches:
            return []
        if not self.driver.has_history:
            return [Condition(Code.FIRST_START)]
        return [Condition(Code.FEWER_NODES)] if blocked.conditions[0].code in _NEW_CLUSTER else []

    # -- Clients -----------------------------------------------------------------------------------

    def connect(self, connection: ConnectionId, principal: Principal) -> None:
        """Announce a new client to the cluster."""
        self._accounts[connection] = principal.uid
        self._unannounced.add(connection)
        self.requests.begin(connection, principal.uid)
        self._write(Operation(OperationType.CONNECT, connection, 0, body=encode(principal)))

    def disconnect(self, connection: ConnectionId, *, by_client: bool = True) -> None:
        """Announce that a connection has closed. Only its client can end its lease that way."""
        if connection in self._accounts:
            self.requests.end(connection)
            # Without quorum the queue does not drain, so short-lived clients must not fill it.
            account = self._accounts[connection]
            if self.has_quorum or not self._queue.withdraw(account, connection):
                body = b"" if by_client else DROPPED
                self._write(Operation(OperationType.DISCONNECT, connection, 0, body=body))
            del self._accounts[connection]
            self._unannounced.discard(connection)
            self.leases.requested.pop(connection, None)

    def renew(self, connection: ConnectionId, number: int) -> None:
        """Submit a renewal. It overtakes queued requests, and waits if there is no quorum."""
        self.leases.requested[connection] = number
        self._send_soon()

    def request(self, connection: ConnectionId, sequence: int, body: bytes) -> None:
        """Submit a client's request. The response is passed to `deliver`."""
        if not self.has_quorum:
            reason = describe_refusal(self._outage)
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
        if self.has_quorum and is_valid and self.requests.add_run(connection, sequence, run):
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
        self._queue.add(self._accounts[operation.connection], operation)
        self._send_soon()

    def _write_own(self, kind: OperationType, body: bytes) -> None:
        self._pending_own_ops[kind] = body
        self._send_soon()

    # -- Configuration -----------------------------------------------------------------------------

    def configure(self, settings: Settings, max_level: int = 0, state_id: str = "") -> None:
        """Replace and announce the local settings, format level limit and required state ID."""
        low, high = self._levels
        self._accepted_levels = Levels(low, max(low, min(high, max_level or high)))
        self._settings = LocalSettings(settings, is_trusted=self._settings.is_trusted)
        self._must_send_joined = True
        self._send_soon()
        self.required_state_id = state_id
        if self.has_quorum or (self._is_in_sync and self._outage == Code.WRONG_STATE):
            self._resume_service()

    def _check_settings(self) -> None:
        """Warn if the cluster's new settings differ from the local ones of the same version."""
        daemons = self.state.daemons
        is_decided = self._is_in_sync and daemons.announcements.keys() >= daemons.nodes
        if not is_decided or self._settings.should_replace(self.state):
            return
        self._renew_absences()  # the grace period may have changed
        self._cluster_settings = self.state.context.settings
        if self._settings.conflict_with(self._cluster_settings):
            text = "The local configuration differs from the cluster's but has the same ais.version"
            hint = "a user or group may have a different ID on this node (see node.users)"
            self._log(Level.WARNING, f"{text}, so the cluster's is used; {hint}")

    # -- Sending -----------------------------------------------------------------------------------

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
        driver = self.driver = await create_driver(
            host,
            self,
            voters=nodes,
            store=None if state_dir is None else open_store(state_dir, AIS_LOG_NAME),
            watch=self._handle_group_event,
            needs_ring_quorum=True,
        )
        driver.on_status, self._group = self._on_status, group
        driver.core.is_watched = lambda: bool(self._accounts)  # otherwise it is served in batches
        seconds = await host.read_failure_detection_seconds() or FAILURE_DETECTION_SECONDS
        # Within this time, a working ring delivers a message despite a failure.
        stall_timeout = self.leases.stall_timeout = default_lease(seconds)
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
                        await self._keep_sending()
            raise asyncio.CancelledError
        except UnsupportedLevel as error:
            raise UnsupportedLevel(error.level, error.supported, driver.stored_release) from None
        finally:
            self.driver = None
            self.has_quorum = False
            self._timer.cancel()
            if self._renewal_timer is not None:
                self._renewal_timer.cancel()

    async def _keep_sending(self) -> None:
        self._is_started = True
        try:
            self.send()
            await self._loop.create_future()
        except asyncio.CancelledError:
            await self._hand_over_locks()
            raise
        finally:
            self._is_started = False

    async def _hand_over_locks(self) -> None:
        await self.leases.recall(self._deliver, self._can_commit)
        final = self.leases.encode_final_leases(self._clocks.now())
        if final and self.driver and self._can_commit():
            with suppress(TimeoutError, CommitUnknown):
                await asyncio.wait_for(self.driver.commit(*pack(final)), RECALL_SECONDS)

    def _can_commit(self) -> bool:
        return self.has_quorum and self.driver is not None and not self.driver.stopped.is_set()

    def _send_soon(self) -> None:
        if self._scheduled_send is None and not self._is_committing:
            self._scheduled_send = self._loop.call_soon(self.send)

    def send(self) -> None:
        """Submit the next batch without waiting for the event loop, unless one is in flight."""
        if self._scheduled_send is not None:
            self._scheduled_send.cancel()
            self._scheduled_send = None
        driver = self.driver
        if self._is_committing or not (driver and self._is_started and self._is_in_sync):
            return
        if self._must_compact:
            self._must_compact = False
            driver.compact()  # not every release can execute entries of the previous level
        if batch := self._take_batch():
            self._is_committing = True
            if len(batch) == len(self._ticks):  # only queries, which need no entry in the log
                driver.read(partial(self._on_caught_up, self._clocks.now()))
            else:
                self._probe.begin_write()
                driver.submit(tuple(pack(batch)), self._on_committed)
            self._on_space_available()

    def _on_caught_up(self, asked_at: int, unknown: CommitUnknown | None) -> None:
        """Answer the queries that waited for a read barrier, or leave them to `_finish_batch`."""
        state = self.state
        # A barrier does not advance the time. If the entries that it has brought set a deadline
        # that has passed, or hide an outage, a query could return a section that has expired.
        if state.deadline() <= asked_at:
            self._must_tick = True
        elif unknown is None and self._is_in_sync and state.daemons.has_majority_announced:
            for tick in [*self._ticks]:
                self._time.bill(self._payers[tick])
                self._deliver_or_defer(self.requests.dry_run(self._ticks.pop(tick)))
            self._time.bill(None)
        self._loop.call_soon(self._finish_batch, None)

    def _on_committed(self, unknown: CommitUnknown | None) -> None:
        self._probe.end_write()
        self._loop.call_soon(self._finish_batch, unknown)  # the replica is still executing

    def _finish_batch(self, unknown: CommitUnknown | None) -> None:
        self._is_committing = False
        if not self._is_started:
            return
        if unknown is not None:
            self._notify_clients(Closed(0, LOST))
        for answer in self.leases.confirm():
            self._deliver(answer)
        if not self.has_quorum and self._outage == Code.WRITES_STALLED:
            self._outage = Code.NO_STATE
            self._on_status()
        while self._ticks:  # they came at a time when queries could not be answered
            self.requests.requeue(self._ticks.popitem()[1])
        for account in filter(self._time.must_wait, dict.fromkeys(self._payers.values())):
            self._held.add(account)
            self._time.wait(account, partial(self._release, account))
        self._payers.clear()
        self._on_space_available()  # the queries that have been answered no longer count
        self.send()

    def _release(self, account: Account) -> None:
        self._held.discard(account)
        self._send_soon()

    def _take_batch(self) -> list[bytes]:
        """Return the encoded operations to send next, in order."""
        batch: list[bytes] = []
        if self._must_send_joined or self._clocks.was_wall_clock_set:
            self._must_send_joined = False
            batch.append(self._encode_own(OperationType.JOINED, self._encode_announcement()))
        if self._settings.should_replace(self.state):
            batch.append(self._encode_own(OperationType.SETTINGS, self._settings.encoded))
        if self.leases.requested:
            batch += self.leases.take_renewals(self._clocks.now())
        while self._pending_own_ops:
            batch.append(self._encode_own(*self._pending_own_ops.popitem()))
        # The first operation after a deadline does its work, which no other user must pay for.
        now = self._clocks.now()
        if self._must_tick or self.state.deadline() <= now:
            self._must_tick = False
            batch.append(self._encode_own(OperationType.TICK))
        # Until then, clients could read sections that have expired during an outage.
        if not self.state.daemons.has_majority_announced:
            self._awaits_announcements = True
        elif not self.state.has_backlog(now):  # or they could read those that expire together
            for account, operation in self._queue.take(
                AIS_BATCH_BYTES_MAX, self._weigh, self._held, self.requests.split_if_costly
            ):
                self.requests.written(operation)
                batch.append(encode_operation(operation._replace(time=self._clocks.now())))
                self._payers[batch[-1]] = account
            for account, waiting in self.requests.take_waiting(self._held).items():
                batch.append(self._encode_own(OperationType.TICK))
                self._ticks[batch[-1]], self._payers[batch[-1]] = waiting, account
        return batch

    def _encode_announcement(self) -> bytes:
        fields = self._accepted_levels, self._rules, self._settings.digest
        return Announcement(*fields, *self._clocks.announce()).encode()

    def _encode_own(self, kind: OperationType, body: bytes = b"") -> bytes:
        self._own_sequence += 1
        me = ConnectionId(self.node, self.incarnation, 0)
        now = self._clocks.now()
        return encode_operation(Operation(kind, me, now, self._own_sequence, body=body))

    # -- State machine interface -------------------------------------------------------------------

    def apply(self, entry: LogEntry) -> None:
        """Apply a committed batch of operations and deliver its outputs."""
        state = self.state
        for operation in unpack(entry.data):
            if self._payers:
                self._time.bill(self._payers.get(operation))
            state.apply(operation, entry.sender[0])
            if state.level != self._level:
                self._on_level_change()
            outputs = state.drain()
            while state.compared:
                compared = state.compared.popleft()
                # An old digest may describe a state that has been replaced since.
                if self._is_in_sync and self.divergence.check(*compared, self._nodes):
                    self._recover_from_divergence()
            if self._ticks and self._is_in_sync and (waiting := self._ticks.pop(operation, None)):
                outputs += self.requests.dry_run(waiting)
            self._deliver_or_defer(outputs)
        self._time.bill(None)
        self._clocks.follow(state.context)
        if self._awaits_announcements and self._is_in_sync:
            self._check_announcements()
        if self._unannounced:
            self._unannounced.difference_update(state.connections)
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
        previous, level = self._level, self.state.level
        check_level(level, self._levels)
        self._level = level
        if previous == NO_LEVEL:
            return
        if self._is_in_sync:
            self._log(Level.NOTICE, f"The format level has changed from {previous} to {level}")
        self._must_compact = True

    def _deliver_or_defer(self, outputs: list[Output]) -> None:
        """Deliver outputs, unless the replica is catching up.

        An old entry may grant a lock to a client that the cluster has since disconnected.
        """
        if self._is_in_sync:
            for output in outputs:
                self._deliver(output)
        elif self._deferred is not None:
            self._deferred += outputs
            if len(self._deferred) > AIS_DEFERRED_OUTPUTS_MAX:
                self._deferred = None

    def start_view(self, index: int, view: ViewRecord) -> None:
        """Record the membership. A lagging daemon's clients stay connected."""
        active = {participant.process[0] for participant in view.participants}
        self._nodes = tuple(sorted(active))
        configuration = view.configuration
        self.state.start_view(
            describe_daemons(view), configuration.cluster, configuration.token_base
        )
        self._must_send_joined = True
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
        self._deferred = None
        self._unannounced.difference_update(self.state.connections)

    def merge(self, records: Iterator[bytes]) -> None:
        """Refuse to merge, which the protocol never asks of a state that needs a majority."""
        raise NotImplementedError

    def _renew_absences(self) -> None:
        """Keep the objects of local clients that are still running but have not reconnected."""
        grace = self.state.context.settings.grace_seconds
        if self._renewal_timer is not None:
            self._renewal_timer.cancel()
        self._renewal_timer = self._loop.call_later(grace / 4, self._renew_absences)
        running = tuple(
            each.process
            for each in self.state.context.absent_holders
            if each.process.node == self.node
            and self._is_running(each.process.pid, each.process.process)
        )
        if running:
            self._write_own(OperationType.RENEW, encode(running))

    def _recover_from_divergence(self) -> None:
        """Request a state transfer and disconnect the clients, which may have read bad data."""
        assert self.driver is not None
        self._suspend_service(Code.DIVERGED)
        self._notify_clients(Closed(0, describe_refusal(Code.DIVERGED)))
        self.driver.discard_state()

    # -- Membership --------------------------------------------------------------------------------

    def _handle_group_event(self, event: object) -> None:
        self._on_group_event(event)
        match event:
            case View(quorate=False):
                self._suspend_service(Code.NO_QUORUM)
                if self.driver and self.driver.explain_lost_peer():
                    self._log(
                        Level.NOTICE, f"Waiting for other daemons: {explain(self.list_reasons())}"
                    )
            case Gap():
                self._suspend_service(Code.RING_LOST)
            case Waiting(nodes=missing, reason=reason):
                self._suspend_service(Code.TOO_FEW_DAEMONS if missing else Code.NO_STATE)
                text = explain([reason, *self._list_hints()])
                self._log(Level.NOTICE, f"Waiting for other daemons: {text}")
            case Synced(copied_to=copied_to) if copied_to:
                self._log(Level.INFO, f"Transferred the state to {len(copied_to)} daemons")

    def on_ring_status(self, is_available: bool) -> None:
        """Suspend service as soon as the ring daemon is lost, or resume after a false alarm."""
        if is_available:
            self._on_status()
        else:
            self._is_in_sync = False
            self._suspend_service(Code.RING_LOST)

    def _request_tick(self) -> None:
        self._must_tick = True
        self._send_soon()

    def _on_stall(self) -> None:
        """Disconnect the clients, because the cluster has probably released what they hold."""
        if self.has_quorum:
            self._suspend_service(Code.WRITES_STALLED)
            self._notify_clients(Closed(0, str(Condition(Code.WRITES_STALLED)).encode()))

    def _on_status(self) -> None:
        self._is_in_sync = self.driver is not None and self.driver.is_synced
        if self._is_in_sync:
            self._outage = Code.NO_STATE
            self._on_synced()
        elif self.driver is not None and self.driver.storage_error is not None:
            self._suspend_service(Code.DISK_FAILED)

    def _on_synced(self) -> None:
        self._clocks.resume(self.state.context)
        if not self.state.context.now:
            self._log(Level.WARNING, NEW_STATE)
        self._must_send_joined = True
        self._check_incarnation()
        self._renew_absences()
        self._close_discarded_connections()
        if self._clocks.has_steady_time:
            self._resume_service()
        deferred, self._deferred = self._deferred, []
        self._deliver_or_defer(self.state.catch_up(self.node) if deferred is None else deferred)
        self._timer.cancel()  # the clock may have changed
        self._schedule_tick()
        self._send_soon()

    def _check_announcements(self) -> None:
        """Continue with the clients' requests once the state has counted the last outage."""
        if not self.state.daemons.has_majority_announced:
            return
        self._awaits_announcements = False
        self._send_soon()
        if not self._clocks.has_steady_time:
            self._clocks.start_steady_time(self.state.context)
            self._resume_service()

    def _resume_service(self) -> None:
        """Serve clients, unless the state is not the required one."""
        state_id = self.state.context.state_id.hex()
        if self.required_state_id not in ("", state_id):
            self._suspend_service(Code.WRONG_STATE)
            text = f"The state's ID is {state_id}, but ais.state_id is {self.required_state_id}"
            self._log(Level.CRIT, f"{text}: restore the data, or set ais.state_id to the new ID")
        elif not self.has_quorum:
            self._clocks.resume(self.state.context)
            self.has_quorum = True
            self.leases.serving_since = self._loop.time()
            self._log(Level.NOTICE, f"Serving client requests; nodes: {self._nodes}")
            self._notify_clients(QuorumChanged(True))

    def _suspend_service(self, code: Code) -> None:
        """Stop serving and notify the clients."""
        self._outage, reason = code, describe_refusal(code)
        self._clocks.pause()
        self.leases.serving_since = inf
        if self.has_quorum:
            self.has_quorum = False
            self._log(Level.WARNING, f"Rejecting client requests: {reason.decode()}")
            self._notify_clients(QuorumChanged(False))
        for reply in self.requests.refuse(CsError.TRY_AGAIN, reason):
            self._deliver(reply)
        for operation in self._queue.drop_requests():
            self.requests.written(operation)
            messages = (
                split_run(operation.body)
                if operation.input == OperationType.REQUESTS
                else (operation.body,)
            )
            for sequence, _ in enumerate(messages, operation.sequence):
                self._deliver(
                    Reply(operation.connection, sequence, Response(CsError.TRY_AGAIN, reason))
                )
        self._on_space_available()

    def _notify_clients(self, value: object) -> None:
        for connection in tuple(self._accounts):
            self._deliver(Notification(connection, value))

    def _close_discarded_connections(self) -> None:
        """Close the connections that the cluster discarded while this node was partitioned."""
        for connection in tuple(self._accounts):
            if connection not in self._unannounced and connection not in self.state.connections:
                self._deliver(Notification(connection, Closed(0, LOST)))

    def _check_incarnation(self) -> None:
        """Ensure that the incarnation exceeds all earlier ones, even if the clock was set back."""
        incarnations = [
            connection.incarnation
            for connection in self.state.connections
            if connection.node == self.node
        ]
        if incarnations and max(incarnations) > self.incarnation:
            self._notify_clients(Closed(0, b"the clock was set back; reconnect"))
            self.incarnation = max(incarnations) + 1

    def _is_leader(self) -> bool:
        """Return True if this daemon is in sync and has the lowest node ID."""
        return self._is_in_sync and self._nodes[:1] == (self.node,)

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
