"""A command means the same whether it is sent alone or in a batch."""

import asyncio
from collections import Counter
from random import Random
from typing import Any

import pytest

import unisono
from tests.store.support.lab import NAME, Requests, list_events, run_alone
from unisono import Dict
from unisono._base.limits import KIB
from unisono.store.limits import OBJECT_BYTES, QUOTA_BYTES
from unisono.store.state import commands, dict_table, dictionary, tables
from unisono.store.state.leases import LeaseTable
from unisono.store.state.operations import SetQuota
from unisono.store.wire import payloads
from unisono.store.wire.plain_values import encode

QUOTAS = [QUOTA_BYTES, QUOTA_BYTES, 0, OBJECT_BYTES + KIB, OBJECT_BYTES + 6 * KIB]


def sample_calls(random: Random, kind: str) -> list[tuple[Any, ...]]:
    """Return a run of calls of one command."""
    choice = random.choice

    def list_options() -> list[tuple[Any, ...]]:
        key, value = choice("abcd"), encode(choice([1, "", "x" * 900]))
        if kind == "Counter":
            return [("add", choice([1, -1, "x"]))]
        if kind == "Set":
            return [("add", key * 900), ("discard", key * 900), ("clear",)]
        return [
            *[("put", key, value)] * 5,
            ("put", key, value, choice([None, 100]), choice([None, -1]), choice([None, 0, 2])),
            ("transaction", {key: 0}, {"a": value}, {}, {"b": None}),
            ("update", {key: value, "a": value}),
            ("increment", key, 1, choice([None, 100]), True),
            ("expire", key, choice([100, -1])),
            (choice(["delete", "pop"]), key),
            ("clear",),
            *[("set_limits", choice([None, 3]), choice([None, 1_500]), choice([True, False]))] * 2,
        ]

    index = random.randrange(len(list_options()))
    return [list_options()[index] for _ in range(random.randint(1, 5))]


def observe(log: Requests, kind: str) -> object:
    state = log.catalogs[0].read_builtin(kind, NAME)
    if kind != "Dict":
        return state.export() if kind == "Counter" else [*state.export()]
    cells = [*map(state._items.read_cells, state._items)]
    return {**state._items}, cells, [*state._leased], list_events(state)


def compare(seed: int, kind: str = "Dict") -> None:
    random, batched, single = Random(seed), Requests(), Requests()
    for log in batched, single:
        log.append(SetQuota(QUOTAS[seed % len(QUOTAS)]))
    for _ in range(1 if seed % len(QUOTAS) == QUOTAS.index(0) else 5):
        calls = [call for _ in range(4) for call in sample_calls(random, kind)]
        expected = [single.call(call, kind=kind)[0] for call in calls]
        assert batched.call(*calls, kind=kind) == expected, calls
        assert observe(batched, kind) == observe(single, kind), calls


@pytest.mark.parametrize(("kind", "seeds"), [("Dict", 20), ("Set", 5), ("Counter", 5)])
def test_batch_has_the_effects_of_its_commands_in_order(kind: str, seeds: int) -> None:
    for seed in range(seeds):
        compare(seed, kind)


@pytest.mark.mutant
def test_comparison_detects_a_quota_that_is_checked_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "BATCH_GROWTH_BYTES_MAX", 0)
    with pytest.raises(AssertionError):
        [*map(compare, range(20))]


def test_run_of_additions_is_one_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "PAGE_ENTRIES_MAX", 8)
    members = Random(1).choices([*map(str, range(90)), b"\1", b"\0", "\0"], k=200)
    calls, batched, single = [("add", each) for each in members], Requests(), Requests()
    expected = [single.call(call, kind="Set")[0] for call in calls]
    with monkeypatch.context() as patch:
        patch.delattr(tables.Table, "insert")
        assert batched.call(*calls, kind="Set") == expected
    states = [log.catalogs[0].read_builtin("Set", NAME) for log in (batched, single)]
    assert [*states[0].snapshot()] == [*states[1].snapshot()]
    assert batched.call(("add", "x"), ("add", 1), kind="Set") == [True, "UsageError"]


@pytest.mark.parametrize(("level", "order"), [(5, "cxab"), (6, "abcx")])
def test_keys_leave_in_order_from_level_6_and_are_reported_as_named(
    monkeypatch: pytest.MonkeyPatch, level: int, order: str
) -> None:
    state, discard, seen = dictionary.DictState(LeaseTable([]), 0), tables.Table.discard_many, []
    monkeypatch.setattr(tables.Table, "discard_many", lambda *x: seen.append(x[1]) or discard(*x))
    runs: list[Any] = [
        ("update", 1, [dict.fromkeys("abc", b"1")]),
        ("transaction", 4, [{}, {}, {}, dict.fromkeys("cxab")]),
    ]
    state.run_commands(commands.CommandContext(1, 0), runs, level, QUOTA_BYTES)
    assert seen == [[*order]]
    assert state.history.read_group(state.history.revision - 1).removed == [*"cab"]


def test_later_write_makes_no_room_for_an_earlier_one() -> None:
    log = Requests()
    log.call(("set_limits", None, 500, False))
    assert log.call(("put", "a", bytes(900)), ("put", "a", b"1")) == ["QuotaExceeded", 2]


def test_concurrent_prefixes_take_one_revision_each(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dictionary, "KEYS_PER_STEP_MAX", 20)
    monkeypatch.setattr(dict_table, "KEYS_PER_STEP_MAX", 20)

    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        await items.update({f"{prefix}{n}": n for prefix in "abcde" for n in range(8)})
        events = await items.watch()
        assert await asyncio.gather(*map(items.delete_prefix, "abcde")) == [8] * 5
        assert [*Counter(each.revision for each in await events.poll()).values()] == [8] * 5

    run_alone(work)


def test_hostile_batch_deletes_only_one_prefix() -> None:
    log = Requests()
    log.call(("update", {"a": b"1", "b": b"1"}))
    assert log.call(("delete_prefix", "a"), ("delete_prefix", "b")) == [[1, None], "UsageError"]


def test_concurrent_pops_all_get_their_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(payloads, "RESULT_BYTES_MAX", 64 * KIB)

    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        await items.update(values := dict.fromkeys(range(80), bytes(2 * KIB)))
        assert await asyncio.gather(*map(items.pop, values)) == [*values.values()]

    run_alone(work)


def test_values_in_flight_fit_into_a_sessions_results(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pops of different objects share no batch, but a reconnection needs all of their results."""
    monkeypatch.setattr(payloads, "RESULT_BYTES_MAX", 64 * KIB)
    value = bytes(4 * KIB)

    async def work(items: Dict, cluster: unisono.Cluster) -> None:
        both, jobs = (items, await cluster.open("b", Dict)), await cluster.open("c", unisono.Queue)
        await asyncio.gather(*(jobs.put(value) for _ in range(40)))

        async def take() -> None:
            async with jobs.reserve(timeout=0):
                pass

        await asyncio.gather(*(take() for _ in range(40)))
        pops = [both[key % 2].pop(key) for key in range(40)]
        await asyncio.sleep(0)
        assert len(cluster._session.core.writer.sent) <= 32
        await asyncio.gather(*pops)

    run_alone(work)


def test_watch_starts_between_the_writes_around_it() -> None:
    async def work(items: Dict, _cluster: unisono.Cluster) -> None:
        for _ in range(2):  # without a session, and with one
            writes = [items.set("before", n) for n in range(2)]
            events = items.watch()
            await asyncio.gather(*writes, items.set("after", 1))
            assert [each.key for each in await events.poll()] == ["after"]

    run_alone(work)
