"""Tests of the lock table by itself, including the commands of a hostile client."""

from collections.abc import Hashable
from random import Random
from typing import Any

import pytest

from unisono import QuotaExceeded, UnisonoError, UsageError
from unisono.replication.levels import LEVELS
from unisono.store import limits
from unisono.store.state.commands import find_table_command
from unisono.store.state.effects import Effect, Wake
from unisono.store.state.lease_records import LeaseRecord
from unisono.store.state.leases import LeaseTable
from unisono.store.state.lock_table import KIND, TICKET_BYTES, LockTable, decode_rows
from unisono.store.wire import messages

ONE, TWO, THREE = LEASES = 1, 2, 3


class Table(LockTable):
    def __init__(self) -> None:
        self.effects: list[Effect] = []
        self.leases = LeaseTable(self.effects)
        super().__init__(self.leases, self.effects)
        for each in LEASES:
            self.leases.open_session(bytes([each]), 1.0, "client")

    @property
    def woken(self) -> list[Hashable]:
        return [each.topic for each in self.effects if isinstance(each, Wake)]

    def execute(self, session: LeaseRecord, name: bytes, command: str, arguments: Any) -> object:
        method = find_table_command("locks", command, arguments, LEVELS.high)
        return method(self, session, name, *arguments)

    def run(self, lease: int, command: str, *arguments: object, name: bytes = b"job") -> Any:
        """Execute a command as a log entry of its own. Return its result or its error's class."""
        self.leases.index += 1
        self.effects.clear()
        try:
            return self.execute(self.leases.live[lease], name, command, arguments)
        except UnisonoError as error:
            return type(error)

    def enter(self, lease: int, number: int, name: bytes = b"job") -> Any:
        return self.run(lease, "enter", number, 1, False, b"", True, name=name)

    def holders(self) -> list[int]:
        return [number for (_, number), each in self.tickets.items() if each.token]


def test_queue_stays_in_order_when_waiters_leave() -> None:
    table = Table()
    for number in range(1, 7):
        table.enter(ONE, number)
    holders = [table.run(ONE, "leave", n) or table.holders() for n in (3, 6, 1, 1, 2, 4, 5)]
    assert holders == [[1], [1], [2], [2], [4], [5], []]
    assert not (table.accounts or table.queues or table.names or table.leases.live[ONE].holdings)


def test_hand_over_wakes_no_other_waiter() -> None:
    table = Table()
    for lease in LEASES:
        table.enter(lease, 1)
    table.run(ONE, "leave", 1)
    assert set(table.woken) == {(KIND, (ONE, 1)), (KIND, (TWO, 1)), (KIND, b"job")}


def test_shared_holders_admit_each_other_but_do_not_overtake_a_writer() -> None:
    table = Table()
    for number, is_shared in enumerate([True, True, False, True], 1):
        table.run(ONE, "enter", number, 1, is_shared, b"", True)
        table.check_invariants()
    assert table.holders() == [1, 2]
    holders = [table.run(ONE, "leave", number) or table.holders() for number in (1, 2, 3)]
    assert holders == [[2], [3], [4]]


def test_users_of_a_semaphore_or_a_barrier_must_agree_on_its_size() -> None:
    table = Table()
    table.run(ONE, "enter", 1, 2, False, b"", True)
    table.run(ONE, "arrive", 2, 2)
    assert table.run(TWO, "enter", 1, 3, False, b"", True) is UsageError
    assert table.run(TWO, "arrive", 2, 3) is UsageError
    assert TWO not in table.accounts


def test_ended_lease_neither_passes_a_fence_nor_gets_a_grant_before_its_removal() -> None:
    table = Table()
    token, *_ = [table.enter(lease, lease) for lease in LEASES]
    assert table.is_current(token)
    for lease in (ONE, TWO):
        table.leases.end(table.leases.live[lease])
    assert not table.is_current(token)
    assert (table.end_lease(ONE, 9), table.holders()) == (1, [])
    assert (table.end_lease(TWO, 9), table.holders()) == (1, [THREE])


@pytest.mark.parametrize("force", [False, True])
def test_break_is_reported_until_the_holder_leaves(force: bool) -> None:
    table = Table()
    token = table.enter(ONE, 1)
    table.enter(ONE, 2)
    assert table.run(TWO, "break", force) is True
    assert table.is_current(token) != force
    assert [*table.leases.live[ONE].notices] == [(KIND, 1)]
    table.run(ONE, "leave", 1)
    assert (table.leases.live[ONE].notices, table.holders()) == ({}, [2])


def test_repeated_break_is_reported_once() -> None:
    table = Table()
    table.enter(ONE, 1)
    assert [table.run(TWO, "break", False) for _ in range(2)] == [True, True]
    assert [*table.leases.live[ONE].notices] == [(KIND, 1)]
    table.leases.check_invariants()


def test_only_a_session_with_many_notices_loses_its_oldest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "NOTICES_MAX", 35)
    table = Table()
    for lease, count in (ONE, 40), (TWO, 2):
        for number in range(count):
            table.enter(lease, number)
            table.run(THREE, "break", True)
    assert [*table.leases.live[ONE].notices] == [(KIND, number) for number in range(5, 40)]
    assert len(table.leases.live[TWO].notices) == 2


def test_client_cannot_batch_expensive_commands() -> None:
    table = Table()
    table.run(ONE, "break", True)
    with pytest.raises(UsageError, match="only one lock"):
        table.execute(table.leases.live[ONE], b"job", "break", (True,))


@pytest.mark.parametrize(
    "command",
    [
        ("end_delay", 0, 1.0),
        ("leave",),
        ("leave", [1]),
        ("arrive", 2**64, 2),
        ("arrive", 1, 2),
        ("enter", 2, 0, False, b"", True),
        ("enter", 2, 1, False, "", True),
        ("enter", 2, 1, False, bytes(limits.LOCK_VALUE_BYTES_MAX + 1), True),
    ],
)
def test_malformed_or_foreign_command_changes_nothing(command: tuple[Any, ...]) -> None:
    table = Table()
    table.enter(ONE, 1)
    before = [*table.snapshot()]
    table.run(TWO, "leave", 1)
    assert table.run(ONE, *command, name=b"other") is UsageError
    assert [*table.snapshot()] == before


def test_greedy_clients_leave_room_for_modest_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    size = TICKET_BYTES + len("job")
    monkeypatch.setattr(limits, "REMOTE_LOCK_BYTES_MODEST", 2 * size)
    monkeypatch.setattr(limits, "REMOTE_LOCK_BYTES_MAX", 6 * size)
    monkeypatch.setattr(limits, "REMOTE_LOCK_BYTES_TOTAL_MAX", 14 * size)
    table = Table()
    for lease in LEASES:
        for number in range(20):
            table.enter(lease, number)
    assert [len(each.tickets) for each in table.accounts.values()] == [6, 2, 2]
    assert table.run(ONE, "arrive", 20, 2) is QuotaExceeded


def test_passed_parties_outlive_their_lease_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PARTIES_REMEMBERED_MAX", 2)
    table = Table()
    for number in range(5):
        table.run(ONE, "arrive", number, 2)
    table.end_lease(ONE, 9)
    assert ([*table.passed], table.tickets) == ([(ONE, 2), (ONE, 3)], {})


def test_largest_replies_fit() -> None:
    row_bytes = limits.HOLDERS_LISTED_MAX * (TICKET_BYTES + limits.LOCK_VALUE_BYTES_MAX)
    name_bytes = limits.LOCK_PAGE_ROWS * messages.NAME_BYTES_MAX
    assert row_bytes + name_bytes + limits.LOCK_PAGE_BYTES < messages.REPLY_FRAME_BYTES_MAX
    assert limits.REMOTE_LOCK_BYTES_MAX // TICKET_BYTES < limits.NOTICES_MAX


def take_random_step(random: Random, table: Table) -> object:
    lease, number, flag = random.choice(LEASES), random.randrange(12), random.random() < 0.5
    if random.random() < 0.05:
        return table.end_lease(lease, 2)
    commands: list[tuple[Any, ...]] = [
        ("enter", number, random.randint(1, 2), flag, b"", random.random() < 0.9),
        ("arrive", number, random.randint(2, 3)),
        ("leave", number),
        ("break", flag),
    ]
    (command,) = random.choices(commands, (20, 6, 14, 1))
    return table.run(lease, *command, name=random.choice((b"a", b"b")))


@pytest.mark.long
def test_restored_table_behaves_like_the_original() -> None:
    """The commands include senseless ones, such as a shared request for a semaphore."""
    original, copy = Table(), Table()
    for step in range(1_000):
        LockTable.__init__(copy, copy.leases, copy.effects)
        copy.load(row for record in original.snapshot() for row in decode_rows(record))
        first, second = (
            (take_random_step(Random(step), each), each.woken, each._grants, [*each.snapshot()])
            for each in (original, copy)
        )
        assert first == second
