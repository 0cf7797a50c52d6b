"""The wall clock, for timestamps that people or other programs supply or read.

It can jump, so never use it for timeouts. The simulator substitutes its own `clock`.
"""

import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

clock: Final[ContextVar[Callable[[], int]]] = ContextVar("unisono_wall_clock", default=time.time_ns)


def wall_time() -> int:
    """Return the time in nanoseconds since the Unix epoch."""
    return clock.get()()
