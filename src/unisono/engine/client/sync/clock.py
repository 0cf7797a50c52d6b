"""The clock of the blocking client. `aio.clock` is its counterpart."""

import time
from time import monotonic as now

__all__ = ["now", "sleep"]


def sleep(seconds: float) -> None:
    """Pause the caller, and only that even if gevent was patched in after this import."""
    time.sleep(seconds)
