"""Effects: the one loop that carries out what a machine wants done.

Interface:   `carry_out`, for drivers and tests of one machine.
Invariants:  one by one, in the machine's order; what comes of an effect follows after those that
             were there before it. A machine that never has done is an error of ours.
"""

from collections.abc import Callable
from typing import Any, Final

ROUNDS_MAX: Final = 100_000
"""Of `drain` in one call; more means that a machine and its driver answer each other for ever."""


def carry_out(
    drain: Callable[[], list[Any]],
    handle: Callable[[Any], object],
    is_running: Callable[[], bool] = lambda: True,
) -> None:
    """Give `handle` every effect until there are none, or until the machine is gone."""
    rounds = 0
    while effects := drain():
        rounds += 1
        assert rounds < ROUNDS_MAX, f"effects without end: {effects[0]}"
        for effect in effects:
            handle(effect)
            if not is_running():
                return
