"""Tests of the primary's lease and the backups' promises."""

from typing import Any

import pytest
from msgspec.structs import replace

from tests.replication.protocol.builders import process
from tests.replication.protocol.test_read_index import Reader
from tests.replication.protocol.test_replica import VIEW
from unisono._base.levels import Levels
from unisono.replication.levels import READ_LEASE_LEVEL
from unisono.replication.protocol.log import ORIGIN, Position
from unisono.replication.protocol.messages import (
    CheckView,
    PrepareOk,
    Request,
    StartView,
    StartViewChange,
    ViewStarted,
    Withdraw,
)
from unisono.replication.protocol.settings import Tuning

LEASE = Tuning().read_lease_seconds
NEXT = b"view 6"


class Leaser(Reader):
    """Replica a at a level with leases. Its clock shows `now`, and it started at 0."""

    levels = Levels(1, READ_LEASE_LEVEL)

    def __init__(self, primary: str, level: int = READ_LEASE_LEVEL, **options: Any) -> None:
        self.level, self.now = level, 0.0
        super().__init__(primary, **options)
        self.core.lease.clock = lambda: self.now

    def start_message(self, position: Position = ORIGIN) -> StartView:
        start = super().start_message(position)
        configuration = replace(start.record.configuration, level=self.level)
        return replace(start, record=replace(start.record, configuration=configuration))

    def read_leased(self) -> bool:
        return self.core.read_leased(self.done.append)

    def write(self) -> None:
        """Order and store b's next write, and tell the backups so."""
        self.deliver(Request(VIEW, self.core.state.log.head.index, [b"write"]))
        self.core.take_direct()
        self.store()
        self.core.take_direct()

    def change_view(self, names: str) -> None:
        """Enter view 6 as the primary of `names`."""
        self.deliver(StartViewChange(NEXT, 6), "c")
        start = self.start_message(self.core.state.log.head)
        kept = tuple(each for each in start.record.participants if each.name in names)
        record = replace(start.record, number=6, participants=kept, is_forced=False)
        self.deliver(replace(start, view_id=NEXT, record=record, primary=process("a")), "c")
        self.store()


def test_lease_runs_from_the_start_of_a_confirmed_round() -> None:
    primary = Leaser("a")
    primary.read()
    primary.now = 0.9 * LEASE
    assert not primary.read_leased()
    primary.confirm(1)
    assert (primary.read_leased(), primary.done, primary.read(0)) == (True, [None] * 2, [])
    primary.now = LEASE
    assert not primary.read_leased()


def test_lease_runs_from_the_append_of_the_last_committed_entry() -> None:
    primary = Leaser("a")
    primary.write()
    primary.now = 0.9 * LEASE
    primary.write()
    assert not primary.read_leased()
    primary.deliver(PrepareOk(VIEW, 2, 0, 2))
    assert primary.read_leased()
    primary.now = LEASE
    assert not primary.read_leased()


def test_leased_reads_wait_for_what_a_backup_may_have_committed() -> None:
    primary = Leaser("a")
    primary.read()
    primary.confirm(1)
    for _ in range(2):
        primary.write()
        assert primary.read_leased()
    assert len(primary.done) == 1
    for index in (2, 3):
        primary.deliver(PrepareOk(VIEW, index, 0, index))
        assert len(primary.done) == index


def test_lease_ends_with_the_view_and_its_reads_become_ordinary() -> None:
    primary = Leaser("a")
    primary.write()
    primary.deliver(PrepareOk(VIEW, 2, 0, 2))
    primary.read()
    primary.confirm(1)
    primary.write()
    assert primary.read_leased()
    primary.change_view("abc")
    for name in "abc":
        primary.deliver(ViewStarted(NEXT, True), name)
    assert (primary.core.is_primary, primary.read_leased(), primary.done) == (True, False, [None])
    assert primary.read(0) == [("bc", CheckView(NEXT, 2))]


def test_lease_is_unused_until_the_view_is_established() -> None:
    """The backups may be writing in a view whose record the primary has yet to execute."""
    primary = Leaser("a")
    primary.change_view("abc")
    primary.core.state.should_yield = True
    primary.deliver(Request(NEXT, 1, [b"write"]))
    primary.core.take_direct()
    primary.store()
    primary.deliver(PrepareOk(NEXT, 3, 0, 3))
    assert (primary.core.is_primary, primary.read_leased()) == (False, False)
    primary.core.execute()
    assert (primary.read_leased(), primary.done) == (True, [None])


@pytest.mark.parametrize(
    ("primary", "options"),
    [("b", {}), ("a", {"level": READ_LEASE_LEVEL - 1}), ("a", {"is_mergeable": True})],
    ids=["backup", "old level", "mergeable"],
)
def test_confirmed_round_gives_no_lease(primary: str, options: dict[str, Any]) -> None:
    replica = Leaser(primary, **options)
    replica.read()
    for name in "bc":
        replica.confirm(1, name)
    assert (replica.done, replica.read_leased()) == ([None], False)


def test_damaged_primary_does_not_use_its_lease() -> None:
    primary = Leaser("a")
    primary.read()
    primary.confirm(1)
    primary.core.discard_state()
    assert not primary.read_leased()


@pytest.mark.parametrize("cause", ["entries", "confirmation", "start"])
def test_view_without_the_primary_waits_for_the_promise(cause: str) -> None:
    backup = Leaser("b")
    backup.now = promised_at = 0 if cause == "start" else 5
    if cause == "entries":
        backup.prepare(b"write")
    elif cause == "confirmation":
        backup.deliver(CheckView(VIEW, 1))
    backup.change_view("ac")
    backup.deliver(Withdraw(), "c")  # only the primary can release it
    backup.now = promised_at + 1.09 * LEASE
    assert (backup.sent(ViewStarted), backup.core.is_batching) == ([], True)
    backup.now = promised_at + 1.11 * LEASE
    assert (backup.sent(ViewStarted), backup.core.is_batching) == ([ViewStarted(NEXT, True)], False)


@pytest.mark.parametrize("reason", ["takes part", "has withdrawn", "old level"])
def test_view_does_not_wait_for_a_primary_without_a_lease(reason: str) -> None:
    backup = Leaser("b", READ_LEASE_LEVEL - (reason == "old level"))
    backup.prepare(b"write")
    if reason == "has withdrawn":
        backup.deliver(Withdraw())
    backup.change_view("abc" if reason == "takes part" else "ac")
    assert backup.sent(ViewStarted)


def test_new_process_does_not_wait_if_every_voter_takes_part() -> None:
    backup = Leaser("b")
    backup.change_view("abc")
    assert backup.sent(ViewStarted)
