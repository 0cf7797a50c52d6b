"""Tests of a primary and of a backup in an established view."""

import pytest
from msgspec.structs import replace

from tests.replication.protocol.builders import Operations, client, process, voters
from tests.replication.protocol.test_replica import VIEW, Harness, await_primary
from unisono.replication.protocol.client import OPERATION_BYTES_MAX
from unisono.replication.protocol.log import ENTRY_OVERHEAD_BYTES, Position, make_entry
from unisono.replication.protocol.messages import (
    CheckView,
    Prepare,
    PrepareOk,
    Request,
    StartViewChange,
    ViewOk,
    ViewStarted,
    decode_message,
)
from unisono.replication.protocol.settings import Tuning

KILOBYTE = bytes(1_000 - ENTRY_OVERHEAD_BYTES)
"""An operation that takes up 1,000 bytes of a window."""


def prepared(replica: Harness) -> list[tuple[str, int, int, int]]:
    """Return the recipients, number of entries, stored index and commit index of each Prepare."""
    return [
        (to, len(each.entries), each.stored, each.commit) for to, each in replica.direct(Prepare)
    ]


def test_primary_sends_entries_before_it_has_stored_them() -> None:
    primary = Harness(primary="a").establish()
    primary.deliver(Request(VIEW, 1, [b"x", b"y"]), "b")
    primary.deliver(Request(VIEW, 1, [b"z"]), "c")
    assert prepared(primary) == [("bc", 3, 1, 1)]
    primary.store()
    assert (prepared(primary), primary.executed) == ([("bc", 0, 4, 1)], [])
    for name in "bc":
        primary.deliver(PrepareOk(VIEW, 4, 0, 4), name)
    assert (prepared(primary), primary.executed) == ([], [b"x", b"y", b"z"])


def test_backups_commit_without_the_disk_of_the_primary() -> None:
    primary = Harness(primary="a").establish()
    primary.deliver(Request(VIEW, 1, [b"x"]))
    prepared(primary)
    for name in "bc":
        assert not primary.executed
        primary.deliver(PrepareOk(VIEW, 2, 0, 2), name)
    assert (prepared(primary), primary.executed) == ([("bc", 0, 1, 2)], [b"x"])


@pytest.mark.parametrize(("writer", "ticks"), [("c", 0), ("b", 1)])
def test_backup_with_a_slow_disk_is_told_of_the_commit(writer: str, ticks: int) -> None:
    primary = Harness(primary="a").establish()
    primary.deliver(Request(VIEW, 1, [b"x"]), writer)
    prepared(primary)
    primary.store()
    prepared(primary)
    primary.deliver(PrepareOk(VIEW, 2, 0, 2), "b")
    primary.wait(ticks)
    assert prepared(primary) == [("c", 0, 2, 2)]


def test_backup_commits_what_it_and_the_primary_have_stored() -> None:
    backup = Harness().establish()
    backup.prepare(b"x", stored=2)
    backup.prepare(b"y", stored=2)
    assert not backup.executed
    backup.store()
    backup.deliver(ViewOk(VIEW, 0, 0, 3), "c")
    assert backup.executed == [b"x"]


def test_primary_counts_only_what_was_stored_in_this_view() -> None:
    primary = Harness(primary="a").establish()
    primary.deliver(Request(VIEW, 1, [b"x"]))
    prepared(primary)
    primary.store()
    primary.deliver(PrepareOk(VIEW, 2, 0, 1))
    primary.deliver(PrepareOk(b"view 4", 2, 0, 2))
    assert not primary.executed


def test_write_does_not_count_for_entries_that_arrive_during_it() -> None:
    backup = Harness().establish()
    backup.prepare(b"x")
    assert backup.core.take_transaction()
    backup.prepare(b"y", stored=3)
    backup.core.on_stored()
    assert backup.executed == [b"x"]


def test_requests_and_reads_wait_until_the_view_record_has_committed() -> None:
    backup = Harness()
    backup.core.client.submit((b"x",), lambda _: None)
    backup.core.reads.submit(lambda _: None)
    backup.deliver(StartViewChange(VIEW, 5))
    backup.deliver(backup.start_message())
    assert backup.sent(ViewStarted) == [ViewStarted(VIEW, is_stored=False)]
    backup.store()
    backup.acknowledge("ab")
    backup.deliver(ViewStarted(b"view 4", is_stored=True), "c")
    assert not backup.core.take_direct()
    backup.acknowledge("c")
    assert len(backup.core.take_direct()) == 2


def test_backup_commits_nothing_that_it_lacks() -> None:
    backup = Harness().establish()
    backup.prepare(b"x", stored=9, commit=9)
    assert backup.core.state.commit == 2


@pytest.mark.parametrize(
    ("previous", "number"), [(Position(1, b"other"), 1), (Position(2, b"gap"), -1)]
)
def test_entry_that_does_not_continue_the_log_starts_a_view_change(
    previous: Position, number: int
) -> None:
    backup = Harness().establish()
    entry = replace(make_entry(previous, client("b"), 1, process("b"), b"x"), number=number)
    backup.deliver(Prepare(VIEW, [entry], 3, 3))
    assert backup.core.state.log.head.index == 1
    assert backup.sent(StartViewChange)


def test_only_the_primary_prepares() -> None:
    backup = Harness(primary="c").establish()
    backup.prepare(b"x")
    assert (backup.core.state.log.head.index, backup.core.counters["malformed_messages"]) == (1, 1)


def test_backup_ignores_what_is_meant_for_the_primary() -> None:
    backup = Harness().establish()
    backup.prepare(b"x", stored=2)
    backup.deliver(Request(VIEW, 1, [b"y"]), "c")
    backup.deliver(PrepareOk(VIEW, 2, 0, 2), "c")
    backup.core.end_batch()
    assert not backup.core.take_direct()
    assert (backup.core.state.log.head.index, backup.core.state.commit) == (2, 1)
    assert backup.core.counters["malformed_messages"] == 1


def test_acknowledgement_in_the_name_of_the_primary_does_not_stand_in_for_its_disk() -> None:
    primary = Harness(primary="a").establish()
    primary.deliver(Request(VIEW, 1, [b"x"]))
    prepared(primary)
    primary.core.on_transfer(process("a"))
    for name in "ab":
        primary.deliver(PrepareOk(VIEW, 2, 0, 2), name)
    assert primary.core.state.commit == 1


def test_primary_drops_requests_beyond_the_windows_of_all_participants() -> None:
    primary = Harness(primary="a", window_bytes=4_000).establish()
    for number in range(1, 9):
        assert not primary.core.counters["malformed_messages"]
        primary.deliver(Request(VIEW, number, [bytes(OPERATION_BYTES_MAX)]))
    assert primary.core.counters["malformed_messages"] == 1


def test_primary_stays_within_a_window_of_the_fastest_majority() -> None:
    primary = Harness(primary="a", is_durable=False, window_bytes=4_000).establish()
    primary.deliver(Request(VIEW, 1, [KILOBYTE] * 9))
    assert prepared(primary) == [("bc", 4, 5, 1)]
    primary.deliver(PrepareOk(VIEW, 5, 4_000, 5), "b")
    assert prepared(primary) == [("b", 4, 9, 5)]
    primary.deliver(PrepareOk(VIEW, 5, 4_000, 5), "c")
    assert prepared(primary) == [("c", 4, 9, 5)]


@pytest.mark.parametrize(("count", "is_kept"), [(15, True), (40, False)])
def test_log_is_kept_for_a_slow_backup_up_to_a_limit(count: int, is_kept: bool) -> None:
    sizes = {"window_bytes": 4_000, "retained_bytes": 1_000, "retained_bytes_max": 20_000}
    primary = Harness(primary="a", is_durable=False, is_mergeable=False, **sizes).establish()
    backup = Harness(primary="b", is_durable=False, is_mergeable=False, **sizes).establish()
    for number in range(1, count + 1):
        primary.deliver(Request(VIEW, number, [KILOBYTE]))
        backup.deliver(primary.direct(Prepare)[0][1])
        primary.deliver(PrepareOk(VIEW, number + 1, number * 1_000, number + 1))
    for each in primary, backup:
        assert len(each.executed) == count
        assert (each.core.state.log.base.index <= 1) == is_kept
    proposals = []
    for _ in range(Tuning().eviction_ticks):
        primary.core.on_transfer(process("c"))
        proposals += primary.wait(1)
    assert bool(proposals) != is_kept


def test_backup_that_needs_trimmed_entries_does_not_wait_for_a_timeout() -> None:
    sizes = {"window_bytes": 4_000, "retained_bytes": 1_000, "retained_bytes_max": 2_000}
    primary = Harness(primary="a", is_durable=False, is_mergeable=False, **sizes).establish()
    for number in range(1, 20):
        primary.deliver(Request(VIEW, number, [KILOBYTE]))
        primary.direct(Prepare)
        primary.deliver(PrepareOk(VIEW, number + 1, number * 1_000, number + 1))
    assert not primary.core.take_messages()
    primary.deliver(PrepareOk(VIEW, 3, 2_000, 3), "c")
    for expected in [StartViewChange], []:
        primary.core.take_direct()
        assert [type(decode_message(each)) for each in primary.core.take_messages()] == expected


def test_voter_that_needs_trimmed_entries_is_evicted_only_once_its_line_is_empty() -> None:
    """The view change would otherwise have to queue behind those entries."""
    sizes = {"window_bytes": 4_000, "retained_bytes": 1_000, "retained_bytes_max": 2_000}
    primary = Harness(primary="a", is_durable=False, is_mergeable=False, **sizes).establish()
    for number in range(1, 20):
        primary.deliver(Request(VIEW, number, [KILOBYTE]))
        primary.direct(Prepare)
        primary.deliver(PrepareOk(VIEW, number + 1, number * 1_000, number + 1))
    for count, is_evicted in (1, False), (2, True):
        primary.deliver(PrepareOk(VIEW, count + 1, count * 1_000, count + 1), "c")
        primary.core.take_direct()
        assert bool(primary.sent(StartViewChange)) == is_evicted


def test_view_starts_without_a_backup_that_is_fetching_its_log() -> None:
    primary = Harness(primary="a")
    start = primary.start_message()
    a, b, c = start.record.participants
    record = replace(
        start.record, participants=(a, b, c._replace(was_behind=True)), is_forced=False
    )
    primary.deliver(StartViewChange(VIEW, 5))
    primary.deliver(replace(start, record=record))
    primary.store()
    primary.acknowledge("ab")
    assert primary.core.is_synced
    primary.deliver(Request(VIEW, 1, [b"x"]))
    assert prepared(primary) == [("b", 1, 1, 1)]
    primary.acknowledge("c")
    assert prepared(primary) == [("c", 1, 1, 1)]


def test_slow_disk_does_not_close_the_window() -> None:
    backup = Harness(window_bytes=4_000).establish()
    backup.prepare(KILOBYTE)
    assert backup.direct(PrepareOk) == [("b", PrepareOk(VIEW, 2, 1_000, 1))]


def test_window_for_requests_grows_with_each_commit() -> None:
    backup = Harness(window_bytes=32_000).establish()
    backup.core.client.submit((KILOBYTE,) * 9, lambda _: None)
    assert backup.direct(Request) == [("b", Request(VIEW, 1, [KILOBYTE] * 4))]
    entry = make_entry(backup.core.state.log.head, backup.core.client.id, 1, process("a"), KILOBYTE)
    backup.deliver(Prepare(VIEW, [entry], 2, 2))
    assert backup.direct(Request) == [("b", Request(VIEW, 5, [KILOBYTE] * 2))]


def test_silent_backup_is_left_out_while_commits_continue() -> None:
    primary = Harness(primary="a", is_durable=False, window_bytes=20_000).establish()
    for number in range(1, 20):
        primary.deliver(Request(VIEW, number, [KILOBYTE]))
        prepared(primary)
        primary.deliver(PrepareOk(VIEW, number + 1, number * 1_000, number + 1))
        if primary.wait(1):
            break
    assert len(primary.executed) == 5 + Tuning().eviction_ticks


def test_primary_that_waits_for_disks_is_not_suspected() -> None:
    primary, backup = Harness(primary="a").establish(), Harness().establish()
    primary.deliver(Request(VIEW, 1, [b"x"]))
    prepared(primary)
    backup.prepare(b"x")
    for _ in range(2 * Tuning().eviction_ticks):
        assert not primary.wait(1) + backup.wait(1)
        for _, question in backup.direct(CheckView):
            primary.deliver(question)
        for _, answer in primary.direct(ViewOk):
            backup.deliver(answer)


@pytest.mark.parametrize(("sender", "is_suspected"), [("b", False), ("c", True), ("d", True)])
def test_primary_is_not_suspected_while_its_own_large_message_is_arriving(
    sender: str, is_suspected: bool
) -> None:
    backup, proposals = await_primary(), []
    for _ in range(2 * Tuning().eviction_ticks):
        backup.core.on_transfer(process(sender))
        proposals += backup.wait(1)
    assert bool(proposals) == is_suspected


@pytest.mark.parametrize(("is_durable", "stored"), [(True, 1), (False, 2)])
def test_survey_asks_the_other_participants_what_they_have_stored(
    is_durable: bool, stored: int
) -> None:
    backup = Harness(is_durable=is_durable)
    backup.core.survey()
    assert not backup.core.take_direct()
    backup.establish().prepare(b"x")
    backup.core.survey()
    assert backup.direct(CheckView) == [("bc", CheckView(VIEW, 0))]
    backup.deliver(ViewOk(VIEW, 0, 0, 2), "c")
    assert backup.core.view
    assert backup.core.view.surveyed == {process("a"): stored, process("c"): 2}


def test_only_participant_surveys_itself() -> None:
    primary = Harness(primary="a", is_durable=False)
    start = primary.start_message()
    alone = replace(
        start.record,
        configuration=voters("a", is_durable=False),
        participants=start.record.participants[:1],
    )
    primary.deliver(StartViewChange(VIEW, 5))
    primary.deliver(replace(start, record=alone))
    primary.acknowledge("a")
    primary.core.survey()
    assert not primary.core.take_direct()
    assert primary.core.view and primary.core.view.surveyed == {process("a"): 1}


def test_waiting_primary_asks_for_reports_that_may_be_lost() -> None:
    primary = Harness(primary="a").establish()
    primary.deliver(Request(VIEW, 1, [b"x"]))
    prepared(primary)
    primary.wait(2)
    assert primary.direct(CheckView) == [("bc", CheckView(VIEW, 0))]


def test_large_entry_is_acknowledged_before_it_is_executed() -> None:
    backup = Harness(is_durable=False).establish()
    backup.prepare(bytes(10_000), stored=2)
    assert backup.direct(PrepareOk)
    assert backup.core.state.can_execute


def test_lost_request_is_noticed_although_others_commit() -> None:
    backup = Harness(is_durable=False, backoff_ticks_max=40).establish()
    backup.core.client.submit((b"lost",), lambda _: None)
    backup.core.take_direct()
    sent = []
    for index in range(2, 42):
        backup.prepare(b"x", stored=index)
        sent += backup.wait(1)
    assert [*map(type, sent)] == [StartViewChange]


@pytest.mark.parametrize("primary", ["a", "b"])
def test_busy_replica_executes_as_fast_as_it_receives(primary: str) -> None:
    """Its loop is so slow that many messages arrive for each call of `execute`."""
    replica = Harness(primary=primary, is_durable=False, window_bytes=400_000).establish()
    data = bytes(50_000)
    for number in range(1, 41):
        if primary == "a":
            replica.deliver(Request(VIEW, number, [data]))
            replica.core.take_direct()
            for name in "bc":
                replica.deliver(PrepareOk(VIEW, number + 1, number * len(data), number + 1), name)
        else:
            replica.prepare(data, stored=number + 1)
    assert replica.core.state.commit == 41
    assert len(replica.executed) >= 32


def test_busy_replica_yields_after_an_expensive_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """That holds however far it has fallen behind the entries that arrive."""
    backup = Harness(is_durable=False, window_bytes=4_000).establish()
    monkeypatch.setattr(Operations, "apply", lambda self, entry: not self.append(entry.data))
    for number in range(1, 11):
        backup.prepare(KILOBYTE, stored=number + 1)
    assert (backup.core.state.commit, len(backup.executed)) == (11, 1)
    backup.core.execute()
    assert len(backup.executed) == 2
