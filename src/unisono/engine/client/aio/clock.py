"""The clock of the asyncio client. `sync.clock` is its blocking counterpart."""

from asyncio import get_running_loop, sleep

__all__ = ["now", "sleep"]


def now() -> float:
    """Return the running event loop's time in seconds, which is virtual in a simulation."""
    return get_running_loop().time()
