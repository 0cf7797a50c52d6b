"""The one loop over effects: in order, to the end, and not beyond the end of the machine."""

import pytest

from unisono._engine.core import run_effects


class Counter:
    """Wants 1, 2 and 3 done, and 4 once 2 is."""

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


def test_effects_when_one_leads_to_another_then_it_follows_those_that_were_there() -> None:
    machine = Counter()
    run_effects(machine.drain, machine.handle)
    assert machine.done == [1, 2, 3, 4]


def test_effects_when_the_machine_ends_in_between_then_the_rest_is_not_carried_out() -> None:
    machine = Counter()
    run_effects(machine.drain, machine.handle, lambda: machine.done != [1, 2])
    assert machine.done == [1, 2]


def test_effects_when_they_never_end_then_that_is_an_error_of_ours() -> None:
    with pytest.raises(AssertionError, match="next is 7"):
        run_effects(lambda: [7], lambda _: None)
