"""The wall clock, which anybody may set: only for times that people or other programs gave.

Interface:   `wall_time`; `clock` is another one where machines are simulated.
"""

import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

clock: Final[ContextVar[Callable[[], int]]] = ContextVar("unisono_wall_clock", default=time.time_ns)


def wall_time() -> int:
    """Nanoseconds since 1970."""
    return clock.get()()
