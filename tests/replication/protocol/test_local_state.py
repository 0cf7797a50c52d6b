"""Tests of the log, the client table, recovery from a store, and state transfer."""

import gc
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack
from msgspec.structs import replace

from tests.replication.protocol.builders import (
    Operations,
    client,
    local_state,
    process,
    record,
    report,
    settings,
    voters,
)
from tests.support.cases import in_one_test
from unisono._base.errors import ClusterError, CommitUnknown, CsError, StorageError, WireError
from unisono.replication.limits import SESSIONS_MAX
from unisono.replication.protocol import executor
from unisono.replication.protocol.client import Client
from unisono.replication.protocol.executor import Executor
from unisono.replication.protocol.local_state import COMMIT_DELAY_TICKS, RESERVED_VIEWS, LocalState
from unisono.replication.protocol.log import (
    ENTRY_OVERHEAD_BYTES,
    ORIGIN,
    TRIM_ENTRIES_MAX,
    Position,
    make_entry,
)
from unisono.replication.protocol.messages import GetState, NewState, Part, Request, StartView
from unisono.replication.protocol.settings import ReplicaSettings, Space, Tuning
from unisono.replication.protocol.storage import (
    RECORD_BYTES_MAX,
    AppendEntries,
    ClientRow,
    Contents,
    InstallSnapshot,
    RecordAssembler,
    SnapshotHeader,
    StageChunk,
    cut_into_chunks,
)
from unisono.replication.protocol.transfer import (
    CatchUp,
    Donation,
    Donations,
    Fetch,
    InvalidTransfer,
    is_busy,
)
from unisono.testing.simulated_host import VirtualLog


def executed(state: LocalState) -> list[bytes]:
    state.execute_all()
    return list(state.executor.machine.snapshot())


def reopen(state: LocalState, *, defers_replay: bool = False, **findings: Any) -> LocalState:
    transaction = state.take_transaction()
    assert transaction is not None
    entries = state.log.between(0, state.log.head.index)
    contents = Contents(transaction.metadata, entries=entries)._replace(**findings)
    reopened = LocalState(settings(), Operations(), Random(2).randbytes)
    for _ in reopened.load(contents, defers_replay=defers_replay):
        pass
    return reopened


def request_state(state: LocalState, until: Position | None = None, view: int = 1) -> GetState:
    known = () if state.is_damaged else (state.log.head, state.log.position(state.commit))
    return GetState(b"transfer", process("a"), known, until, view)


def respond(donor: LocalState, request: GetState, **tuning: int) -> list[NewState]:
    return list(Donation(request, Tuning(transfer_window=1_000, **tuning)).take(donor))


def transfer(donor: LocalState, recipient: LocalState, **tuning: int) -> set[Part]:
    request = request_state(recipient)
    fetch, messages = Fetch(request, recipient, settings()), respond(donor, request, **tuning)
    for message in messages:
        fetch.receive(message)
    return {message.part for message in messages}


def test_only_committed_entries_are_executed() -> None:
    assert executed(local_state(b"1", b"2", commit=2)) == [b"1"]


def test_committed_entry_is_never_replaced() -> None:
    state = local_state(b"1", b"2", commit=2)
    state.start_view(state.log.position(2), record(2, voters("abc"), "ab"))
    with pytest.raises(StorageError, match="committed entries"):
        state.start_view(state.log.position(1), record(3, voters("abc"), "ab"))


def test_retried_and_out_of_order_requests_are_skipped() -> None:
    state = local_state(b"1")
    for number in (1, 3, 2):
        state.append(make_entry(state.log.head, client("a"), number, process("a"), b"%d" % number))
    state.advance_commit(state.log.head.index)
    assert executed(state) == [b"1", b"2"]


def test_configuration_stays_in_force_until_its_successor_commits() -> None:
    state, old, new = local_state(commit=1), voters("abc"), voters("cde")
    state.start_view(state.log.head, record(2, new, "abcde"))
    assert state.configurations == (old, new)
    state.advance_commit(2)
    assert len(state.configurations) == 1


def test_stored_reservation_covers_only_the_reserved_views() -> None:
    state = local_state()
    state.reserve_views()
    state.take_transaction()
    state.promise(state.view + RESERVED_VIEWS)
    is_stored = [state.is_promise_stored]
    state.on_stored()
    is_stored.append(state.is_promise_stored)
    state.promise(state.view + 1)
    assert [*is_stored, state.is_promise_stored] == [False, True, False]


def test_promise_and_entries_count_only_once_stored() -> None:
    state = local_state(b"1")
    state.take_transaction()
    state.promise(2)
    state.on_stored()
    assert (state.is_promise_stored, state.stored_index) == (False, 2)
    state.start_view(state.log.position(1), record(2, voters("abc"), "ab"))
    state.take_transaction()
    assert (state.is_promise_stored, state.stored_index) == (False, 0)
    state.on_stored()
    assert (state.is_promise_stored, state.stored_index) == (True, 2)


@pytest.mark.parametrize(("commit", "ticks"), [(0, 1), (1, COMMIT_DELAY_TICKS)])
def test_commit_index_waits_for_the_next_entry_unless_a_view_has_committed(
    commit: int, ticks: int
) -> None:
    state = local_state(b"1", commit=commit)
    state.take_transaction()
    state.on_stored()
    state.advance_commit(2)
    for _ in range(ticks):
        assert (state.take_transaction(), state.needs_tick) == (None, True)
        state.tick()
    assert state.take_transaction() is not None


@pytest.mark.parametrize(
    ("backup", "changes", "donor"),
    [("b", {}, "b"), ("b", {"is_busy": True}, "a"), ("b", {"view": 1}, "a"), ("d", {}, "a")],
)
def test_lagging_replica_prefers_an_idle_voting_backup(
    backup: str, changes: dict[str, Any], donor: str
) -> None:
    three, primary = voters("abc"), process("a")
    start = StartView(b"view", record(3, three, "a" + backup), ORIGIN, primary, primary, (), "")
    reports = {
        primary: report("a", three, view=2, was_participant=True),
        process(backup): report(backup, three, was_participant=True, **{"view": 2, **changes}),
    }
    begin = CatchUp(settings(), local_state()).begin_fetch
    assert begin(b"id", start, reports, is_participant=False).donor == process(donor)
    assert begin(b"id", start, reports, is_participant=True).donor == primary


def test_only_the_source_of_most_recent_entries_is_busy() -> None:
    state = local_state(*[b"1"] * 100)
    assert [is_busy(state, client(name)) for name in "ab"] == [True, False]


def test_restart_keeps_identity_promise_and_uncommitted_entries() -> None:
    state = local_state(b"1", b"2", commit=2)
    state.promise(7)
    reopened = reopen(state)
    assert (reopened.member, reopened.view, reopened.normal_view) == (state.member, 7, 1)
    assert (reopened.log.head, executed(reopened)) == (state.log.head, [b"1"])


def test_replay_can_be_left_until_after_the_restart() -> None:
    reopened = reopen(local_state(b"1", b"2", commit=2), defers_replay=True)
    assert (reopened.executor.position, reopened.commit) == (ORIGIN, 2)
    assert executed(reopened) == [b"1"]


@pytest.mark.parametrize("finding", ["is_copy", "is_rolled_back"])
def test_store_that_may_be_stale_takes_a_new_identity(finding: str) -> None:
    state = local_state(b"1")
    reopened = reopen(state, **{finding: True})
    assert reopened.member != state.member
    assert reopened.copy_of == (state.member if finding == "is_copy" else b"")


def test_damaged_store_remembers_what_it_had_and_donates_nothing() -> None:
    state = local_state(b"1", commit=2)
    reopened = reopen(state, damage="bad checksum", entries=())
    assert (reopened.is_damaged, reopened.log.head) == (True, state.log.head)
    assert respond(reopened, request_state(local_state(), view=0)) == []
    assert Part.SNAPSHOT in transfer(state, reopened)
    assert (reopened.is_damaged, executed(reopened)) == (False, [b"1"])


def test_damaged_state_is_never_checkpointed() -> None:
    """The store would pass its next verification with the wrong contents."""
    state = local_state(b"1", commit=2, checkpoint_bytes=1)
    state.is_damaged = True
    transaction = state.take_transaction()
    assert transaction is not None
    assert [*map(type, transaction.changes)] == [AppendEntries]


def test_damaged_replica_accepts_the_snapshot_of_an_empty_donor() -> None:
    """Such a snapshot has no configuration."""
    donor, recipient = (
        LocalState(settings(), Operations(), Random(2).randbytes),
        local_state(b"1", commit=2),
    )
    recipient.is_damaged = True
    request = request_state(recipient, view=0)
    list(map(Fetch(request, recipient, settings()).receive, respond(donor, request)))
    assert (recipient.is_damaged, recipient.cluster, executed(recipient)) == (False, b"", [])


def test_merge_in_memory_encodes_no_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    state = LocalState(
        ReplicaSettings("a", 3), machine := Operations([b"own"]), Random(1).randbytes
    )
    header, records = local_state(b"other", commit=2).executor.snapshot()
    monkeypatch.delattr(Operations, "snapshot")
    state.merge(header, records)
    assert (machine, state.commit) == ([b"own", b"other"], 4)


def test_checkpoint_keeps_the_later_entries() -> None:
    state = local_state(b"1", b"2", commit=2, checkpoint_bytes=1)
    transaction = state.take_transaction()
    assert transaction is not None
    install = transaction.changes[-1]
    assert isinstance(install, InstallSnapshot)
    assert (install.header.position.index, install.discards_log) == (2, False)


def write_all(state: LocalState, disk: VirtualLog) -> None:
    for _ in range(10):
        if (transaction := state.take_transaction()) is None:
            return
        disk.write(transaction)
        state.on_stored()
    pytest.fail("the replica keeps writing")


def test_entries_that_a_checkpoint_keeps_still_take_room() -> None:
    state, disk = local_state(b"1", bytes(5_000), commit=2, checkpoint_bytes=1), VirtualLog()
    write_all(state, disk)
    assert [len(entry.data) for entry in disk.read().entries] == [5_000]
    assert state.writes.log_bytes == 5_000 + ENTRY_OVERHEAD_BYTES


def test_kept_entries_are_checkpointed_once_they_are_executed() -> None:
    state, disk = local_state(b"1", bytes(5_000), commit=2, checkpoint_bytes=1), VirtualLog()
    write_all(state, disk)
    state.advance_commit(3)
    state.execute_all()
    write_all(state, disk)
    assert disk.read().entries == []


def test_entries_are_not_obsolete_until_they_are_executed() -> None:
    """Otherwise, a replica would take one checkpoint after another while it replays its log."""
    state = local_state(*[bytes(1_000)] * 10, commit=2, checkpoint_bytes=5_000)
    assert not state.writes.needs_checkpoint
    state.advance_commit(11)
    state.execute_all()
    assert state.writes.needs_checkpoint


def test_abandoned_checkpoint_is_due_again() -> None:
    state = local_state(b"1", commit=2, checkpoint_bytes=1)
    state.begin_checkpoint()
    state.writes.begin_receiving()
    state.writes.is_receiving = False
    assert state.writes.needs_checkpoint


def test_caller_can_decline_to_encode_a_checkpoint() -> None:
    assert local_state(b"1", commit=1).take_transaction(may_checkpoint=False)
    state = local_state(b"1", b"2", commit=2, checkpoint_bytes=1)
    assert state.take_transaction(may_checkpoint=False) is None
    assert state.take_transaction()


def test_prepared_checkpoint_is_encoded_in_steps_and_is_the_same() -> None:
    prepared, unprepared = (
        local_state(*[bytes(1_000)] * 3, commit=4, checkpoint_bytes=1, chunk_bytes=1_000)
        for _ in range(2)
    )
    steps = len([*prepared.prepare_transaction()])
    transaction = prepared.take_transaction()
    assert transaction is not None and transaction == unprepared.take_transaction()
    assert steps == len(transaction.changes) - 1 > 1


def test_checkpoint_adds_only_one_chunk_to_a_full_transaction() -> None:
    state = local_state(*[bytes(1_000)] * 3, commit=4, checkpoint_bytes=1, chunk_bytes=1_000)
    state.writes.space = Space(10**9, transaction_bytes=2_000)
    transaction = state.take_transaction()
    assert transaction is not None
    assert [*map(type, transaction.changes)] == [AppendEntries, StageChunk]


@in_one_test("state_bytes", [0, 10**6, 10**9, 10**11])
def test_needed_room_is_divided_as_it_was_estimated(state_bytes: int) -> None:
    needed = Space.needed_for(state_bytes, state_bytes, Tuning())
    space = Space.within(needed.data_bytes + 2 * needed.transaction_bytes, Tuning())
    assert space == pytest.approx(needed, abs=2)


def test_backlog_counts_changes_until_they_are_stored() -> None:
    state = local_state(b"1", commit=1)
    written = state.writes.backlog_bytes
    state.take_transaction()
    state.writes.stage(StageChunk(0, bytes(100)))
    assert state.writes.backlog_bytes == written + 100 > 100
    state.on_stored()
    assert state.writes.backlog_bytes == 100


def test_entries_wait_for_a_checkpoint_whose_room_they_would_take() -> None:
    state = local_state(*[bytes(1_000)] * 10, commit=11, chunk_bytes=1_000, window_bytes=100)
    state.writes.measure_state, disk = lambda: 11_000, VirtualLog()

    def write() -> set[type]:
        transaction = state.take_transaction()
        assert transaction is not None
        disk.write(transaction)
        state.on_stored()
        return {*map(type, transaction.changes)}

    write()
    state.writes.space = Space(23_000, 2_000)
    state.append(entry := make_entry(state.log.head, client("a"), 11, process("a"), b"held"))
    while InstallSnapshot not in (changes := write()):
        assert AppendEntries not in changes
        assert state.stored_index == disk.read().metadata.head.index == 11
    assert (state.stored_index, disk.read().entries) == (12, [entry])


def test_lagging_replica_receives_only_the_committed_entries_that_it_lacks() -> None:
    donor, recipient = local_state(b"1", b"2", b"3", commit=3), local_state(b"1")
    assert transfer(donor, recipient) == {Part.ENTRIES, Part.END}
    assert (executed(recipient), recipient.log.head.index) == ([b"1", b"2"], 3)


def test_partial_transfer_does_not_truncate_acknowledged_entries() -> None:
    donor, recipient = local_state(b"1", b"2", commit=3), local_state(b"1", b"2", b"3", b"4")
    transfer(donor, recipient, round_bytes=1)
    assert recipient.log.head.index == 5


def test_snapshot_does_not_truncate_a_log_that_continues_it() -> None:
    donor = local_state(b"1", b"2", commit=3)
    donor.log.trim(0, 3)
    recipient = local_state(b"1", b"2", b"3")
    assert Part.HEADER in transfer(donor, recipient)
    assert recipient.log.head.index == 4


def test_conflicting_uncommitted_entries_are_replaced() -> None:
    donor, recipient = local_state(b"1", b"2", commit=3), local_state(b"1", b"x", b"y", commit=2)
    transfer(donor, recipient)
    assert (executed(recipient), recipient.log.head) == ([b"1", b"2"], donor.log.head)


def test_snapshot_that_lacks_committed_operations_is_refused() -> None:
    donor, recipient = local_state(b"1", commit=2), local_state(b"x", b"y", commit=3)
    with pytest.raises(StorageError, match="committed entries"):
        transfer(donor, recipient)
    assert executed(recipient) == [b"x", b"y"]


def test_replica_that_has_caught_up_ranks_with_the_view_that_it_has_reached() -> None:
    donor, recipient = local_state(), local_state()
    donor.start_view(donor.log.head, record(5, voters("abc"), "ab"))
    donor.advance_commit(2)
    donor.execute_all()
    transfer(donor, recipient)
    assert recipient.normal_view == 5


def test_donor_waits_until_it_has_executed_the_requested_view() -> None:
    assert respond(local_state(b"1", commit=2), request_state(local_state(), view=2)) == []


def test_transfer_with_a_missing_or_altered_chunk_changes_nothing() -> None:
    donor = local_state(b"first", b"second", commit=3)
    for alter in (
        lambda each: replace(each, data=each.data.replace(b"second", b"forged")),
        lambda each: replace(each, sequence=each.sequence + 1),
    ):
        recipient = local_state()
        request = request_state(recipient)
        fetch = Fetch(request, recipient, settings())
        with pytest.raises(WireError):
            list(map(fetch.receive, map(alter, respond(donor, request))))
        assert recipient.log.head.index == 1


HEADER = msgpack.encode(SnapshotHeader(ORIGIN, 1, voters("abc", removed=("name",)), {}))


@in_one_test(
    "part, data",
    [
        (Part.HEADER, b"\xc1"),
        (Part.HEADER, HEADER.replace(b"name", b"\xff" * 4)),
        (Part.HEADER, b"\x95" + HEADER[1:] + b"\x91" * 200_000),  # an unknown, deeply nested field
        (Part.SNAPSHOT, (RECORD_BYTES_MAX + 1).to_bytes(4, "little")),
        (Part.ENTRIES, *cut_into_chunks([b"\x90"], 100)),
        (Part.END, b""),
    ],
)
def test_undecodable_chunk_only_fails_the_transfer(part: Part, data: bytes) -> None:
    """Any other exception would stop the replica."""
    recipient = local_state(b"1", commit=2)
    fetch = Fetch(request_state(recipient), recipient, settings())
    with pytest.raises(InvalidTransfer):
        fetch.receive(NewState(fetch.id, 0, part, data))
    assert (recipient.log.head.index, executed(recipient)) == (2, [b"1"])


def test_transfer_with_a_malformed_view_record_changes_nothing() -> None:
    donor, recipient = local_state(b"1", commit=2), local_state()
    donor.log.append(make_entry(donor.log.head, b"", 2, (0, 0), b"\xc1"))
    donor.advance_commit(3)
    with pytest.raises(InvalidTransfer):
        transfer(donor, recipient)
    assert recipient.log.head.index == 1


def test_donor_abandons_a_transfer_whose_recipient_stays_silent() -> None:
    donations = Donations(Tuning(backoff_ticks_max=3))
    donations.on_request(request_state(local_state()), process("b"))
    for _ in range(4):
        assert process("b") in donations.active
        donations.tick()
    assert not donations.active


@given(st.lists(st.binary(max_size=40)), st.integers(1, 50))
def test_records_survive_any_chunk_size(records: list[bytes], size: int) -> None:
    assembler, chunks = RecordAssembler(), list(cut_into_chunks(records, size))
    assert [each for chunk in chunks for each in assembler.feed(chunk)] == records
    assert assembler.is_complete
    assert all(0 < len(chunk) <= size for chunk in chunks)


def test_client_resends_only_what_was_not_executed() -> None:
    sender, outcomes = Client(client("a"), 8_000), list[CommitUnknown | None]()
    sender.start_view(ClientRow(0, 1))
    for operation in (b"1", b"2"):
        sender.submit((operation,), outcomes.append)
    sender.take_request(b"old")
    sender.start_view(ClientRow(1, 1))
    assert outcomes == [None]
    assert sender.take_request(b"new") == Request(b"new", 2, [b"2"])


def test_oversized_operation_is_refused_with_those_submitted_beside_it() -> None:
    sender = Client(client("a"), 8_000, operation_bytes_max=10)
    with pytest.raises(ClusterError, match=r"11 bytes \(maximum 10\)") as raised:
        sender.submit((b"small", bytes(11)), lambda _: None)
    assert raised.value.code is CsError.TOO_BIG
    sender.submit((bytes(10),), lambda _: None)
    assert sender.take_request(b"view") == Request(b"view", 1, [bytes(10)])


def test_urgent_operation_overtakes_only_what_has_never_been_sent() -> None:
    sender, done, bulk = Client(client("a"), 8_000), list[str](), bytes(1_000)
    sender.start_view(ClientRow(0, 1))
    sender.submit((bulk, b"unsent"), lambda _: done.append("bulk"))
    sender.after_pending(lambda _: done.append("barrier"))
    assert sender.take_request(b"old") == Request(b"old", 1, [bulk])
    sender.start_view(ClientRow(0, 1))
    sender.submit_urgent(b"urgent", lambda _: done.append("urgent"))
    assert sender.take_request(b"new") == Request(b"new", 1, [bulk, b"urgent"])
    sender.acknowledge(ClientRow(2, 1))
    assert sender.take_request(b"new") == Request(b"new", 3, [b"unsent"])
    sender.acknowledge(ClientRow(3, 1))
    assert done == ["urgent", "bulk", "barrier"]


def test_forgotten_client_does_not_retry_what_it_has_sent() -> None:
    sender, outcomes = Client(client("a"), 8_000), list[CommitUnknown | None]()
    sender.start_view(ClientRow(0, 1))
    sender.submit((b"sent",), outcomes.append)
    sender.take_request(b"old")
    sender.submit((b"unsent",), outcomes.append)
    sender.start_view(ClientRow(0, 900))
    assert [type(each) for each in outcomes] == [CommitUnknown]
    assert sender.take_request(b"new") == Request(b"new", 1, [b"unsent"])


def test_full_client_table_evicts_the_client_that_has_been_absent_longest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(executor, "SESSIONS_MAX", 3)
    state = local_state(b"1", commit=2)
    for view, names in enumerate(["bc", "bd"], 2):
        state.check_invariants()
        state.start_view(state.log.head, record(view, voters("abc"), names))
        state.advance_commit(state.log.head.index)
        state.execute_all()
    assert [*state.executor.sessions] == [*map(client, "cbd")]
    state.check_invariants()


def test_invariant_notices_a_client_that_a_table_with_room_has_lost() -> None:
    state = local_state(b"1", b"2", commit=2)
    state.check_invariants()
    del state.executor.sessions[client("a")]
    state.advance_commit(3)
    with pytest.raises(AssertionError, match="operations were lost"):
        state.check_invariants()


def test_client_that_was_evicted_and_has_returned_is_not_a_conflict() -> None:
    stale, current = Executor(Operations()), Executor(Operations())
    stale.sessions = {b"returned": ClientRow(50, 1)}
    current.sessions = {b"%d" % number: ClientRow(1, 2) for number in range(SESSIONS_MAX)}
    current.sessions[b"returned"] = ClientRow(3, 9_000)
    assert stale.is_covered_by(current.snapshot()[0])
    assert not stale.is_covered_by(current.snapshot()[0], needs_proof=True)
    current.sessions[b"returned"] = ClientRow(3, 1)
    assert not stale.is_covered_by(current.snapshot()[0])


def test_garbage_collector_does_not_track_log_entries() -> None:
    entry = make_entry(ORIGIN, client("a"), 1, process("a"), b"data")
    assert not gc.is_tracked(entry)


def test_log_that_was_retained_for_an_absent_replica_is_freed_in_steps() -> None:
    state = local_state()
    for number in range(2 * TRIM_ENTRIES_MAX):
        state.append(make_entry(state.log.head, client("a"), number, process("a"), b""))
    state.advance_commit(state.log.head.index)
    state.execute_all()
    state.retained_bytes = 0
    state.execute()
    assert state.log.base.index == TRIM_ENTRIES_MAX
    state.execute()
    assert state.log.base.index == 2 * TRIM_ENTRIES_MAX
    assert Tuning().execute_bytes // ENTRY_OVERHEAD_BYTES < TRIM_ENTRIES_MAX
