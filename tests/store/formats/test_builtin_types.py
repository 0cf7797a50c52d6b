"""A next release that adds a command or a type, beside members that lack it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from tests.store.support.lab import NAME, Requests
from unisono.replication.levels import LEVELS
from unisono.store.state.collection_types import CounterState
from unisono.store.state.commands import ObjectState, command
from unisono.store.state.leases import LeaseTable
from unisono.store.state.object_table import BUILTIN_TYPES
from unisono.store.wire.calls import CommandType
from unisono.store.wire.payloads import decode_results

NEXT_LEVEL = LEVELS.high + 1


class FlagCalls:
    kind = "Flag"
    set = CommandType(level=NEXT_LEVEL)


class NextCounterCalls:
    kind = "Counter"
    greet = CommandType(level=NEXT_LEVEL)


class FlagState(ObjectState):
    kind = "Flag"

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self.is_set = False

    @command(FlagCalls.set)
    def set(self) -> None:
        self.is_set = True


class NextCounterState(CounterState):
    @command(NextCounterCalls.greet)
    def greet(self) -> str:
        return "hello"


@contextmanager
def next_release() -> Iterator[None]:
    with patch.dict(BUILTIN_TYPES, Flag=FlagState, Counter=NextCounterState):
        yield


def call_in_both_releases(kind: str, *calls: tuple[Any, ...]) -> Requests:
    """Return the log of the next release, after checking that the current one agrees with it."""
    old, new = Requests(), Requests()
    old.call(*calls, kind=kind)
    with next_release():
        new.call(*calls, kind=kind)
    assert [*old.catalogs[0].snapshot()] == [*new.catalogs[0].snapshot()]
    return new


def test_new_command_waits_for_its_level() -> None:
    log = call_in_both_releases("Counter", ("add", 1), ("greet",))
    assert "raise-level" in str(decode_results(log.outcome)[1].error)
    with next_release():
        log.view(level=NEXT_LEVEL)
        assert log.call(("greet",), kind="Counter") == ["hello"]


def test_new_type_cannot_be_created_before_its_level() -> None:
    log = call_in_both_releases("Flag", ("set",))
    assert NAME not in log.catalogs[0].objects
    with next_release():
        log.view(level=NEXT_LEVEL)
        log.call(("set",), kind="Flag")
    assert NAME in log.catalogs[0].objects
