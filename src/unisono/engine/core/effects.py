"""The loop that executes a state machine's effects.

Effects run one at a time and in order; those that they cause run after the ones already drained.
"""

from collections.abc import Callable
from typing import Any, Final

ROUNDS_MAX: Final = 100_000
"""The most `drain` calls per run; more indicates a livelock between machine and driver."""


def run_effects(
    drain: Callable[[], list[Any]],
    handle: Callable[[Any], object],
    is_running: Callable[[], bool] = lambda: True,
) -> None:
    """Pass each effect to `handle` until none remain or `is_running` returns False."""
    rounds = 0
    while effects := drain():
        rounds += 1
        assert rounds < ROUNDS_MAX, (
            f"effects still pending after {ROUNDS_MAX} rounds; next is {effects[0]}"
        )
        for effect in effects:
            handle(effect)
            if not is_running():
                return
