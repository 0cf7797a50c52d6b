"""The cluster's memory quota, and what hostile log entries can do to a `Dict`."""

import asyncio
from random import Random
from typing import Any

import pytest

import unisono
from tests.replication.protocol.builders import record, voters
from tests.store.support.lab import (
    CLIENT,
    NAME,
    Members,
    Requests,
    encode_calls,
    restore,
    simulate,
)
from unisono import Dict, Put, Queue, QuotaExceeded, Set
from unisono._base.limits import KIB, MIB
from unisono.replication.levels import LEVELS
from unisono.store import limits
from unisono.store.state.commands import CommandContext
from unisono.store.state.dictionary import DictState
from unisono.store.state.operations import Capacity, ClientWrite, SetQuota
from unisono.store.wire.keys import EXCLUSIVE_TTL
from unisono.store.wire.payloads import decode_results

BLOB = bytes(200 * KIB)


@pytest.mark.parametrize("cls", [Dict, Queue, Set])
def test_client_is_refused_at_the_quota_and_can_make_room(cls: Any) -> None:
    async def work(members: Members) -> None:
        store = members.running[1].admin
        await store.set_quota(MIB)
        async with members.connect() as client:
            spare = await client.open("spare", Dict)
            await spare.set("ballast", bytes(900 * KIB))
            target = await client.open("target", cls)
            name = {Dict: "set", Queue: "put"}.get(cls, "add")

            async def grow(number: int) -> None:
                arguments = [number, BLOB] if cls is Dict else [bytes([number]) + BLOB]
                await getattr(target, name)(*arguments)

            await grow(0)
            with pytest.raises(QuotaExceeded, match="quota is used up"):
                await grow(1)
            with pytest.raises(QuotaExceeded, match="quota is used up"):
                await (await client.open("another", unisono.Counter)).add()
            async with members.running[1].lock("still works"):
                assert await target.count() == 1
            assert await spare.delete("ballast")
            await grow(2)
            assert await target.count() == 2
        quota = await store.quota()
        assert 2 * len(BLOB) < quota.used_bytes < 2 * quota.bytes_max == 2 * MIB

    simulate(work, size=1)


@pytest.mark.parametrize("cls", [Queue, Set])
def test_removing_items_frees_their_memory(cls: Any) -> None:
    async def work(members: Members) -> None:
        node = members.running[1]
        target = await node.open("target", cls)
        before = (await node.admin.quota()).used_bytes + limits.OBJECT_BYTES
        if cls is Queue:
            await target.put(BLOB)
            async with target.reserve():
                pass
        for remove in () if cls is Queue else (target.clear, lambda: target.discard(BLOB)):
            await target.add(BLOB)
            await remove()
        assert (await node.admin.quota()).used_bytes < before + 4 * KIB

    simulate(work, size=1)


def test_uncollected_results_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RESULT_BYTES_MAX", MIB)
    log, runs = Requests(), encode_calls(("put", "a", BLOB), ("pop", "a"))
    session = log.catalogs[0].leases.sessions[CLIENT]
    for number in range(1, 21):
        log.append(ClientWrite(session.id, 1, number, 0, (), "Dict", NAME, runs=runs))
    assert MIB // 2 < session.outcome_bytes <= MIB


def test_large_deletions_are_executed_in_separate_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """The entries are small and arrive together, so their size does not limit the work."""
    discard_all, order = DictState._discard_all, list[str]()

    def trace(self: DictState) -> None:
        order.append("clear")
        asyncio.get_running_loop().call_soon(order.append, "turn")
        discard_all(self)

    async def work(members: Members) -> None:
        dicts = [await members.running[1].open(name, Dict) for name in "abcd"]
        for each in dicts:
            await each.update(dict.fromkeys(range(500)))
        await asyncio.gather(*(each.clear() for each in dicts))

    monkeypatch.setattr(DictState, "_discard_all", trace)
    simulate(work, size=1)
    assert order == ["clear", "turn"] * 4


def test_batch_writes_a_bounded_number_of_keys() -> None:
    log = Requests()
    log.call(*(("update", {f"{n}/{key}": b"1" for key in range(7_000)}) for n in range(3)))
    assert len(log.items._items) == 14_000


def test_valid_batches_stay_within_that_bound() -> None:
    async def work(members: Members) -> None:
        items = await members.running[1].open("items", Dict)
        short = dict.fromkeys("abcdefghijklmnopqrstuvwxyz", Put(0, ttl=0.1))
        calls = [items.transaction(put=short) for _ in range(120)]
        calls.append(items.transaction(delete=map(str, range(10_000))))
        assert all(await asyncio.gather(*calls))

    simulate(work, size=1)


def open_with_timer(level: int = LEVELS.high, ttl_ms: int = 1_000) -> tuple[Requests, Any]:
    log = Requests(level=level)
    log.call(("put", "a", b"1", ttl_ms))
    return log, log.items


def test_replay_yields_after_a_large_write_and_after_a_tick() -> None:
    log, _ = open_with_timer()
    for count in 10, 600, 600:  # the last one adds no memory
        log.call(("update", dict.fromkeys(map(str, range(count)), b"1")))
        assert log.has_yielded == (count > 10)
    log.tick(0)
    assert log.has_yielded


def test_only_members_advance_the_clock() -> None:
    log = Requests()
    log.call(("put", "a", b"", 10))
    log.tick(0)
    assert log.call(("tick", [NAME, log.items.timers.tick_id, 99, 9, 0], b"", 1, 0)) == [
        "UsageError"
    ]
    assert [*log.items._items] == ["a"]
    log.tick(99)
    assert not log.items._items


def test_delayed_tick_does_not_start_a_later_timer() -> None:
    log, items = open_with_timer()
    log.tick(0, serial=items.timers.serial - 1)
    log.tick(5_000)
    assert 6_000 < items.timers.find("a").due_ms < 6_010


@pytest.mark.parametrize(("level", "ttl_ms"), [(6, 1_000), (7, 1_000 + EXCLUSIVE_TTL)])
def test_recovery_skips_revisions_and_restarts_timers(level: int, ttl_ms: int) -> None:
    """The lost log entries may have contained writes and renewals."""
    log, items = open_with_timer(level, ttl_ms)
    log.tick(0)
    log.view(level=level, token_base=10**6)
    assert log.items is items  # an object follows the view when it is looked up
    assert (
        items.history.revision,
        items.history.is_compacted(1),
        items.history.is_compacted(0),
    ) == (10**6, True, True)
    for clock_ms, keys in (2_000, ["a"]), (2_001, ["a"]), (3_000, ["a"]), (4_000, []):
        log.tick(clock_ms)
        assert [*items._items] == keys


def test_malformed_arguments_leave_the_state_and_indexes_consistent() -> None:
    log, items = open_with_timer()
    junk: list[Any] = [None, -1, 2**70, 1.5, "a", b"\xc1", ["a"], {"a": 1}, {"b": b"1", "c": 1}]
    junk += [{}, {}, {"a": b"\x01"}, {"a": [None, None]}, {"a": [1]}, [5, None], (1, [2])]
    random = Random(0)
    for name, spec in sorted(DictState.commands.items()):
        for _ in range(40):
            log.call((name, *random.choices(junk, k=spec.function.__code__.co_argcount - 1)))
        items.check_invariants()
    log.tick(0)
    (copy,), (original,) = Requests().catalogs, log.catalogs
    restore(copy, original)
    assert [*copy.snapshot()] == [*original.snapshot()]


@pytest.mark.parametrize(
    "call", [("x" * len(BLOB),), ("increment", BLOB, 1, None, True)], ids=["name", "key"]
)
def test_error_does_not_retain_a_large_request(call: tuple[Any, ...]) -> None:
    log = Requests()
    assert log.call(call) == ["UsageError"]
    assert len(log.outcome) < KIB


@pytest.mark.long
def test_backlog_drains_although_producers_and_other_writers_fill_the_store() -> None:
    async def fill(write: Any) -> int:
        for count in range(1000):
            try:
                await write(count)
            except QuotaExceeded:
                return count
        raise AssertionError("nothing was refused")

    async def work(members: Members) -> None:
        await members.running[1].admin.set_quota(MIB)
        async with members.connect() as web, members.connect() as worker:
            jobs, logins = await web.open("jobs", Queue), await web.open("logins", Dict)
            backlog = await fill(lambda _: jobs.put(bytes(10 * KIB)))
            with pytest.raises(QuotaExceeded, match="new jobs are refused from 90%"):
                await jobs.put(b"")
            assert await fill(lambda n: logins.set(n, bytes(2 * KIB))) > 25
            jobs, results = await worker.open("jobs", Queue), await worker.open("results", Dict)
            next_stage = await worker.open("next", Queue)
            for _ in range(backlog):
                async with jobs.reserve():
                    await next_stage.put("follow-up")
                async with next_stage.reserve() as job:
                    await results.set(job.id, "done")
            assert (await jobs.count(), await results.count()) == (0, backlog)

    simulate(work, size=1)


def test_only_a_consumer_may_exceed_the_quota_and_only_a_little() -> None:
    log = Requests()
    log.call(("put", bytes(MIB), 0, 1, 0), kind="Queue", name=b"jobs")
    log.append(SetQuota(log.catalogs[0].used_bytes))
    result = "put", "result", bytes(30 * KIB)
    assert log.call(result) == ["QuotaExceeded"]
    log.call(("reserve", 1, None), kind="Queue", name=b"jobs")
    assert log.call(result, ("put", "second", b"1")) == [2, "QuotaExceeded"]


@pytest.mark.parametrize(
    ("level", "expected"), [(4, ["QuotaExceeded", "UsageError"]), (5, [2, [3, True]])]
)
def test_follow_up_with_a_key_gains_room_only_at_its_level(
    level: int, expected: list[object]
) -> None:
    """Below its level, a command counts as a producer's, or a replay would have other results."""
    log, job = Requests(), (b"job", 0, 1, 0, 0)
    log.view(level=level)
    log.call(("put", bytes(MIB), 0, 1, 0), kind="Queue")
    log.append(SetQuota(log.catalogs[0].used_bytes + 10 * KIB))
    assert (
        log.call(("follow_up", *job), ("follow_up_with_key", "a", *job), kind="Queue") == expected
    )


def test_object_is_not_created_at_the_quota_even_if_its_command_does_not_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(CommandContext, "require_room", lambda *_: None)
    log = Requests()
    log.append(SetQuota(0))
    assert log.call(("add", 1), kind="Counter") == ["QuotaExceeded"]
    assert not log.catalogs[0].objects


@pytest.mark.parametrize(("is_memory", "limit"), [(False, "volume"), (True, "memory")])
def test_budget_is_what_a_majority_of_the_voters_can_hold(is_memory: bool, limit: str) -> None:
    log = Requests()
    (catalog,) = log.catalogs
    catalog.start_view(log.index, record(2, voters("abc", level=LEVELS.high), "abcd"))
    for name, size, budget in (
        ("d", KIB, limits.QUOTA_BYTES),
        ("a", KIB, limits.QUOTA_BYTES),
        ("b", MIB, MIB),
    ):
        log.append(Capacity(name.encode(), name, size, is_memory))
        assert catalog.budget_bytes == budget
    log.call(("put", "a", bytes(MIB)), ("put", "b", b"1"))
    error = str(decode_results(log.outcome)[1].error)
    assert f"the {limit} of member b has room for 1.0 MiB" in error
