"""Garbage collection that is scheduled for idle periods, so that it does not delay the token.

Objects created during start-up are frozen. Later reference cycles are collected when the daemon is
idle, or regardless of load once more than COLLECT_OBJECTS_MAX new containers exist.
"""

import asyncio
import gc
from collections.abc import Callable
from typing import Final

CHECK_SECONDS: Final = 10.0
IDLE_DATAGRAMS_PER_CHECK: Final = 2_000
"""The daemon is idle if it performs fewer reads than this within CHECK_SECONDS."""
COLLECT_OBJECTS_MAX: Final = 500_000
"""Number of new containers that forces a collection even under load."""
COLLECT_OBJECTS_MIN: Final = 500
"""Number of new containers below which an idle collection is skipped."""


class IdleGarbageCollector:
    """A timer that runs the garbage collector. `work` returns the total number of reads so far."""

    __slots__ = ("_loop", "_timer", "_work", "_previous_work")

    def __init__(self, loop: asyncio.AbstractEventLoop, work: Callable[[], int]) -> None:
        self._loop = loop
        self._work = work
        self._previous_work = 0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Freeze existing objects, disable automatic collection and start the timer."""
        gc.collect()
        gc.freeze()
        gc.disable()
        self._arm()

    def stop(self) -> None:
        """Stop the timer and restore automatic collection."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            gc.unfreeze()
            gc.enable()

    def check(self) -> bool:
        """Run a collection if one is due, and return True if it ran."""
        work = self._work()
        idle = work - self._previous_work < IDLE_DATAGRAMS_PER_CHECK
        self._previous_work = work
        new_objects = gc.get_count()[0]
        due = new_objects > COLLECT_OBJECTS_MAX or (idle and new_objects > COLLECT_OBJECTS_MIN)
        if due:
            gc.collect()
        return due

    def _arm(self) -> None:
        self._timer = self._loop.call_later(CHECK_SECONDS, self._on_timer)

    def _on_timer(self) -> None:
        self.check()
        self._arm()
