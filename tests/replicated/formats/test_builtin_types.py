"""A next release that adds a command or a type, beside members that lack it."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from tests.replicated.core.test_catalog import ANN, NAME, Log, Replica
from unisono import Replicated, command
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.replicated._log.protocol.log import Entry, Participant, ViewRecord
from unisono.replicated._state.builtin_types import BUILTIN_TYPES, COMMANDS_ADDED
from unisono.replicated._state.collection_types import CounterState
from unisono.replicated._state.outcomes import Failure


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


@contextmanager
def record_entries(new: Replica) -> Iterator[list[Entry]]:
    """Run the next release during the block, after which the list holds what it has executed."""
    entries: list[Entry] = []
    with next_release(), patch.object(new.catalog, "apply", wraps=new.catalog.apply) as apply:
        yield entries
    entries += (each.args[0] for each in apply.call_args_list)


def assert_old_member_agrees(new: Replica, entries: list[Entry]) -> None:
    old = Log().replicas[0].catalog
    for entry in entries:
        old.apply(entry)
    assert [*old.snapshot()] == [*new.catalog.snapshot()]


def test_new_command_waits_for_its_level_even_if_all_holders_have_it() -> None:
    log = Log()
    (new,) = log.replicas
    with record_entries(new) as entries:
        log.open(ANN, CounterState)
        number = log.call(ANN, ("greet",))
    (result,) = new.machine.results.get(ANN, number) or []
    assert isinstance(result, Failure)
    assert "raise-level" in str(result.error)
    assert_old_member_agrees(new, entries)

    configuration = Configuration(b"cluster", (), 3, 3, False, 0, level=3)
    participant = Participant((1, ANN[0]), ANN, ANN, "", False)
    with next_release():
        new.catalog.start_view(9, ViewRecord(9, configuration, (participant,), (), False))
        assert new.machine.results.get(ANN, log.call(ANN, ("greet",))) == ["hello"]


def test_new_type_cannot_be_created_before_its_level() -> None:
    log = Log()
    (new,) = log.replicas
    with record_entries(new) as entries:
        log.open(ANN, Flag)
    assert NAME not in new.catalog.objects
    assert_old_member_agrees(new, entries)
