"""Test the hypervisors on demand, because a connection to one that hangs stays open."""

import asyncio
from collections.abc import Awaitable, Callable, Set
from typing import Final

INTERVAL_SECONDS_MIN: Final = 1.0
"""Minimum time between two checks, since any local user can trigger one."""


class HealthCheck:
    """Runs `find_failing` when asked to, and keeps its latest result."""

    def __init__(self, find_failing: Callable[[], Awaitable[Set[str]]]) -> None:
        self._find_failing = find_failing
        self._requested = asyncio.Event()
        self.failing: Set[str] = frozenset()
        """The locations of the hypervisors that failed the latest check."""
        self.completed = 0
        """The number of checks so far, from which a client can tell that its check has finished."""

    def request(self) -> None:
        """Schedule a check, unless one is already scheduled or running."""
        self._requested.set()

    async def run(self) -> None:
        """Execute the requested checks until cancelled."""
        while True:
            await self._requested.wait()
            self.failing = await self._find_failing()
            self.completed += 1
            self._requested.clear()
            await asyncio.sleep(INTERVAL_SECONDS_MIN)
