"""Dicts and lists of replicated objects do what Python's do, and take back what failed."""

from copy import deepcopy
from enum import StrEnum
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from unisono._base.errors import UsageError
from unisono.replicated._core.plain_values import copy_plain, decode, encode, pack
from unisono.replicated._core.tracked_values import DictImage, Journal, TrackedDict
from unisono.replicated._limits import PLAIN_DEPTH_MAX

KEYS = st.sampled_from("abc")
VALUES = st.integers(0, 3) | st.lists(st.integers(0, 3), max_size=3) | st.just({"x": [1]})
CALLS = [
    "append", "extend", "insert", "pop_first", "pop_last", "remove", "sort", "reverse", "clear",
    "set", "set_slice", "delete_slice", "double", "add",
]  # fmt: skip


def change_list(items: Any, call: str, value: int) -> None:
    """The same on a list and on a tracked one."""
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
    """A tracked dict beside an ordinary one. Some commands fail, some images are looked at."""

    def __init__(self) -> None:
        super().__init__()
        self.journal = Journal()
        self.tracked = TrackedDict(self.journal, None)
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
    def look(self) -> None:
        self.images.append((DictImage(self.tracked), deepcopy(self.plain)))

    @rule()
    def read_image(self) -> None:
        if self.images:
            image, expected = self.images.pop(0)
            items = [item for chunk in image.chunks() for item in chunk]
            assert dict(decode(encode(items))) == expected

    @invariant()
    def equal(self) -> None:
        assert self.tracked == self.plain
        assert copy_plain(self.tracked) == self.plain
        assert len(self.journal.images.get(id(self.tracked), [])) == len(self.images)


TestTrackedValues = TrackedMachine.TestCase


def test_tracked_value_when_no_command_runs_then_cannot_change() -> None:
    journal = Journal()
    tracked = TrackedDict(journal, None)
    journal.open()
    tracked["a"] = [1]
    journal.close()
    for attempt in (tracked.clear, lambda: tracked.update(b=1), lambda: tracked["a"].append(2)):
        with pytest.raises(UsageError, match="outside a command"):
            attempt()
    assert tracked == {"a": [1]}


def test_image_when_read_in_part_then_shows_what_was_though_all_changes() -> None:
    journal = Journal()
    tracked = TrackedDict(journal, None)
    journal.open()
    for number in range(200):
        tracked[number] = [number]
    chunks = DictImage(tracked).chunks()
    items = next(chunks)
    for number in range(200):
        tracked[number].append("new")
        if number % 2:
            del tracked[number]
    tracked["more"] = 1
    items += [item for chunk in chunks for item in chunk]
    assert items == [[number, [number]] for number in range(200)]
    assert pack(tracked[0]) == [0, "new"]


def test_value_when_it_grows_step_by_step_then_never_deeper_than_can_be_copied() -> None:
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


def test_key_when_it_only_equals_a_plain_one_then_is_refused_in_every_way() -> None:
    journal = Journal()
    tracked = TrackedDict(journal, None)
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
