"""A forced view and the end of its lock delay, with more locks and objects than one step takes."""

import pytest

from tests.store.state.test_growth import count_calls
from tests.store.state.test_requests import Client, Log
from tests.store.support.lab import NAME, Requests, restore
from unisono.replication.protocol.configuration import Configuration
from unisono.replication.protocol.log import ViewRecord
from unisono.store import limits
from unisono.store.state.catalog import Catalog
from unisono.store.state.operations import EndDelay

STEP = 4


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> Log:
    """A log in a lock delay, with a waiter for each of the locks 10 to 19."""
    monkeypatch.setattr(limits, "HOLDINGS_PER_STEP_MAX", STEP)
    log = Log()
    log.view(is_forced=True)
    client = Client(log)
    assert not any(client.lock(b"%d" % number, number) for number in range(10, 20))
    return log


def end_delay(log: Log) -> list[bytes]:
    """Take one step, and return the locks that are held."""
    locks = log.catalogs[0].locks
    log.append(EndDelay(locks.counters.delayed_at, locks.counters.seconds_max))
    return [name for name in locks.names if locks.queues[name].holders]


def test_lock_delay_ends_in_steps_also_on_a_member_that_joins_between_them(log: Log) -> None:
    assert len(end_delay(log)) == STEP
    log.catalogs.append(Catalog())
    restore(log.catalogs[1], log.catalogs[0])
    assert [len(end_delay(log)) for _ in range(2)] == [2 * STEP, 10]
    assert not log.catalogs[0].locks.counters.delayed_at
    assert [*log.catalogs[0].snapshot()] == [*log.catalogs[1].snapshot()]


def test_locks_that_appear_or_change_hands_between_two_steps_are_not_missed(log: Log) -> None:
    first = next(iter(log.catalogs[0].leases.sessions.values()))
    end_delay(log)
    client = Client(log)
    tokens = [client.lock(name, n) for n, name in enumerate([b"0", b"10", b"13+", b"9"])]
    assert [*map(bool, tokens)] == [True, False, False, False]
    client.row, other = first, client.row
    client.write("locks", ("leave", 10), name=b"10")
    assert log.catalogs[0].locks.tickets[other.id, 1].token
    end_delay(log)
    assert end_delay(log) == log.catalogs[0].locks.names


def test_forced_view_delays_the_locks_again_that_have_been_resumed(log: Log) -> None:
    end_delay(log)
    log.view(is_forced=True)
    assert not Client(log).lock(b"0")


def test_lock_delay_ends_at_once_beside_older_members(log: Log) -> None:
    log.catalogs[0].level = 5
    assert len(end_delay(log)) == 10


@pytest.mark.parametrize("level", [5, 6])
def test_forced_view_makes_no_call_for_each_object_or_granted_lease(level: int) -> None:
    def count(size: int) -> int:
        log = Requests(level=level)
        for number in range(size):
            log.call(("put", "key", b"1"), name=b"%d" % number)
            log.call(("grant", 60), kind="leases")
        configuration = Configuration(b"cluster", (), 3, 3, False, 10**6, level=level)
        view, catalog = ViewRecord(2, configuration, (), (), True), log.catalogs[0]
        calls = count_calls(catalog.start_view(log.index + 1, each) for each in [view])
        assert {each.renewed_at for each in catalog.leases.live.values()} == {log.index + 1}
        assert catalog.read_builtin("Dict", b"0").history.revision == 10**6
        return calls

    assert count(30) <= count(3)


def test_snapshots_do_not_show_when_an_object_has_skipped_its_lost_revisions() -> None:
    log = Requests(2)
    log.call(("put", "key", b"1"))
    untouched, read = log.catalogs
    before, earlier = [*read.snapshot()], untouched.snapshot()
    log.view(token_base=10**6)
    read.read_builtin("Dict", NAME)
    assert [*untouched.snapshot()] == [*read.snapshot()]
    assert [*earlier] == before


def test_end_of_a_lease_ends_the_turn_only_if_it_held_something() -> None:
    """Thousands of clients that close together would otherwise take an iteration each."""
    log = Requests()
    empty, holder = log.call(("grant", 60), ("grant", 60), kind="leases")
    log.call(("put", "key", b"1", None, holder))
    for lease in empty, holder:
        assert log.call(("revoke", lease), kind="leases") == [True]
        assert log.has_yielded == (lease == holder)
