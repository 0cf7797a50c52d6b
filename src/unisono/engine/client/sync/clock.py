"""The clock of the blocking client. `aio.clock` is its counterpart."""

from time import monotonic as now
from time import sleep

__all__ = ["now", "sleep"]
