"""Tracked dicts and attributes roll back, and support images."""

from collections.abc import Iterable
from copy import deepcopy
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from unisono._base.errors import UsageError, WireError
from unisono.replicated._levels import LEVELS
from unisono.replicated._limits import IMAGE_RECORD_BYTES
from unisono.replicated._state.commands import CommandContext, command
from unisono.replicated._state.dictionary import DictState
from unisono.replicated._state.leases import LeaseTable
from unisono.replicated._state.tracked_values import DictImage, Journal, TrackedDict
from unisono.replicated._wire.plain_values import copy_plain, decode

KEYS = st.sampled_from("abc")
VALUES = st.integers(0, 3) | st.sampled_from([{}, {"x": 1}, {"x": {"y": 1}}])


def load(records: Iterable[bytes]) -> TrackedDict:
    loaded: TrackedDict = Journal().adopt({})
    for record in records:
        loaded.load(*decode(record))
    return loaded


class TrackedMachine(RuleBasedStateMachine):
    """Compares a tracked dict with a built-in one, across rollbacks and open images."""

    def __init__(self) -> None:
        super().__init__()
        self.journal = Journal()
        self.tracked = self.journal.adopt({})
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
            self.journal.roll_back()
        else:
            self.plain = expected
        self.journal.close()

    @rule(key=KEYS, value=VALUES, fails=st.booleans())
    def set(self, key: str, value: Any, fails: bool) -> None:
        self.run(lambda target: target.__setitem__(key, deepcopy(value)), fails=fails)

    @rule(key=KEYS, fails=st.booleans(), must_exist=st.booleans())
    def delete(self, key: str, fails: bool, must_exist: bool) -> None:
        default = () if must_exist else (None,)
        self.run(lambda target: target.pop(key, *default), fails=fails)

    @rule(key=KEYS, value=VALUES, fails=st.booleans())
    def set_many(self, key: str, value: Any, fails: bool) -> None:
        def change(target: Any) -> None:
            items = {key: deepcopy(value), "d": deepcopy(value)}
            if isinstance(target, TrackedDict):
                target.set_many([*items], [*items.values()])
            else:
                target.update(items)

        self.run(change, fails=fails)

    @rule(key=KEYS, value=VALUES | st.none(), fails=st.booleans())
    def change_within(self, key: str, value: Any, fails: bool) -> None:
        def change(target: Any) -> None:
            inner = target[key]["x"] if isinstance(target[key].get("x"), dict) else target[key]
            if value is None:
                del inner["y"]
            else:
                inner["y"] = deepcopy(value)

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
    tracked = Journal().adopt({"a": {"b": 1}})
    for attempt in (lambda: tracked.set_many(["b"], [1]), lambda: tracked["a"].pop("b")):
        with pytest.raises(UsageError, match="outside a command"):
            attempt()
    assert tracked == {"a": {"b": 1}}


def test_changes_that_could_not_be_undone_are_rejected() -> None:
    journal = Journal()
    tracked = journal.adopt({"a": 1})
    journal.open()
    for attempt in (tracked.clear, tracked.popitem, lambda: tracked.update(b=1)):
        with pytest.raises(TypeError, match="bypass the journal"):
            attempt()
    with pytest.raises(UsageError, match="cannot hold a list"):
        tracked["b"] = []
    assert tracked == {"a": 1}


def test_partly_read_image_is_unaffected_by_changes() -> None:
    journal = Journal()
    tracked = journal.adopt({})
    journal.open()
    for number in range(200):
        tracked[number] = {"old": number}
    records = DictImage(tracked).records()
    first = next(records)
    assert len(load([first])) < len(tracked)
    for number in range(200):
        tracked[number]["new"] = 1
        if number % 2:
            del tracked[number]
    tracked["more"] = 1
    tracked.set_many([198], ["replaced"])
    assert [*load([first, *records]).items()] == [
        (number, {"old": number}) for number in range(200)
    ]
    assert tracked[0] == {"old": 0, "new": 1}


def test_bulk_update_with_duplicate_keys_is_rolled_back() -> None:
    journal = Journal()
    tracked = journal.adopt({"a": 0})
    journal.open()
    tracked.set_many(["a", "b", "a", "b"], [1, 2, 3, 4])
    assert tracked == {"a": 3, "b": 4}
    journal.roll_back()
    assert tracked == {"a": 0}


def test_records_are_bounded_when_item_sizes_jump() -> None:
    large = b"x" * 100_000
    values = [0] * 5_000 + [large] * 20 + [""] * 5_000 + [{"a": large}] * 20 + [large * 5]
    items = dict(enumerate(values))
    records = [*DictImage(Journal().adopt(items)).records()]
    assert max(map(len, records[:-1])) <= IMAGE_RECORD_BYTES
    assert len(records) < 100
    assert [*load(records).items()] == [*items.items()]


def test_loaded_items_keep_their_types_and_are_tracked() -> None:
    items = {"\ud800": 2**70, None: {2: -0.0}, b"a": {}}
    loaded = load(DictImage(Journal().adopt(items)).records())
    assert repr(loaded) == repr(items)
    image = DictImage(loaded)
    loaded.journal.open()
    del loaded[None][2]
    assert repr(load(image.records())) == repr(items)


def test_malformed_items_raise_wire_error() -> None:
    for keys, values in [([1], []), ([[1]], [1]), ([1], [([],)]), (1, 1), ([1, 2], [[]])]:
        with pytest.raises(WireError):
            load([]).load(keys, values)


def test_bulk_removal_is_rolled_back_and_hidden_from_images() -> None:
    journal = Journal()
    tracked = journal.adopt({"a": 1, "b": 2, "c": 3})
    image = DictImage(tracked)
    journal.open()
    assert tracked.pop_many(["c", "a"]) == [3, 1]
    assert tracked == {"b": 2}
    assert load([*image.records()]) == {"a": 1, "b": 2, "c": 3}
    with pytest.raises(KeyError):
        tracked.pop_many(["b", "b"])
    journal.roll_back()
    assert tracked == {"a": 1, "b": 2, "c": 3}


class FailingState(DictState):
    @command(level=LEVELS.high)
    def fail(self) -> None:
        self._evicts, self.timers.clock_ms, self.history.revision = True, 7, 8
        raise UsageError("too late")

    @command(level=LEVELS.high)
    def invent(self) -> None:
        self.unknown = 1


@pytest.mark.parametrize(("name", "error"), [("fail", "too late"), ("invent", "must define")])
def test_failed_command_leaves_every_part_unchanged(name: str, error: str) -> None:
    state = FailingState(LeaseTable([]), 0)
    before = [*state.snapshot()]
    (result,) = state.run_commands(CommandContext(1, 0), [[name, 0, [None]]], LEVELS.high, 2**40)
    assert error in str(result.error)
    assert [*state.snapshot()] == before


def test_attributes_cannot_change_outside_a_command() -> None:
    with pytest.raises(UsageError, match="outside a command"):
        DictState(LeaseTable([]), 0).timers.clock_ms = 1
