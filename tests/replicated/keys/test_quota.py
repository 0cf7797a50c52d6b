"""The cluster's memory quota, and what hostile log entries can do to a `Dict`."""

import asyncio
from random import Random
from typing import Any

import pytest

import unisono
from tests.client.remote.simulation import Members, locks_in_memory  # noqa: F401  # a fixture
from tests.replicated.core.test_catalog import ANN, BOB, NAME, Log, put
from tests.replicated.keys.test_key_faults import simulate
from unisono._base.limits import KIB, MIB
from unisono.replicated import Dict, Put, Queue, QuotaExceeded, Replicated, Set, command
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.replicated._log.protocol.log import Entry, ViewRecord
from unisono.replicated._state import results
from unisono.replicated._state.keys.table import Table
from unisono.replicated._state.keys.timers import Timer
from unisono.replicated._state.memory import RESERVE_BYTES_MIN
from unisono.replicated._state.operations import Batch, ImageChunk, SetQuota, Tick, encode_operation
from unisono.replicated._state.plain_values import encode
from unisono.replicated._state.program import find_commands
from unisono.replicated._state.remote_clients import derive_client_id

pytestmark = pytest.mark.usefixtures("locks_in_memory")

BLOB = bytes(200 * KIB)


class Notes(Replicated):
    def __init__(self) -> None:
        self.notes: list[bytes] = []

    @command
    def add(self, note: bytes) -> None:
        self.notes.append(note)

    @command
    def rotate(self) -> None:
        self.notes.append(self.notes.pop(0))

    @command
    def discard(self) -> None:
        del self.notes[0]


@pytest.mark.parametrize("cls", [Dict, Queue, Set, Notes])
def test_client_is_refused_at_the_quota_and_can_make_room(cls: Any) -> None:
    async def work(members: Members) -> None:
        store = members.nodes[1].store
        await store.set_quota(MIB)
        async with unisono.client(*members.addresses) as client:
            spare = await client.replicated("spare", Dict)
            await spare.set("ballast", BLOB * 2)
            target = await client.replicated("target", cls)
            name = {Dict: "set", Queue: "put"}.get(cls, "add")

            async def grow(number: int) -> None:
                arguments = [number, BLOB] if cls is Dict else [bytes([number]) + BLOB]
                await getattr(target, name)(*arguments)

            await grow(0)
            with pytest.raises(QuotaExceeded, match="quota is used up"):
                await grow(1)
            with pytest.raises(QuotaExceeded, match="cannot open 'another'"):
                await client.replicated("another", Dict)
            async with client.lock("still works"):
                assert len(target.notes if cls is Notes else target) == 1
            assert await spare.delete("ballast")
            await grow(2)
            assert len(target.notes if cls is Notes else target) == 2
        quota = await store.quota()
        assert 2 * len(BLOB) < quota.used_bytes < 2 * quota.bytes_max == 2 * MIB

    simulate(work, size=1)


def test_own_class_can_free_memory_at_the_quota() -> None:
    async def work(members: Members) -> None:
        store = members.nodes[1].store
        async with unisono.client(*members.addresses) as client:
            notes = await client.replicated("notes", Notes)
            for _ in range(6):
                await notes.add(BLOB)
        await store.set_quota(MIB)
        async with unisono.client(*members.addresses) as client:
            notes = await client.replicated("notes", Notes)
            for _ in range(20):  # more than the reserve holds
                with pytest.raises(QuotaExceeded):
                    await notes.add(bytes(16 * KIB))
            await asyncio.sleep(2)
            await notes.rotate()
            for _ in range(3):
                await notes.discard()
            await asyncio.sleep(2)
            assert (await store.quota()).used_bytes < MIB
            await notes.add(b"fits")
            assert notes.notes == [BLOB, BLOB, BLOB, b"fits"]

    simulate(work, size=1)


def test_forged_images_do_not_refill_the_reserve() -> None:
    log = Log()
    log.open(ANN, Notes)
    log.append(ANN, encode_operation(SetQuota(0)))
    (replica,) = log.replicas
    start = replica.catalog.used_bytes
    for _ in range(20):
        log.call(BOB, ("add", bytes(16 * KIB)))
        state = replica.target.state
        size = state.footprint.image_bytes + state.footprint.step_bytes - 100
        log.append(
            BOB, ImageChunk(NAME, state.position, 0, size.to_bytes(4, "little") + bytes(size))
        )
        log.append(BOB, ImageChunk(NAME, state.position, 1, b""))
    assert start + 16 * KIB < replica.catalog.used_bytes <= start + RESERVE_BYTES_MIN


@pytest.mark.parametrize("cls", [Queue, Set])
def test_removing_items_frees_their_memory(cls: Any) -> None:
    async def work(members: Members) -> None:
        node = members.nodes[1]
        target = await node.replicated("target", cls)
        before = (await node.store.quota()).used_bytes
        for remove in ("take", "get") if cls is Queue else ("clear", "discard"):
            await (target.put(BLOB) if cls is Queue else target.add(BLOB))
            await getattr(target, remove)(*[BLOB] * (remove == "discard"))
        await asyncio.sleep(0.1)
        await (target.take() if cls is Queue else target.clear())  # acknowledges the results
        assert (await node.store.quota()).used_bytes < before + 4 * KIB

    simulate(work, size=1)


def test_unfinished_uploads_count_and_are_bounded() -> None:
    log = Log(2)
    log.append(ANN, encode_operation(SetQuota(MIB)))
    log.open(ANN, Notes)
    first, late = log.replicas
    start = first.catalog.used_bytes
    sizes = []
    for number in range(10):
        data = (100 * MIB).to_bytes(4, "little") + BLOB
        log.append(BOB, ImageChunk(NAME, 0, number, data))
        late.restore(first.catalog.snapshot())
        assert (late.catalog.used_bytes, late.catalog.quota_bytes) == (
            first.catalog.used_bytes,
            MIB,
        )
        sizes.append(first.catalog.used_bytes)
    assert MIB <= max(sizes) < MIB + 2 * len(BLOB)
    assert (sizes[-1], first.target._uploads) == (start, {})


def test_outdated_image_does_not_hide_the_history() -> None:
    log = Log()
    log.open(ANN, Notes)
    log.call(ANN, ("add", BLOB))
    log.append(BOB, ImageChunk(NAME, 0, 0, bytes(4)))
    log.append(BOB, ImageChunk(NAME, 0, 1, b""))
    assert log.replicas[0].catalog.used_bytes > len(BLOB)


def test_uncollected_results_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(results, "RESULT_BYTES_MAX", MIB)
    log = Log()
    log.open(ANN, Dict)
    for _ in range(20):
        log.call(ANN, put("a", BLOB), ("_pop", "a"))
    assert MIB // 2 < log.replicas[0].machine.results.size <= MIB


def test_large_deletions_are_executed_in_separate_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """The entries are small and arrive together, so their size does not limit the work."""
    discard_all, order = Table._discard_all, list[str]()

    def trace(self: Table) -> None:
        order.append("clear")
        asyncio.get_running_loop().call_soon(order.append, "turn")
        discard_all(self)

    async def work(members: Members) -> None:
        dicts = [await members.nodes[1].replicated(name, Dict) for name in "abcd"]
        for each in dicts:
            await each.update(dict.fromkeys(range(500)))
        await asyncio.gather(*(each.clear() for each in dicts))

    monkeypatch.setattr(Table, "_discard_all", trace)
    simulate(work, size=1)
    assert order == ["clear", "turn"] * 4


def test_batch_writes_a_bounded_number_of_keys() -> None:
    log = Log()
    log.open(ANN, Dict)
    log.call(ANN, *(("_update", {f"{n}/{key}": b"1" for key in range(7_000)}) for n in range(3)))
    assert len(log.replicas[0].machine.object) == 14_000


def test_valid_batches_stay_within_that_bound() -> None:
    async def work(members: Members) -> None:
        items = await members.nodes[1].replicated("items", Dict)
        short = dict.fromkeys("abcdefghijklmnopqrstuvwxyz", Put(0, ttl=0.1))
        calls = [items.transaction(put=short) for _ in range(120)]
        calls.append(items.transaction(delete=map(str, range(10_000))))
        assert all(await asyncio.gather(*calls))

    simulate(work, size=1)


def open_with_timer() -> tuple[Log, Any]:
    log = Log()
    log.open(ANN, Dict)
    log.call(ANN, (*put("a", 1), [1_000, None]))
    return log, log.replicas[0].machine.object


def tick(log: Log, clock_ms: int, sender: bytes = ANN, serial: int = 2**62) -> None:
    log.append(sender, Tick(NAME, log.replicas[0].machine.object._tick_id, clock_ms, serial, 0))


def test_replay_yields_after_a_large_write_and_after_a_tick() -> None:
    log, _ = open_with_timer()
    catalog = log.replicas[0].catalog

    def yields(operation: Batch | Tick) -> bool:
        return catalog.apply(Entry(9, b"", ANN, 0, (1, 1), encode_operation(operation)))

    for count in 10, 3_000:
        runs = encode([["_update", 1, [dict.fromkeys(map(str, range(count)), b"1")]]])
        assert yields(Batch(NAME, Dict._version, count, 0, 0, 0, runs)) == (count > 10)
    assert yields(Tick(NAME, 0, 0, 2**62, 0))


def test_only_members_advance_the_clock() -> None:
    log, items = open_with_timer()
    for sender, keys in (derive_client_id(b"secret"), ["a"]), (BOB, []):
        tick(log, 0, sender)
        tick(log, 2_000, sender)
        assert [*items] == keys


def test_delayed_tick_does_not_start_a_later_timer() -> None:
    log, items = open_with_timer()
    tick(log, 0, serial=items._serial - 1)
    tick(log, 5_000)
    assert Timer.decode(items._key_timers["a"]).due_ms > 6_000


def test_recovery_skips_revisions_and_restarts_timers() -> None:
    """The lost log entries may have contained writes and renewals."""
    log, items = open_with_timer()
    tick(log, 0)
    view = ViewRecord(9, Configuration(b"cluster", (), 3, 3, False, 10**6), (), (), True)
    log.replicas[0].catalog.start_view(log.index, view)
    assert (items.revision, items._is_compacted(1), items._is_compacted(0)) == (10**6, True, True)
    for clock_ms, keys in (2_000, ["a"]), (2_001, ["a"]), (3_000, ["a"]), (4_000, []):
        tick(log, clock_ms)
        assert [*items] == keys


def test_malformed_arguments_leave_the_state_and_indexes_consistent() -> None:
    log, items = open_with_timer()
    junk: list[Any] = [None, -1, 2**70, 1.5, "a", b"\xc1", ["a"], {"a": 1}, {"b": b"1", "c": 1}]
    junk += [{}, {}, {"a": b"\x01"}, {"a": [None, None]}, {"a": [1]}, [5, None], (1, [2])]
    random = Random(0)
    for name, function in find_commands(Dict).items():
        for _ in range(40):
            log.call(ANN, (name, *random.choices(junk, k=function.__code__.co_argcount - 1)))
        assert [*items._scan("")] == sorted(key for key in items if type(key) is str)
        scheduled = [timer for timer, _, _ in items._indexes.schedule.starting_at(())]
        assert scheduled == sorted([*items._key_timers.values(), *items._lease_timers.values()])
    tick(log, 0)
    copy = Log().replicas[0]
    copy.restore(log.replicas[0].catalog.snapshot())
    assert [*copy.catalog.snapshot()] == [*log.replicas[0].catalog.snapshot()]


@pytest.mark.parametrize("call", [("x" * len(BLOB),), ("_increment", BLOB, 1)], ids=["name", "key"])
def test_error_does_not_retain_a_large_request(call: tuple[Any, ...]) -> None:
    log = Log()
    log.open(ANN, Dict)
    (failure,) = log.replicas[0].machine.results.get(ANN, log.call(ANN, call)) or ()
    assert len(str(failure.error)) < KIB
