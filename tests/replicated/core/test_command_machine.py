"""Command machines: results, copies and what strangers send, without a cluster."""

from typing import Any

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import CommitUnknown, Diverged, UnisonoError, UsageError
from unisono.replicated import Dict, Replicated, command
from unisono.replicated._core import command_machine
from unisono.replicated._core.command_batch import CommandBatch
from unisono.replicated._core.command_machine import CommandMachine, Failure, encode_writer
from unisono.replicated._core.coordination import Coordination
from unisono.replicated._core.plain_values import decode, encode
from unisono.replicated._limits import PLAIN_DEPTH_MAX


class SoldOut(Exception):
    """Of the program itself."""


class TooFew(Exception):
    """Its arguments are not what it is made of."""

    def __init__(self, left: int) -> None:
        super().__init__(f"only {left:d} left")


class Shop(Replicated):
    """It raises all kinds of things."""

    def __init__(self) -> None:
        self.sold: dict[str, int] = {}

    @command
    def sell(self, name: str) -> int:
        self.sold[name] = self.sold.get(name, 0) + 1
        if name == "tea":
            raise SoldOut(name, 3)
        if name == "milk":
            raise LookupError(name)
        if name == "cup":
            raise TooFew(3)
        if name == "cake":
            raise type("Strange", (Exception,), {})(object())
        return self.sold[name]


Machine = CommandMachine[Any]


def make(kind: type[Replicated], process: int) -> Machine:
    return CommandMachine(kind, encode_writer(bytes([process] * 8), 1, process))


def batch(machine: Machine, number: int, *calls: tuple[Any, ...], received: int = 0) -> bytes:
    commands = CommandBatch()
    for name, *arguments in calls:
        commands.add(name, tuple(arguments))
    return machine.encode_batch(commands.runs, number, received, 1_000, 5)


def copy(one: Machine, other: Machine) -> None:
    other.restore(iter([*one.snapshot()]))


def test_results_when_the_writer_was_cut_off_then_another_copy_has_them() -> None:
    writer, other = make(Shop, 1), make(Shop, 2)
    names = ("pen", "tea", "milk", "cake", "cup")
    operation = batch(writer, 1, *(("sell", name) for name in names), ("steal",))
    other.apply(operation)
    copy(other, writer)
    sold, *errors = writer.take_results(1) or []
    assert sold == 1
    assert [type(each) for each in errors] == [Failure] * 5
    assert repr([each.error for each in errors]) == (
        "[SoldOut('tea', 3), LookupError('milk'), UnisonoError('Strange: '), "
        "UnisonoError('TooFew: only 3 left'), UsageError('command steal is not available "
        "in all replicas yet: start the new version everywhere first')]"
    )
    assert isinstance(errors[2].error, UnisonoError)
    assert writer.object.sold == {"pen": 1}
    assert [*writer.snapshot()][1:] == [*other.snapshot()][1:]


def test_results_when_the_writer_has_them_then_are_forgotten() -> None:
    writer, other = make(Shop, 1), make(Shop, 2)
    for number in range(1, 4):
        operation = batch(writer, number, ("sell", "pen"), received=number - 1)
        writer.apply(operation)
        other.apply(operation)
        assert writer.take_results(number) == [number]
    copy(other, writer)
    assert writer.take_results(3) == [3]
    with pytest.raises(CommitUnknown, match="was applied"):
        writer.take_results(2)


def test_results_when_too_many_wrote_then_those_of_the_oldest_are_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(command_machine, "WRITERS_REMEMBERED_MAX", 2)
    reader = make(Dict, 1)
    writers = [make(Dict, process) for process in range(2, 5)]
    for writer in writers:
        operation = batch(writer, 1, ("pop", "a"))
        writer.apply(operation)
        reader.apply(operation)
    assert len(reader._results) == 2


class Capitals(Dict, version=1):
    """Its keys are written in capitals."""

    @command
    def set(self, key: str, value: Any) -> None:
        self._items[key.upper()] = value


def test_calls_when_many_follow_each_other_then_do_what_each_alone_would() -> None:
    many, single, own = make(Dict, 1), make(Dict, 1), make(Capitals, 2)
    calls = [("set", "a", 1), ("set", "b", 2), ("set", "a", [3]), ("clear",), ("set", "c", 4)]
    wrong = [("set", "d", 5), ("set", ["e"], 6), ("set", "f"), ("set", "g", 7), ("set", "h", 8)]
    operation = batch(many, 1, *calls, *wrong)
    many.apply(operation)
    own.apply(operation)
    for number, each in enumerate([*calls, *wrong], 1):
        single.apply(batch(single, number, each))
    assert [*many.object.items()] == [*single.object.items()]
    assert dict(many.object.items()) == {"c": 4, "d": 5, "g": 7, "h": 8}
    assert dict(own.object.items()) == {"C": 4, "D": 5, "G": 7, "H": 8}
    failed = [type(each) is Failure for each in many.take_results(1) or []]
    assert [place for place, each in enumerate(failed) if each] == [6, 7]


class Stock(Replicated, version=1):
    """What programs run today."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}
        self.note = ""

    @command
    def add(self, name: str) -> None:
        self.items[name] = self.items.get(name, 0) + 1

    @command
    def forget_note(self) -> None:
        del self.note


class NewStock(Stock, version=1):
    """What they are exchanged for one by one."""

    def __init__(self) -> None:
        super().__init__()
        self.reserved: list[str] = []

    @command
    def reserve(self, name: str) -> int:
        self.reserved.append(name)
        return len(self.reserved)


def test_command_when_some_copies_do_not_have_it_then_runs_in_none() -> None:
    old, new = make(Stock, 1), make(NewStock, 2)
    members = new.encode_members([], [old.program, new.program])
    asked = batch(new, 1, ("add", "tea"), ("reserve", "tea"))
    for machine in (old, new):
        machine.apply(members)
        machine.apply(asked)
    none, refused = new.take_results(1) or []
    assert none is None
    assert isinstance(refused.error, UsageError)
    assert new.object.reserved == []
    assert old._digest == new._digest


def test_copy_when_of_an_earlier_version_then_new_attributes_begin_and_old_ones_stay_away() -> None:
    old, new, newer = make(Stock, 1), make(NewStock, 2), make(NewStock, 3)
    old.apply(batch(old, 1, ("add", "tea"), ("forget_note",)))
    copy(old, new)
    copy(new, newer)
    members, asked = new.encode_members([], [new.program]), batch(new, 1, ("reserve", "tea"))
    for machine in (new, newer):
        machine.apply(members)
        machine.apply(asked)
        assert vars(machine.object) == {"items": {"tea": 1}, "reserved": ["tea"]}
    assert new.take_results(1) == [1]


class Boxes(Replicated):
    """Boxes in boxes."""

    def __init__(self) -> None:
        self.boxes: dict[str, Any] = {"small": {}}

    @command
    def pack(self, depth: int) -> None:
        value: Any = 1
        for _ in range(depth):
            value = [value]
        self.boxes["small"]["box"] = value


def test_copy_when_a_value_is_as_deep_as_possible_then_takes_what_the_others_take() -> None:
    one, other = make(Boxes, 1), make(Boxes, 2)
    copy(one, other)
    for depth in range(PLAIN_DEPTH_MAX - 4, PLAIN_DEPTH_MAX + 1):
        operation = batch(one, depth, ("pack", depth))
        one.apply(operation)
        other.apply(operation)
        assert one.object.boxes == other.object.boxes


def test_copy_when_it_was_on_another_branch_then_takes_over_without_complaint() -> None:
    one, two = make(Dict, 1), make(Dict, 2)
    common = batch(one, 1, ("set", "a", 1))
    for machine in (one, two):
        machine.apply(common)
        machine.apply(batch(machine, 2, ("set", "b", machine is one)))
        machine.apply(batch(machine, 3, ("set", "c", 1)))
    copy(one, two)
    assert two.object["b"] is True


def test_copy_when_others_had_left_there_then_takes_over_without_complaint() -> None:
    """The last message of a round can reach one copy only, which is then cut off."""
    one, two = make(Coordination, 1), make(Coordination, 2)
    common = batch(one, 1, ("enter", "report", 1, None, True))
    for machine, names in ((one, [bytes([1] * 8), bytes([2] * 8)]), (two, [bytes([2] * 8)])):
        machine.apply(common)
        machine.apply(machine.encode_members(names, [machine.program]))
    copy(two, one)
    assert one.object.find_holder("report") is None


def test_copy_when_the_first_command_already_differs_then_is_found() -> None:
    one, two = make(Shop, 1), make(Shop, 2)
    operation = batch(one, 1, ("sell", "pen"), ("sell", "ink"))
    one.apply(operation)
    two.apply(operation.replace(b"ink", b"cup"))
    with pytest.raises(Diverged, match=r"diverged at the command sell\('cup'\), written by 1:1"):
        copy(one, two)


def test_copy_when_one_of_many_calls_differs_then_the_first_of_them_is_named() -> None:
    one, two = make(Dict, 1), make(Dict, 2)
    operation = batch(one, 1, ("pop", "x"), ("set", "a", 1), ("set", "b", 2), ("pop", "b"))
    one.apply(operation)
    two.apply(operation.replace(b'"b",2', b'"b",3'))
    with pytest.raises(Diverged, match=r"diverged at the command set\('a', 1\), written by 1:1"):
        copy(one, two)


def test_copy_when_another_one_differs_then_hears_of_it_with_the_next_batch() -> None:
    one, two = make(Dict, 1), make(Dict, 2)
    doubts: list[int] = []
    two.doubted = lambda: doubts.append(1)
    for machine in (one, two):
        machine.apply(batch(one, 1, ("set", "a", machine is one)))
    two.apply(batch(one, 2, ("set", "a", 5)))
    assert doubts == [1]


@in_one_test(
    "operation",
    [
        b"",
        b"[]",
        b'{"a":1}',
        b'{"members":1}',
        encode([["1:1/aa", 1, 0, 0, 0, 0, 0], 5]),
        encode([["1:1/aa", 1, 0, 0, 0, 0, 0], [5]]),
        encode([["1:1/aa", 1, 0, 0, 0, 0, 0], [[]]]),
        encode([["1:1/aa", 1, 0, 0, 0, 0, 0], [["set", 2, ["a"]]]]),
        encode([["1:1/aa", 1, 0, 0, 0, 0, 0], [["set", 2, ["a", 2, "b"]]]]),
        encode([["1:1/aa", 1, 0, 0, 0, 0, 0], [["set", -1, ["a", 2]]]]),
        encode([["1:1/aa", "1", 0, 0, 0, 0, 0], []]),
        encode([["1:1/aa", 1], []]),
        encode([["somebody", 1, 0, 0, 0, 0, 0], [["set", 2, ["a", 2]]]]),
        encode([["1:1/aa", 1, 0, 0, 0, 0, 0], [[["set"], 2, ["a", 2]]]]),
        encode(
            [
                ["1:1/aa", 1, 0, 0, 0, 0, 0],
                [["__init__", 0, [None]], ["get", 1, ["a"]], ["_", 0, []]],
            ]
        ),
    ],
)
def test_operation_when_it_comes_from_a_stranger_then_changes_nothing(operation: bytes) -> None:
    machine = make(Dict, 1)
    machine.apply(batch(machine, 1, ("set", "a", 1)))
    machine.apply(operation)
    assert dict(machine.object.items()) == {"a": 1}
    machine.apply(batch(machine, 2, ("set", "a", 2)))
    assert dict(machine.object.items()) == {"a": 2}


def test_batch_when_decoded_then_has_all_that_commands_can_ask_for() -> None:
    machine = make(Dict, 7)
    head, runs = decode(batch(machine, 3, ("set", "a", (1, b"2")), ("set", "b", 1), ("clear",)))
    assert head[:3] == ["1:7/0707070707070707", 3, 0]
    assert head[-2:] == [1_000, 5]
    assert runs == [["set", 2, ["a", (1, b"2"), "b", 1]], ["clear", 0, [None]]]
