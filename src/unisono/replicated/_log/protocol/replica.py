"""The replica: normal operation, view changes and recovery.

`ReplicaCore` is a state machine without I/O. Its owner passes it the group's events in order, sends
what `take_messages` returns, and writes what `take_transaction` returns. Safety does not depend on
timing, and it depends on the group only for the meaning of safe delivery.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, TypeAlias

from unisono._base.errors import StorageError, WireError
from unisono._base.levels import Levels, describe_mismatch
from unisono.replicated._log.protocol.active_view import ActiveView
from unisono.replicated._log.protocol.catch_up import CatchUp
from unisono.replicated._log.protocol.client import Client
from unisono.replicated._log.protocol.configuration import ProcessId, Reconfiguration
from unisono.replicated._log.protocol.executor import StateMachine
from unisono.replicated._log.protocol.local_state import LocalState
from unisono.replicated._log.protocol.log import ViewRecord, make_entry
from unisono.replicated._log.protocol.messages import (
    ID_BYTES,
    MEMBER_ID_BYTES,
    PROBE,
    PROTOCOL_VERSION,
    DoViewChange,
    GetState,
    Message,
    MoreState,
    NewState,
    Part,
    PrepareOk,
    Request,
    StartView,
    StartViewChange,
    decode_message,
    encode_message,
    find_foreign_version,
)
from unisono.replicated._log.protocol.negotiation import find_incompatible
from unisono.replicated._log.protocol.peer_timer import PeerTimer
from unisono.replicated._log.protocol.planning import Blocked, Proposal
from unisono.replicated._log.protocol.settings import ReplicaSettings
from unisono.replicated._log.protocol.storage import Transaction
from unisono.replicated._log.protocol.transfer import Donations, Fetch, Trailer
from unisono.replicated._log.protocol.view_change import ViewChange


class Established(NamedTuple):
    """An event: this replica is in sync with a new view and can commit operations."""

    record: ViewRecord
    received_bytes: int
    """The size of the state transfers that this replica needed."""
    warning: str


class Mismatch(NamedTuple):
    """An event: another replica is left out because of its version."""

    reason: str


Event: TypeAlias = Established | Blocked | Mismatch


class ReplicaCore:
    """One replica of a state machine."""

    def __init__(
        self,
        settings: ReplicaSettings,
        machine: StateMachine,
        random_bytes: Callable[[int], bytes],
        wall_time_ns: Callable[[], int],
    ) -> None:
        """Create an empty replica. If it has a store, call `state.load` before anything else."""
        self.settings = settings
        self.state = LocalState(settings, machine, random_bytes)
        self.client = Client(random_bytes(ID_BYTES))
        self.events: deque[Event] = deque()
        """Events for the owner to consume."""
        self.counters: Counter[str] = Counter()
        self.view: ActiveView | None = None
        self.blocked: Blocked | None = None
        """The reason why the current view change cannot complete, if known."""
        self.is_suspended = False
        """Whether the replica has withdrawn until its disk catches up."""
        self.reconfiguration: Reconfiguration | None = None
        """The change of voters or of the level to make in any view that this replica starts."""
        self.peers: dict[ProcessId, DoViewChange] = {}
        """The latest report of each process in the group. It is kept only to inform operators."""
        self.mismatches: dict[ProcessId, str] = {}
        """Why each process in the group that has an incompatible version is left out."""
        self._tuning = settings.tuning
        self._random_bytes = random_bytes
        self._wall_time_ns = wall_time_ns
        self._me: ProcessId = (0, 0)
        self._members: frozenset[ProcessId] = frozenset()
        self._unresponsive: set[ProcessId] = set()
        """The members for which a view change does not wait."""
        self._outbox: list[Message] = []
        self._view_change: ViewChange | None = None
        self._highest_view = 0
        self._start: StartView | None = None
        """The latest view, whether or not this replica takes part in it."""
        self._early_acks: dict[ProcessId, PrepareOk] = {}
        """The acknowledgements in that view that arrived while its log was being fetched."""
        self._donations = Donations(self._tuning)
        self._catch_up = CatchUp(settings, self.state)
        self._wants_to_join = False
        """Whether to propose a view as soon as the disk is ready."""
        self._peer_timer = PeerTimer(self._tuning.eviction_ticks)
        self._stalled_ticks = 0
        self._retries = 0
        """The number of views proposed after a timeout since one was last established."""

    @property
    def is_synced(self) -> bool:
        """Whether the replica takes part in an established view."""
        return self.view is not None and self.view.is_established and not self.state.is_damaged

    @property
    def responsive_peers(self) -> list[DoViewChange]:
        """The latest report of each member that has not timed out since."""
        return [each for process, each in self.peers.items() if process not in self._unresponsive]

    # -- membership --------------------------------------------------------------------------------

    def on_members(self, me: ProcessId, members: Iterable[ProcessId]) -> None:
        """Handle a change of the group or its ring. With no members, the replica waits."""
        self._me, self._members = me, frozenset(members)
        self._unresponsive &= self._members
        self.peers = {key: each for key, each in self.peers.items() if key in self._members}
        self.mismatches = {key: why for key, why in self.mismatches.items() if key in self._members}
        self._donations.on_members(self._members)
        if (fetch := self._catch_up.fetch) and fetch.donor not in self._members:
            self._catch_up.end_fetch()
        self._leave_view()
        self._retries = 0
        self.propose_view()

    def on_gap(self) -> None:
        """Handle the loss of the connection to the daemon, with any messages that it held."""
        view = self.view
        if view and view.uses_safe_delivery and not view.record.configuration.is_durable:
            # Those messages counted as acknowledged, so this is amnesia. As in Michael et al.,
            # "Recovering Shared Objects Without Stable Storage", the replica votes again only after
            # a majority has recorded its new incarnation.
            self.state.renew_identity()
        self.on_members(self._me, ())

    def _leave_view(self) -> None:
        self.view = self._view_change = self._start = self.blocked = None
        self._wants_to_join = False
        self._reset_timeouts()
        self.state.retained_bytes = max(self.state.retained_bytes, self._tuning.retained_bytes_max)
        if (fetch := self._catch_up.fetch) and fetch.until is not None:
            # Its uncommitted entries are valid only for the view that chose them.
            self._catch_up.end_fetch()
        if self.settings.is_mergeable and not self.state.is_damaged:
            self.state.advance_commit(self.state.log.head.index)
            self.state.execute_all()

    # -- messages ----------------------------------------------------------------------------------

    def receive(self, data: bytes | memoryview, sender: ProcessId, *, is_safe: bool) -> None:
        """Handle a message. `is_safe` is False if it was delivered while the ring was breaking up.

        Raises:
            StorageError: If this replica's data cannot be reconciled with the cluster's.
        """
        try:
            message = decode_message(data)
        except WireError:
            self.counters["malformed_messages"] += 1
            self._check_protocol(data, sender)
            return
        if type(message) is Request:
            self._on_request(message, sender, is_safe=is_safe)
        elif type(message) is StartViewChange and message.number == PROBE.number:
            self._on_probe(sender)
        elif sender in self._members:
            self._unresponsive.discard(sender)
            self._dispatch(message, sender)

    def _check_protocol(self, data: bytes | memoryview, sender: ProcessId) -> None:
        """Stop waiting for a process that speaks another version of the protocol."""
        if sender in self._members and (version := find_foreign_version(data)):
            peer = f"process {sender[1]} on node {sender[0]}"
            theirs, ours = Levels(version, version), Levels(PROTOCOL_VERSION, PROTOCOL_VERSION)
            reason = describe_mismatch("replication protocol", peer, theirs=theirs, ours=ours)
            self._report_mismatch(sender, reason)
            self._unresponsive.add(sender)
            self._try_to_start_view()

    def _report_mismatch(self, process: ProcessId, reason: str) -> None:
        if process not in self.mismatches:
            self.mismatches[process] = reason
            self.events.append(Mismatch(reason))

    def _dispatch(self, message: Message, sender: ProcessId) -> None:
        match message:
            case PrepareOk():
                self._on_prepare_ok(message, sender)
            case StartViewChange():
                self._on_start_view_change(message, sender)
            case DoViewChange() if self._view_change and message.view_id == self._view_change.id:
                self._view_change.reports[sender] = self.peers[sender] = message
                self._try_to_start_view()
            case StartView():
                self._on_start_view(message, sender)
            case GetState() if message.donor == self._me:
                self._donations.on_request(message, sender)
            case MoreState():
                self._donations.on_credit(message, sender)
            case NewState():
                self._on_new_state(message, sender)
            case _:
                pass

    @property
    def is_quiet(self) -> bool:
        """Whether it is certain that there is nothing to send or to execute."""
        view, state = self.view, self.state
        return (
            view is not None
            and not (self._outbox or self._catch_up.fetch or self._donations or state.can_execute)
            and not (self.client.has_unsent or self._view_change)
            and not view.owes_acknowledgement(state.log.head, state.stored_index)
        )

    def take_messages(self) -> list[bytes]:
        """Return the protocol messages to multicast next, with agreed delivery."""
        state, messages = self.state, self._outbox
        view_change = self._view_change
        if view_change and not view_change.has_reported and state.can_report:
            view_change.has_reported = True
            messages.append(self._report(view_change.id))
        if self.view and (
            ack := self.view.take_acknowledgement(state.log.head, state.stored_index)
        ):
            messages.append(ack)
        fetch = self._catch_up.fetch
        if fetch and not self._is_disk_behind and (credit := fetch.take_credit()):
            messages.append(credit)
        if self._donations:
            messages += self._donations.take(state)
        self._outbox = []
        return [*map(encode_message, messages)]

    def take_requests(self) -> tuple[list[bytes], bool]:
        """Return the requests to multicast next, and whether they need safe delivery."""
        view = self.view
        if view is None or not view.is_established:
            return [], False
        return [*map(encode_message, self.client.take_requests(view.id))], view.uses_safe_delivery

    # -- normal operation --------------------------------------------------------------------------

    def _on_request(self, request: Request, sender: ProcessId, *, is_safe: bool) -> None:
        view, state = self.view, self.state
        if self._catch_up.fetch is not None:
            self._catch_up.fetch.on_request()
        if view is None or request.view_id != view.id or sender not in view.participants:
            return
        client = view.participants[sender].client
        state.append(make_entry(state.log.head, client, request.number, sender, request.data))
        if is_safe:
            view.on_safe_delivery(state.log.head.index)
        # The sender has seen the view record commit, or it would not have sent a request.
        self._commit(max(view.commit_index, view.first_index))
        if state.writes.backlog_bytes > self._tuning.backlog_bytes_max:
            self.suspend()

    def _on_prepare_ok(self, message: PrepareOk, sender: ProcessId) -> None:
        view, log = self.view, self.state.log
        if view is None and self._start is not None and message.view_id == self._start.view_id:
            self._early_acks[sender] = message
        if view is None or message.view_id != view.id or sender not in view.participants:
            return
        if log.contains(message.received):
            view.on_received(sender, message.received.index)
            view.on_stored(sender, min(message.stored, message.received.index))
            self._commit(view.commit_index)
        elif message.received.index >= log.base.index:
            self.counters["log_mismatches"] += 1
            self.propose_view()

    def _commit(self, index: int) -> None:
        if index > self.state.commit:
            self._reset_timeouts()
            self.state.advance_commit(index)
            if not self.state.should_yield:
                self.execute()

    def execute(self) -> None:
        """Execute some committed entries. Call this again while `state.can_execute` is True."""
        state, view = self.state, self.view
        state.should_yield = False
        state.execute()
        if view is None or state.executor.position.index < view.first_index:
            return
        session = state.executor.sessions[self.client.id]
        if view.is_established:
            self.client.acknowledge(session)
        else:
            self._establish(view)
            self.client.start_view(session)

    def _establish(self, view: ActiveView) -> None:
        view.is_established = True
        self._retries = 0
        record = view.record
        if not record.lagging:
            present = {participant.member for participant in record.participants}
            is_complete = all(voter.id in present for voter in record.configuration.voters)
            tuning = self._tuning
            self.state.retained_bytes = (
                tuning.retained_bytes if is_complete else tuning.retained_bytes_max
            )
        self.events.append(Established(record, self._catch_up.received_bytes, view.warning))
        self._catch_up.reset()

    # -- view changes ------------------------------------------------------------------------------

    def propose_view(self) -> None:
        """Ask all replicas to start a view change. The current view continues until they do."""
        if self._me in self._members and not self.is_suspended:
            number = max(self.state.view, self._highest_view) + 1
            self._outbox = [each for each in self._outbox if type(each) is not StartViewChange]
            self._outbox.append(StartViewChange(self._random_bytes(ID_BYTES), number))
            self._stalled_ticks = 0

    def _on_start_view_change(self, message: StartViewChange, sender: ProcessId) -> None:
        self._highest_view = max(self._highest_view, message.number)
        if message.number <= self.state.view or self.is_suspended:
            return
        was_blocked = self.blocked is not None
        self._leave_view()
        self.counters["view_changes"] += 1
        self.state.promise(message.number)
        self._view_change = ViewChange(
            message.view_id, message.number, sender, self._members, was_blocked=was_blocked
        )

    def _report(self, view_id: bytes) -> DoViewChange:
        state, settings = self.state, self.settings
        return DoViewChange(
            view_id=view_id,
            client=self.client.id,
            member=state.member,
            copy_of=state.copy_of,
            name=settings.name,
            size=settings.size,
            is_durable=settings.is_durable,
            is_mergeable=settings.is_mergeable,
            has_safe_delivery=settings.has_safe_delivery,
            cluster=state.cluster,
            normal_view=state.normal_view,
            head=state.log.head,
            commit=state.commit,
            configurations=state.configurations,
            is_damaged=state.is_damaged,
            has_caught_up=self._catch_up.is_done,
            levels=settings.levels,
            release=settings.release,
            has_slow_disk=state.disk.is_slow,
        )

    def _try_to_start_view(self) -> None:
        """Decide once every responsive member has reported. Only the primary's decision counts."""
        view_change = self._view_change
        if view_change is None or view_change.has_decided or not view_change.reports:
            return
        if view_change.silent - self._unresponsive:
            return
        cluster = self._random_bytes(MEMBER_ID_BYTES)
        proposal = Proposal(cluster, self._wall_time_ns() // 1_000, self.reconfiguration)
        decision = view_change.decide(
            proposal, self._tuning.join_entries_max, is_mergeable=self.settings.is_mergeable
        )
        if isinstance(decision, Blocked):
            if decision != self.blocked and self._has_waited(view_change):
                self.blocked = decision
                self.events.append(decision)
            return
        self._refuse_incompatible(view_change, decision.record.configuration.level)
        view_change.has_decided, self.blocked, self._stalled_ticks = True, None, 0
        if view_change.primary == self._me:
            self._outbox.append(decision)

    def _has_waited(self, view_change: ViewChange) -> bool:
        """Return True if every compatible member has had time to report.

        Having missed an earlier view is enough to be left out, but not to cause an outage.
        """
        late = view_change.silent - self.mismatches.keys()
        return not late or view_change.was_blocked or self._peer_timer.has_expired

    def _refuse_incompatible(self, view_change: ViewChange, level: int) -> None:
        """Stop if this replica lacks `level`, since it could garble the view record as primary."""
        for process, reason in find_incompatible(view_change.reports, level).items():
            if process == self._me:
                raise StorageError(reason)
            self._report_mismatch(process, reason)

    def _on_start_view(self, start: StartView, sender: ProcessId) -> None:
        view_change = self._view_change
        if view_change is None or (start.view_id, sender) != (view_change.id, view_change.primary):
            return
        if start.record.number != view_change.number or not start.record.configuration.voters:
            self.counters["malformed_messages"] += 1
            return
        for process, reason in start.rejected:
            if process == self._me:
                raise StorageError(reason)
        self._unresponsive = {*self._members} - view_change.reports.keys()
        # In mergeable mode, joining would enlarge the quorum and make others wait for this disk.
        if self._me in self._unresponsive and not self.settings.is_mergeable:
            self.state.reserve_views()
        self._view_change, self._start, self.blocked = None, start, None
        self._early_acks = {}
        self._reset_timeouts()
        if (fetch := self._catch_up.fetch) and not fetch.has_started and self._takes_part(start):
            self._catch_up.end_fetch()  # its donor may await a commit, which now needs this replica
        self._synchronize()

    # -- state transfer ----------------------------------------------------------------------------

    def _synchronize(self) -> None:
        """Enter the latest view, or fetch what is needed to do so."""
        start, state = self._start, self.state
        if start is None or self._catch_up.fetch is not None:
            return
        is_participant = self._takes_part(start)
        if is_participant and not state.is_damaged and state.log.contains(start.position):
            state.start_view(start.position, start.record)
            state.advance_commit(min(start.commit, start.position.index))
            self.view = ActiveView(start, state.configurations)
            for sender, ack in self._early_acks.items():
                self._on_prepare_ok(ack, sender)
            return
        transfer = self._random_bytes(ID_BYTES)
        if self.settings.is_mergeable and not is_participant:
            self._finish_catching_up()  # states are merged only while all writers are paused
            return
        request = self._catch_up.begin_fetch(transfer, start, is_participant=is_participant)
        self._outbox.append(request)

    def _takes_part(self, start: StartView) -> bool:
        return any(each.client == self.client.id for each in start.record.participants)

    def _on_new_state(self, message: NewState, sender: ProcessId) -> None:
        if self.view is not None and not self.view.is_established:
            self._reset_timeouts()  # a participant is fetching the view's log
        fetch = self._catch_up.fetch
        if fetch is None or (message.transfer, sender) != (fetch.id, fetch.donor):
            return
        if message.part is Part.HEADER and fetch.until is None and self._catch_up.has_snapshot:
            # The writers outran the last snapshot and would outrun this one, so pause them.
            self._catch_up.end_fetch()
            self._finish_catching_up()
            return
        self._catch_up.received_bytes += len(message.data)
        self.counters["received_bytes"] += len(message.data)
        try:
            trailer = fetch.receive(message)
        except WireError:
            self.counters["failed_transfers"] += 1
            self._catch_up.end_fetch()
            return  # the retry timer starts over
        if trailer is not None:
            self.counters["received_snapshots"] += fetch.has_snapshot
            self._catch_up.has_snapshot |= fetch.has_snapshot
            self._catch_up.end_fetch()
            self._on_fetched(fetch, trailer)

    def _on_fetched(self, fetch: Fetch, trailer: Trailer) -> None:
        self._reset_timeouts()
        self.state.execute()
        start = self._start
        if fetch.has_merged:
            self._leave_view()
            self.propose_view()
        elif start is not None:
            if (
                self._takes_part(start)
                or fetch.has_snapshot
                or self._catch_up.should_continue(trailer)
            ):
                self._synchronize()
            else:
                self._finish_catching_up()

    def _finish_catching_up(self) -> None:
        self._catch_up.finish()
        if not self._catch_up.wait_ticks:
            self._ask_to_join()

    def _ask_to_join(self) -> None:
        if self.state.has_reservation:
            self.state.check_disk()  # the reservation is usable only shortly after a write
        self._wants_to_join = True
        self._join_if_ready()

    def _join_if_ready(self) -> None:
        if self._wants_to_join and self.state.is_disk_ready:
            self._wants_to_join = False
            self.propose_view()

    def discard_state(self) -> None:
        """Replace the state machine's contents, which are known to be wrong, with a peer's."""
        self.state.is_damaged = True
        self._catch_up.reset()
        self._catch_up.end_fetch()
        self.propose_view()

    # -- the store ---------------------------------------------------------------------------------

    @property
    def _is_disk_behind(self) -> bool:
        return self.state.writes.backlog_bytes > self._tuning.backlog_bytes_max // 4

    def take_transaction(self) -> Transaction | None:
        """Return the next transaction to write, if any. Call `on_stored` once it is durable."""
        return self.state.take_transaction()

    def on_stored(self) -> None:
        """Handle the completion of a transaction."""
        self.state.on_stored()
        if self.view is not None:
            self.view.on_stored(self._me, self.state.stored_index)
            self._commit(self.view.commit_index)
        elif self.is_suspended and not self._is_disk_behind:
            self.is_suspended = False
            self.propose_view()
        else:
            self._join_if_ready()

    def suspend(self) -> None:
        """Withdraw from the cluster until the disk has caught up, or accepts writes again."""
        self.is_suspended = True
        self._catch_up.end_fetch()
        self._leave_view()

    # -- timeouts ----------------------------------------------------------------------------------

    @property
    def needs_tick(self) -> bool:
        """Whether any timeout is running. An idle replica needs no timer."""
        state = self.state
        if self._donations or state.needs_tick:
            return True
        if not self.is_synced:
            return bool(self._members) and not self.is_suspended
        return (
            bool(self.client.pending or self._catch_up.join_delay)
            or state.commit < state.log.head.index
        )

    def tick(self) -> None:
        """Advance all timeouts by `TICK_SECONDS`."""
        self.state.tick()
        self._donations.tick()
        self._stalled_ticks += 1
        if self._catch_up.fetch is not None:
            self._tick_fetch(self._catch_up.fetch)
        if self.view is not None:
            self._tick_view(self.view)
        elif self._view_change is not None:
            self._tick_view_change(self._view_change)
        elif not self.state.is_disk_ready:
            pass  # a view change would pause the others to wait for this disk again
        elif self._catch_up.wait_ticks:
            self._catch_up.wait_ticks -= 1
            if not self._catch_up.wait_ticks:
                self._ask_to_join()
        elif self._catch_up.fetch is None:
            self._retry_if_stalled()

    def _tick_fetch(self, fetch: Fetch) -> None:
        fetch.tick()
        fetch.idle_ticks += not self._is_disk_behind
        if fetch.idle_ticks > self._retry_ticks:
            self._catch_up.end_fetch()

    def _tick_view(self, view: ActiveView) -> None:
        state = self.state
        if view.is_established:
            self._catch_up.join_delay = max(self._catch_up.join_delay - 1, 0)
        if not (self.client.pending or state.commit < state.log.head.index or state.is_damaged):
            self._reset_timeouts()
            return
        needs_quorum = not self.settings.is_mergeable
        late = view.find_evictable(state.log.head.index, needs_quorum=needs_quorum)
        if late and self._me not in late:
            self._tick_peer_timer()
            if self._peer_timer.has_expired:
                self._unresponsive |= late
                self._peer_timer.reset()
                self.propose_view()
        self._retry_if_stalled()

    def _tick_view_change(self, view_change: ViewChange) -> None:
        if view_change.silent and not view_change.has_decided:
            self._tick_peer_timer()
            if self._peer_timer.has_expired and view_change.reports:
                self._unresponsive |= view_change.silent
                self._try_to_start_view()
        # With every report in and no quorum, only a change of membership can help.
        if view_change.silent or self.blocked is None:
            self._retry_if_stalled()

    def _tick_peer_timer(self) -> None:
        if self._peer_timer.tick():
            self._outbox.append(PROBE)

    def _on_probe(self, sender: ProcessId) -> None:
        if sender == self._me:
            self._peer_timer.on_probe()
            self._stalled_ticks = 0  # on a slow ring, retries must not keep restarting the wait

    def _reset_timeouts(self) -> None:
        self._stalled_ticks = 0
        self._peer_timer.reset()

    @property
    def _retry_ticks(self) -> int:
        return min(self._tuning.retry_ticks << self._retries, self._tuning.backoff_ticks_max)

    def _retry_if_stalled(self) -> None:
        if self._stalled_ticks >= self._retry_ticks:
            self._retries += self._retry_ticks < self._tuning.backoff_ticks_max
            self.propose_view()

    # -- shutdown ----------------------------------------------------------------------------------

    def close(self, checkpoint_bytes_max: int) -> Iterator[Transaction]:
        """Leave the cluster and yield the last transactions. Each must be written before the next.

        A small state is checkpointed, so that the next release of the application need not replay
        operations that it may no longer understand.
        """
        self.on_members(self._me, ())
        state = self.state
        state.execute_all()
        state.writes.is_dirty |= not state.is_commit_stored
        if state.writes.log_bytes and state.writes.snapshot_bytes <= checkpoint_bytes_max:
            state.begin_checkpoint()
        while transaction := state.take_transaction():
            yield transaction
            state.on_stored()
