"""A wait queue for the tasks that use one connection.

Tasks are woken in FIFO order and must recheck their condition. The event loop holds tasks weakly,
so a global set keeps each non-empty queue, and thereby its tasks, alive.
"""

from __future__ import annotations

import asyncio
from typing import Final

from unisono._base.errors import ClusterTimeout

_awaited: Final[set[Waiters]] = set()


class Waiters:
    """The tasks that are waiting for a change on one connection."""

    __slots__ = ("_futures", "loop")

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._futures: list[asyncio.Future[bool]] = []

    def wake(self) -> None:
        """Wake all waiting tasks."""
        futures = self._futures
        while futures:
            resolve(futures.pop(0), True)

    async def wait(self, deadline: float | None, seconds: float | None = None) -> None:
        """Wait until `wake` is called or `seconds` have passed.

        Raises ClusterTimeout at `deadline`.
        """
        future: asyncio.Future[bool] = self.loop.create_future()
        self._futures.append(future)
        _awaited.add(self)
        end = deadline
        if seconds is not None:
            end = self.loop.time() + seconds
            end = end if deadline is None else min(deadline, end)
        timer = None if end is None else self.loop.call_at(end, resolve, future, False)
        try:
            woken = await future
        finally:
            if timer is not None:
                timer.cancel()
            # `wake` has already removed the futures that it resolved.
            if future in self._futures:
                self._futures.remove(future)
            if not self._futures:
                _awaited.discard(self)
        if not woken and end == deadline:
            raise ClusterTimeout


def resolve(future: asyncio.Future[bool], woken: bool) -> None:
    """Set the result of `future`, unless it is already done."""
    # Checking first is not enough: `asyncio.run` cancels from its SIGINT handler, at any bytecode.
    try:  # noqa: SIM105  `suppress` is too slow for this path
        future.set_result(woken)
    except asyncio.InvalidStateError:
        pass
