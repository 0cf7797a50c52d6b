"""Tests of the lock table by itself, including the commands of a hostile client."""

from random import Random
from typing import Any

import pytest
from msgspec import ValidationError

from tests.replicated.aio.lease_model import forced_view
from unisono.replicated import _limits as limits
from unisono.replicated._client.remote import wire
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state.lock_messages import (
    UNKNOWN_ORIGIN,
    Arrive,
    Break,
    Cause,
    Command,
    EndDelay,
    Enter,
    Evict,
    Expire,
    Inherit,
    Leave,
    Mode,
    Query,
    Renew,
    Standing,
    TicketEnded,
    TicketState,
)
from unisono.replicated._state.lock_records import TICKET_BYTES
from unisono.replicated._state.lock_table import LockTable, decode_rows
from unisono.replicated._state.operations import Locking, decode_operation, encode_operation

MEMBER, CLIENT, OTHER = b"m" * 16, b"c" * 20, b"o" * 20


class Table(LockTable):
    def __init__(self) -> None:
        super().__init__()
        self.index = 1
        self.heard: dict[bytes, list[Any]] = {each: [] for each in (MEMBER, CLIENT, OTHER)}
        self.listeners = {client: heard.append for client, heard in self.heard.items()}

    def run(self, client: bytes, *commands: Command) -> list[Any]:
        """Execute a batch, and return what its sender is told."""
        self.index += 1
        self.heard[client].clear()
        self.apply(Entry(self.index, b"", client, 0, (1, 1), b""), [*commands], 0)
        return self.heard[client]


def enter(number: int, name: str = "job", **options: Any) -> Enter:
    return Enter(number, name, **{"session": 0, "seconds": 1.0, **options})


def test_queue_stays_in_order_when_waiters_leave() -> None:
    table = Table()
    table.run(MEMBER, *map(enter, range(1, 7)))
    grants = [[each.number for each in table.run(MEMBER, Leave(n))] for n in (3, 6, 1, 1, 2, 4, 5)]
    assert grants == [[], [], [2], [], [4], [5], []]
    assert (table.accounts, table.sessions, table._queues, table._names) == ({}, {}, {}, [])


def test_client_hears_only_of_its_own_tickets() -> None:
    table = Table()
    table.run(CLIENT, enter(1))
    table.run(OTHER, enter(1))
    table.run(MEMBER, enter(1), enter(2, "other"), Renew(0), Leave(2))
    assert table.run(CLIENT, Leave(1)) == []
    assert table.heard[OTHER] == [TicketState(1, 0, False), TicketState(1, 5, False)]


def test_repeated_break_spares_the_next_holder() -> None:
    table = Table()
    token = table.run(CLIENT, enter(1), enter(2))[0].token
    for _ in range(2):
        table.run(OTHER, Break("job", token, True))
    assert [*table.accounts[CLIENT].tickets] == [2]


def test_client_cannot_run_the_commands_of_members() -> None:
    table = Table()
    table.run(MEMBER, enter(1))
    table.start_view(3, forced_view(), {MEMBER})
    commands: list[Command] = [Expire(MEMBER, 0, 2), Evict(MEMBER), EndDelay(3, 1.0)]
    before = [*table.snapshot()]
    table.run(CLIENT, *commands, Leave(1), Renew(0))
    assert [*table.snapshot()] == before
    table.run(MEMBER, *commands)
    assert not (table.accounts or table.counters.delayed_at)


def test_client_cannot_choose_an_origin_or_a_huge_lease() -> None:
    table = Table()
    assert table.run(CLIENT, enter(1, seconds=1e9)) == [TicketEnded(1, Cause.LEASE_TOO_LONG)]
    table.run(CLIENT, enter(2, origin=("host", 1, 1)))
    assert (table.counters.seconds_max, table.sessions[CLIENT, 0].origin) == (1, UNKNOWN_ORIGIN)


def test_client_cannot_batch_expensive_commands() -> None:
    assert Table().run(CLIENT, *[Query(1, "", "", False)] * 2) == []


def test_greedy_clients_leave_room_for_modest_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    size = TICKET_BYTES + len("job")
    monkeypatch.setattr(limits, "REMOTE_LOCK_BYTES_MODEST", 2 * size)
    monkeypatch.setattr(limits, "REMOTE_LOCK_BYTES_MAX", 6 * size)
    monkeypatch.setattr(limits, "REMOTE_LOCK_BYTES_TOTAL_MAX", 14 * size)
    table = Table()
    for client in (CLIENT, OTHER, MEMBER):
        table.run(client, *map(enter, range(20)))
    assert [len(each.tickets) for each in table.accounts.values()] == [6, 2, 20]
    assert table.run(CLIENT, Arrive(20, "bar", 2)) == [TicketEnded(20, Cause.FULL)]


def test_unconfirmed_parties_are_discarded_beyond_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "PARTIES_REMEMBERED_MAX", 2)
    table = Table()
    table.run(CLIENT, Arrive(0, "awaited", 2), *(Arrive(n, "open", 1) for n in range(1, 6)))
    assert [*table.accounts[CLIENT].tickets] == [0, 4, 5]
    table.drop_parties(CLIENT)
    assert [*table.accounts[CLIENT].tickets] == [4, 5]


def test_largest_messages_fit() -> None:
    big = 2**62
    name, value = "\U0001f512" * limits.LOCK_NAME_CHARS_MAX, bytes(limits.LEADER_VALUE_BYTES_MAX)
    batch: list[Command] = [enter(big, name, value=value)] * limits.LOCK_COMMANDS_PER_BATCH_MAX
    assert len(encode_operation(Locking(b"", batch))) < wire.OPERATION_BYTES_MAX
    states = [TicketState(big, big, True)] * (limits.REMOTE_LOCK_BYTES_MAX // TICKET_BYTES)
    frame = wire.encode_frame(wire.LockNotification(Standing(bytes(16), big, states)))
    assert len(frame) < wire.FRAME_BYTES_MAX


@pytest.mark.parametrize(
    "options",
    [{"seconds": float("nan")}, {"seconds": "1"}, {"origin": ("", -1, 0)}, {"permits": 0}],
)
def test_malformed_request_is_not_decoded(options: dict[str, Any]) -> None:
    with pytest.raises(ValidationError):
        decode_operation(encode_operation(Locking(b"", [enter(1, **options)])))


def draw_command(random: Random, table: Table) -> Command:
    number, name, session = random.randrange(12), random.choice("ab"), random.randrange(2)
    client, mode = random.choice([*table.heard]), random.choice([*Mode])
    record = table.sessions.get((client, session))
    commands: list[Command] = [
        enter(number, name, session=session, mode=mode, permits=random.randint(1, 2)),
        Arrive(number, name, random.randint(2, 3)),
        Leave(number),
        Break(name, table.index, random.random() < 0.5),
        Query(0, "", "", False),
        Expire(client, session, record.renewed_at if record else 0),
        Evict(client),
    ]
    return random.choices(commands, (20, 6, 14, 1, 2, 2, 1))[0]


def test_restored_table_behaves_like_the_original() -> None:
    """The commands include senseless ones, such as an observer of a semaphore."""
    random, original, copy = Random(1), Table(), Table()
    for _ in range(1_000):
        copy.load(row for record in original.snapshot() for row in decode_rows(record))
        for heard in (*original.heard.values(), *copy.heard.values()):
            heard.clear()
        client, command = random.choice([*original.heard]), draw_command(random, original)
        original.run(client, command)
        copy.run(client, command)
        assert (copy.heard, [*copy.snapshot()]) == (original.heard, [*original.snapshot()])


def test_only_a_member_of_another_cluster_passes_on_leases_and_tokens() -> None:
    table = Table()
    table.counters.cluster = b"new"
    table.run(CLIENT, Inherit(b"old", 60, 1_000))
    table.run(MEMBER, Inherit(b"new", 60, 1_000))
    assert 0 < table.run(OTHER, enter(1, "first"))[0].token < 1_000
    table.run(MEMBER, Inherit(b"old", 60, 1_000))
    assert table.run(OTHER, enter(2)) == [TicketState(2, 0, False)]
    table.run(MEMBER, EndDelay(table.counters.delayed_at, 60))
    assert table.heard[OTHER][-1] == TicketState(2, 1_001, False)
