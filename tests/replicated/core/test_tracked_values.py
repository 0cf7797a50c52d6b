"""Tracked dicts and lists behave like built-in ones, roll back, and support images."""

from collections.abc import Iterable
from copy import deepcopy
from enum import StrEnum
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import IMAGE_RECORD_BYTES, PLAIN_DEPTH_MAX
from unisono.replicated._state.plain_values import copy_plain, decode, encode, pack
from unisono.replicated._state.tracked_values import DictImage, Journal, TrackedDict

KEYS = st.sampled_from("abc")
VALUES = (
    st.integers(0, 3)
    | st.lists(st.integers(0, 3), max_size=3)
    | st.sampled_from([{"x": [1]}, (1, (2,))])
)
CALLS = [
    "append", "extend", "insert", "pop_first", "pop_last", "remove", "sort", "reverse", "clear",
    "set", "set_slice", "delete_slice", "double", "add",
]  # fmt: skip


def load(records: Iterable[bytes]) -> TrackedDict:
    loaded: TrackedDict = Journal().adopt({}, None)
    for record in records:
        loaded.load(*decode(record))
    return loaded


def change_list(items: Any, call: str, value: int) -> None:
    """Apply the named modification to a built-in or tracked list."""
    match call:
        case "append":
            items.append(value)
        case "extend":
            items.extend([value, [value]])
        case "insert":
            items.insert(1, value)
        case "pop_first":
            items.pop(0)
        case "pop_last":
            items.pop()
        case "remove":
            items.remove(value)
        case "sort":
            items.sort(key=str, reverse=True)
        case "reverse":
            items.reverse()
        case "clear":
            items.clear()
        case "set":
            items[value] = -1
        case "set_slice":
            items[value:] = [7, 8]
        case "delete_slice":
            del items[:value]
        case "double":
            items *= 2
        case "add":
            items += [value]


class TrackedMachine(RuleBasedStateMachine):
    """Compares a tracked dict with a built-in one, across rollbacks and open images."""

    def __init__(self) -> None:
        super().__init__()
        self.journal = Journal()
        self.tracked = self.journal.adopt({}, None)
        self.plain: dict[str, Any] = {}
        self.images: list[tuple[DictImage, dict[str, Any]]] = []

    def run(self, change: Any, *, fails: bool) -> None:
        self.journal.open()
        expected = deepcopy(self.plain)
        errors = []
        for target in (self.tracked, expected):
            try:
                change(target)
                errors.append("")
            except (KeyError, IndexError, ValueError, AttributeError, TypeError) as error:
                errors.append(type(error).__name__)
        assert errors[0] == errors[1]
        if fails or errors[0]:
            self.journal.take_back()
        else:
            self.plain = expected
        self.journal.close()

    @rule(key=KEYS, value=VALUES, fails=st.booleans())
    def set(self, key: str, value: Any, fails: bool) -> None:
        self.run(lambda target: target.__setitem__(key, deepcopy(value)), fails=fails)

    @rule(key=KEYS, fails=st.booleans(), way=st.sampled_from(["del", "pop", "popitem", "clear"]))
    def delete(self, key: str, fails: bool, way: str) -> None:
        def change(target: Any) -> None:
            match way:
                case "del":
                    del target[key]
                case "pop":
                    target.pop(key, None)
                case "popitem":
                    target.setdefault("last", 1)
                    target.popitem()
                case "clear":
                    target.clear()

        self.run(change, fails=fails)

    @rule(key=KEYS, value=VALUES, fails=st.booleans())
    def update(self, key: str, value: Any, fails: bool) -> None:
        def change(target: Any) -> None:
            target.update({key: deepcopy(value)}, d=deepcopy(value))
            target |= {"e": deepcopy(value)}

        self.run(change, fails=fails)

    @rule(key=KEYS, value=st.integers(0, 3), call=st.sampled_from(CALLS), fails=st.booleans())
    def change_within(self, key: str, value: int, call: str, fails: bool) -> None:
        def change(target: Any) -> None:
            items = target.setdefault(key, [])
            change_list(items["x"] if isinstance(items, dict) else items, call, value)

        self.run(change, fails=fails)

    @rule()
    def open_image(self) -> None:
        self.images.append((DictImage(self.tracked), deepcopy(self.plain)))

    @rule()
    def read_image(self) -> None:
        if self.images:
            image, expected = self.images.pop(0)
            assert load(image.records()) == expected

    @invariant()
    def matches_the_model(self) -> None:
        assert self.tracked == self.plain
        assert copy_plain(self.tracked) == self.plain
        assert len(self.journal.images.get(id(self.tracked), [])) == len(self.images)


TestTrackedValues = TrackedMachine.TestCase


def test_changes_outside_a_command_are_rejected() -> None:
    journal = Journal()
    tracked = journal.adopt({}, None)
    journal.open()
    tracked["a"] = [1]
    journal.close()
    for attempt in (tracked.clear, lambda: tracked.update(b=1), lambda: tracked["a"].append(2)):
        with pytest.raises(UsageError, match="outside a command"):
            attempt()
    assert tracked == {"a": [1]}


def test_partly_read_image_is_unaffected_by_changes() -> None:
    journal = Journal()
    tracked = journal.adopt({}, None)
    journal.open()
    for number in range(200):
        tracked[number] = [number]
    records = DictImage(tracked).records()
    first = next(records)
    assert len(load([first])) < len(tracked)
    for number in range(200):
        tracked[number].append("new")
        if number % 2:
            del tracked[number]
    tracked["more"] = 1
    tracked.set_many([198], ["replaced"])
    assert [*load([first, *records]).items()] == [(number, [number]) for number in range(200)]
    assert pack(tracked[0]) == [0, "new"]


def test_depth_limit_applies_to_incremental_nesting() -> None:
    journal = Journal()
    journal.open()
    top = journal.adopt({"list": []}, None)
    dicts, lists = top, top["list"]
    for _ in range(PLAIN_DEPTH_MAX - 2):
        dicts = dicts.setdefault("a", {})
        lists.append([])
        lists = lists[0]
    dicts["a"] = {}
    for attempt in (lambda: dicts["a"].update(b={}), lambda: lists.append([])):
        with pytest.raises(UsageError, match="nested too deeply"):
            attempt()
    assert copy_plain(top) == decode(encode(pack(top)))


class State(StrEnum):
    OPEN = "open"


def test_key_that_only_equals_a_plain_key_is_rejected() -> None:
    journal = Journal()
    tracked = journal.adopt({}, None)
    journal.open()
    tracked["open"] = 1
    for attempt in (
        lambda: tracked.pop(State.OPEN),
        lambda: tracked.__delitem__(State.OPEN),
        lambda: tracked.__setitem__(State.OPEN, 1),
    ):
        with pytest.raises(UsageError, match="State cannot be replicated"):
            attempt()
    assert tracked == {"open": 1}


def test_bulk_update_with_duplicate_keys_is_rolled_back() -> None:
    journal = Journal()
    tracked = journal.adopt({"a": 0}, None)
    journal.open()
    tracked.set_many(["a", "b", "a", "b"], [1, 2, 3, 4])
    assert tracked == {"a": 3, "b": 4}
    journal.take_back()
    assert tracked == {"a": 0}


def test_records_are_bounded_when_item_sizes_jump() -> None:
    large = b"x" * 100_000
    values = [0] * 5_000 + [large] * 20 + [""] * 5_000 + [{"a": [large]}] * 20 + [large * 5]
    items = dict(enumerate(values))
    records = [*DictImage(Journal().adopt(items, None)).records()]
    assert max(map(len, records[:-1])) <= IMAGE_RECORD_BYTES
    assert len(records) < 100
    assert [*load(records).items()] == [*items.items()]


def test_loaded_items_keep_their_types_and_are_tracked() -> None:
    items = {(1, ("\ud800",)): [(2**70,)], None: {(2,): -0.0}, b"a": ()}
    loaded = load(DictImage(Journal().adopt(items, None)).records())
    assert repr(loaded) == repr(items)
    image = DictImage(loaded)
    loaded.journal.open()
    loaded[None].clear()
    assert repr(load(image.records())) == repr(items)


def test_malformed_items_raise_wire_error() -> None:
    for keys, values in [([1], []), ([[1]], [1]), ([1], [([],)]), (1, 1), ([1, 2], [[]])]:
        with pytest.raises(WireError):
            load([]).load(keys, values)


def test_trace_does_not_depend_on_earlier_tuples() -> None:
    """A replica that loaded a snapshot must agree with one that executed every command."""
    traces = []
    for earlier, value in [((1,), [[1]]), (1, [[1]]), (1, [(1,)])]:
        journal = Journal()
        tracked = journal.adopt({"earlier": earlier}, None)
        journal.open()
        tracked["a"] = value
        traces.append(encode(journal.trace))
    assert traces[0] == traces[1] != traces[2]


def test_bulk_removal_is_rolled_back_and_hidden_from_images() -> None:
    journal = Journal()
    tracked = journal.adopt({"a": 1, "b": 2, "c": 3}, None)
    image = DictImage(tracked)
    journal.open()
    assert tracked.pop_many(["c", "a"]) == [3, 1]
    assert tracked == {"b": 2}
    assert load([*image.records()]) == {"a": 1, "b": 2, "c": 3}
    with pytest.raises(KeyError):
        tracked.pop_many(["b", "b"])
    journal.take_back()
    assert tracked == {"a": 1, "b": 2, "c": 3}
