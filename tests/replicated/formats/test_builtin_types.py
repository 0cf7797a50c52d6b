"""A next release that adds a command or a type, beside members that lack it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from tests.replicated.support.lab import NAME, Requests
from unisono.replicated._levels import LEVELS
from unisono.replicated._state.builtin_types import BUILTIN_TYPES, COMMANDS_ADDED
from unisono.replicated._state.collection_types import CounterState
from unisono.replicated._state.outcomes import decode_results
from unisono.replicated._state.replicated_object import Replicated, command

NEXT_LEVEL = LEVELS.high + 1


class Flag(Replicated, stored_name="Flag"):
    @command
    def set(self) -> None:
        self.is_set = True


@contextmanager
def next_release() -> Iterator[None]:
    @command
    def greet(_self: CounterState) -> str:
        return "hello"

    with (
        patch.object(CounterState, "greet", greet, create=True),
        patch.dict(BUILTIN_TYPES, Flag=Flag),
        patch.dict(COMMANDS_ADDED, {NEXT_LEVEL: {"Counter": "greet", "Flag": "set"}}),
    ):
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
