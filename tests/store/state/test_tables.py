"""Tables behave like sorted dicts, roll back, and support images."""

from array import array
from collections.abc import Iterable
from copy import deepcopy
from itertools import islice, product
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.cases import fuzzed
from unisono._base.errors import UsageError, WireError
from unisono.replication.levels import LEVELS
from unisono.store.limits import IMAGE_RECORD_BYTES
from unisono.store.state import tables
from unisono.store.state.commands import CommandContext, command
from unisono.store.state.dictionary import DictState
from unisono.store.state.leases import LeaseTable
from unisono.store.state.tables import UNSET, KeyTable, NumberTable, Table
from unisono.store.state.tracked_values import CLOSED_UNDO_LOG, Journal
from unisono.store.wire.calls import CommandType
from unisono.store.wire.plain_values import decode, encode

STRINGS = sorted({*map("".join, product(["", *"\0\1\2a\xff\ud800\U0010ffff"], repeat=2))})
KEYS: list[Any] = [*STRINGS, b"", b"\0", b"\0\1", b"\1", b"\1\1", b"\1\2", b"a", b"\xff"]
"""Keys that need escapes or are prefixes of each other, in the order of a scan."""

Model = dict[Any, list[Any]]


def load(cls: type[Table], records: Iterable[bytes]) -> Any:
    table = cls(Journal(), 2, ranked=(0, 1))
    for record in records:
        table.load(*decode(record))
    return table


def change_key(random: Random, table: Table, model: Model, key: Any, *, grows: bool) -> None:
    value = random.randbytes(random.choice([0, 1, 2, 3, 200]))
    ranks = random.choices([*range(9), UNSET], k=2)
    if key in model and not grows:
        del table[key], model[key]
    elif key in model:
        table[key] = value
        table.write_cells(key, array("Q", ranks[:1]))
        model[key][:2] = value, ranks[0]
    elif grows:
        table.insert(key, value, array("Q", ranks))
        model[key] = [value, *ranks]


def change_run(random: Random, table: NumberTable, model: Model, *, grows: bool) -> None:
    keys = sorted(model)[random.randrange(len(model) + 1) :][:9]
    if random.random() < 0.3:
        random.shuffle(keys)
    assert table.read_many(keys) == [model[key][0] for key in keys]
    table.replace_many(keys, values := [random.randbytes(key % 60) for key in keys])
    for key, value in zip(keys, values, strict=True):
        model[key] = [value, *random.choices([*range(9), UNSET], k=2)]
    table.replace_cells(keys, array("Q", [rank for key in keys for rank in model[key][1:]]))
    if grows:
        keys = [max(model, default=0) + each for each in range(1, 8)]
        table.extend(keys, [b"new"] * len(keys))
        model.update({key: [b"new", UNSET, UNSET] for key in keys})
    else:
        table.delete_many(keys)
        [*map(model.pop, keys)]


def check(table: Table, model: Model) -> None:
    keys = sorted(model, key=lambda key: (type(key) is bytes, key))
    assert [*table] == keys
    assert {key: [table[key], *table.read_cells(key)] for key in keys} == model
    for column in 0, 1:
        ranks = {key: rank for key in keys if (rank := model[key][1 + column]) != UNSET}
        assert [*table.list_ranked(column)] == sorted(ranks, key=ranks.__getitem__)
        low = {key: cells[column] for cells, key in table.list_at_most(column, 3)}
        assert low == {key: rank for key, rank in ranks.items() if rank <= 3}
    if isinstance(table, KeyTable):
        for prefix in STRINGS[1::4]:
            found = [key for key in keys if type(key) is str and key.startswith(prefix)]
            assert ([*table.scan(prefix)], table.count_prefix(prefix)) == (found, len(found))
    table.check_invariants()


@pytest.mark.parametrize("cls", [KeyTable, NumberTable])
@pytest.mark.parametrize("seed", fuzzed(range(2)))
def test_table_matches_a_dict_across_rollbacks_and_images(
    monkeypatch: pytest.MonkeyPatch, cls: type[Table], seed: int
) -> None:
    monkeypatch.setattr(tables, "PAGE_ENTRIES_MAX", 6)
    monkeypatch.setattr(tables, "IMAGE_RECORD_BYTES", 150)
    random, table, model, images = Random(seed), load(cls, []), Model(), []
    for step in range(60):
        table._journal.undo = []
        before, grows = deepcopy(model), step % 30 < 12
        for key in random.choices(KEYS if cls is KeyTable else range(60), k=10):
            change_key(random, table, model, key, grows=grows)
        if cls is NumberTable:
            change_run(random, table, model, grows=grows)
        if random.random() < 0.3:
            table._journal.roll_back()
            model = before
        check(table, model)
        if model and step % 5 == 0:
            records = table.snapshot()
            images.append(([*islice(records, step % 3)], records, deepcopy(model)))
    for read, unread, expected in images:
        check(load(cls, [*read, *unread]), expected)


def test_changes_outside_a_command_are_rejected() -> None:
    table = KeyTable(journal := Journal())
    journal.undo = []
    table["a"] = b"1"
    journal.undo = CLOSED_UNDO_LOG
    for key in "ab":
        with pytest.raises(UsageError, match="outside a command"):
            table[key] = b"2"
    with pytest.raises(UsageError, match="outside a command"):
        del table["a"]
    assert {**table} == {"a": b"1"}


def test_missing_key_raises_and_leaves_its_neighbour_alone() -> None:
    table = load(KeyTable, [])
    table._journal.undo = []
    table["b"] = b"1"
    for use in (
        table.__getitem__,
        table.__delitem__,
        lambda key: table.write_cells(key, array("Q", (1,))),
    ):
        with pytest.raises(KeyError):
            use("a")
    check(table, {"b": [b"1", UNSET, UNSET]})


def test_big_endian_host_swaps_the_columns_of_an_image(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    table = load(KeyTable, [])
    table._journal.undo = []
    table.insert("a", b"1", cells := array("Q", (1, 2)))
    with monkeypatch.context() as patch:
        patch.setattr(tables, "sys", SimpleNamespace(byteorder="big"))
        (record,) = table.snapshot()
        copy = load(KeyTable, [record])
    assert copy.read_cells("a") == table.read_cells("a") == cells
    cells.byteswap()
    assert decode(record)[-1] == cells.tobytes()


def test_records_are_bounded_and_sparse_pages_are_merged() -> None:
    table = NumberTable(journal := Journal())
    journal.undo = []
    values = [b""] * 2_000 + [bytes(100_000)] * 20 + [b""] * 2_000
    table.extend([*range(len(values))], values)
    assert max(map(len, table.snapshot())) <= IMAGE_RECORD_BYTES
    table.delete_many([key for key in table if key % 100])
    assert len([*table.snapshot()]) <= 3


@pytest.mark.parametrize(
    "page",
    [[[], b"", b""], [[1], b"", bytes(32)], [[b"a\0"], b"", b""], [[b"a\0"], b"b", bytes(32)]],
)
def test_malformed_page_raises_wire_error(page: list[Any]) -> None:
    state = DictState(LeaseTable([]), 0)
    loader = state.load()
    loader.add(next(state.snapshot()))
    with pytest.raises(WireError):
        loader.add(encode([0, "_items", *page]))
    loader.add(encode([0, "_items", [b"a\0"], b"", bytes(32)]))


def test_image_cannot_put_a_container_into_an_attribute() -> None:
    state = DictState(LeaseTable([]), 0)
    with pytest.raises(WireError, match="not an atom"):
        state.load().add(encode([{"_keys_max": [1]}, {}, {}]))


class FailingCalls:
    kind = "Dict"
    fail, invent, hoard = (CommandType(level=LEVELS.high) for _ in range(3))


class FailingState(DictState):
    @command(FailingCalls.fail)
    def fail(self) -> None:
        self._evicts, self.timers.clock_ms, self.history.revision = True, 7, 8
        raise UsageError("too late")

    @command(FailingCalls.invent)
    def invent(self) -> None:
        self.unknown = 1

    @command(FailingCalls.hoard)
    def hoard(self) -> None:
        self._keys_max = [1]


@pytest.mark.parametrize(
    ("name", "error"),
    [("fail", "too late"), ("invent", "must define"), ("hoard", "cannot hold a list")],
)
def test_failed_command_leaves_every_part_unchanged(name: str, error: str) -> None:
    state = FailingState(LeaseTable([]), 0)
    before = [*state.snapshot()]
    (result,) = state.run_commands(CommandContext(1, 0), [(name, 0, [None])], LEVELS.high, 2**40)
    assert error in str(result.error)
    assert [*state.snapshot()] == before


def test_attributes_cannot_change_outside_a_command() -> None:
    with pytest.raises(UsageError, match="outside a command"):
        DictState(LeaseTable([]), 0).timers.clock_ms = 1


def test_heads_are_the_same_in_bulk() -> None:
    table, plain = load(KeyTable, []), ["", "a", "\xff\ud800", "\udc00\U0010ffff"]
    for keys in plain, *([*plain, key] for key in KEYS):
        assert table.pack_many(keys) == [*map(table.pack, keys)]


def remove_run_by_run(table: KeyTable, keys: list[str]) -> None:
    """Apply the rule of all format levels: a page is reviewed after each run of adjacent keys."""
    for number, start, end in table._find_runs(table.select(keys)):
        page = table._open_page(number)
        size = sum(map(len, page.entries[start:end]))
        del page.entries[start:end], page.cells[2 * start : 2 * end]
        table._resize(number, -size)


@pytest.mark.parametrize("seed", fuzzed(range(3)))
def test_removal_searches_once_and_divides_pages_by_the_rule(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(tables, "PAGE_ENTRIES_MAX", 16)
    random, keys = Random(seed), [f"{number:03}" for number in range(600)]
    table, reference = load(KeyTable, []), load(KeyTable, [])
    table._journal.undo, reference._journal.undo = [], []
    for key in random.sample(keys, 500):
        cells = array("Q", random.choices(range(50), k=2))
        table.insert(key, b"", cells)
        reference.insert(key, b"", cells)
    search, searches = tables.bisect_left, list[object]()
    monkeypatch.setattr(tables, "bisect_left", lambda *x: searches.append(x[1]) or search(*x))
    for _ in range(25):
        starts = random.sample(range(600), 6)
        doomed = [*{x: 0 for at in starts for x in keys[at : at + random.choice([1, 20])]}]
        missing, pages = [key for key in doomed if key not in table], len(table._bounds)
        searches.clear()
        assert table.discard_many(doomed)[0] == missing
        repeated = [x for x in map(table.pack, doomed) if searches.count(x) > 1]
        assert len(repeated) <= 2 * len(starts) + pages - len(table._bounds)  # only after a merge
        remove_run_by_run(reference, doomed)
        assert table._bounds == reference._bounds
        table.check_invariants()


def test_strings_are_counted_apart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "PAGE_ENTRIES_MAX", 4)
    table = load(KeyTable, [])
    table._journal.undo = []
    for key in Random(1).sample(KEYS, len(KEYS)):
        assert table.count_strings() == sum(type(each) is str for each in table)
        table[key] = b""
