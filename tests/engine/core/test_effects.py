"""Tests for the loop that executes a state machine's effects."""

import pytest

from unisono.engine.core import run_effects


class Counter:
    """A machine with the effects 1, 2 and 3, which emits 4 when 2 is handled."""

    def __init__(self) -> None:
        self.effects = [1, 2, 3]
        self.done: list[int] = []

    def drain(self) -> list[int]:
        effects, self.effects = self.effects, []
        return effects

    def handle(self, effect: int) -> None:
        self.done.append(effect)
        if effect == 2:
            self.effects.append(4)


def test_new_effects_run_after_pending_ones() -> None:
    machine = Counter()
    run_effects(machine.drain, machine.handle)
    assert machine.done == [1, 2, 3, 4]


def test_remaining_effects_are_skipped_once_machine_stops() -> None:
    machine = Counter()
    run_effects(machine.drain, machine.handle, lambda: machine.done != [1, 2])
    assert machine.done == [1, 2]


def test_endless_effects_raise_assertion_error() -> None:
    with pytest.raises(AssertionError, match="next is 7"):
        run_effects(lambda: [7], lambda _: None)
