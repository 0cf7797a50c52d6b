"""Waiters: tasks that wait for anything to change on one connection.

Invariants:  everybody wakes in the order of coming, and looks again; who waits is kept, though
             nobody else knows the task.
Must not:    decides what a wait was for.
"""

from __future__ import annotations

import asyncio
from typing import Final

from unisono._base.errors import ClusterTimeout
from unisono._client.commits import Commit

_awaited: Final[set[Waiters]] = set()


class Waiters:
    """Those who wait for one connection."""

    __slots__ = ("_futures", "loop")

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._futures: list[asyncio.Future[bool]] = []

    def wake(self) -> None:
        """Wake everybody."""
        futures = self._futures
        while futures:
            resolve(futures.pop(0), True)

    async def wait(self, deadline: float | None, seconds: float | None = None) -> None:
        """Until `wake`, or for so many seconds; ClusterError TIMEOUT at `deadline`."""
        future: asyncio.Future[bool] = self.loop.create_future()
        self._futures.append(future)
        _awaited.add(self)
        end = deadline
        if seconds is not None:
            end = self.loop.time() + seconds
            end = end if deadline is None else min(deadline, end)
        alarm = None if end is None else self.loop.call_at(end, resolve, future, False)
        try:
            woken = await future
        finally:
            if alarm is not None:
                alarm.cancel()
            # Who was woken is not in the list any more.
            if future in self._futures:
                self._futures.remove(future)
            if not self._futures:
                _awaited.discard(self)
        if not woken and end == deadline:
            raise ClusterTimeout

    async def settle(self, commit: Commit, seconds: float) -> None:
        """Until the message is settled, or for so many seconds; nobody else is woken for it."""
        future: asyncio.Future[bool] = self.loop.create_future()
        commit.on_settled = lambda: resolve(future, True)
        alarm = self.loop.call_later(seconds, resolve, future, False)
        try:
            await future
        finally:
            alarm.cancel()


def resolve(future: asyncio.Future[bool], woken: bool) -> None:
    """Set the result of `future`, unless it is already done."""
    if not future.done():
        future.set_result(woken)
