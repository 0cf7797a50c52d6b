"""A next release that adds a command or a type, beside members that lack it."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from tests.replicated.keys.lab import NAME, Requests
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.replicated._log.protocol.log import ViewRecord
from unisono.replicated._state.builtin_types import BUILTIN_TYPES, COMMANDS_ADDED
from unisono.replicated._state.collection_types import CounterState
from unisono.replicated._state.replicated_object import Replicated, command


class Flag(Replicated, version=1):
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
        patch.dict(COMMANDS_ADDED, {3: {"Counter": "greet", "Flag": "set"}}),
    ):
        yield


def call_beside_an_old_member(kind: str, name: str) -> Requests:
    """Check that a member of the next release refuses a call, as one of this release does."""
    old, new = Requests(), Requests()
    with next_release():
        assert new.call((name,), kind=kind) == ["UsageError"]
    old.call((name,), kind=kind)
    assert NAME not in new.catalogs[0].objects
    assert [*old.catalogs[0].snapshot()] == [*new.catalogs[0].snapshot()]
    return new


def raise_level(log: Requests) -> None:
    log.index += 1
    configuration = Configuration(b"cluster", (), 3, 3, False, 0, level=3)
    log.catalogs[0].start_view(log.index, ViewRecord(log.index, configuration, (), (), False))


def test_new_command_waits_for_its_level() -> None:
    log = call_beside_an_old_member("Counter", "greet")
    assert b"raise-level" in log.outcome
    with next_release():
        raise_level(log)
        assert log.call(("greet",), kind="Counter") == ["hello"]


def test_new_type_cannot_be_created_before_its_level() -> None:
    log = call_beside_an_old_member("Flag", "set")
    with next_release():
        raise_level(log)
        assert log.call(("set",), kind="Flag") == [None]
