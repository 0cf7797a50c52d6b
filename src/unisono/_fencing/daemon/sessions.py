"""Sessions: one task for each request, within bounds that nobody can use up for others.

Invariants:  when there is no space left, an agent that is slow to prove its key makes space; one
             that has proved it is served to the end.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeAlias

from unisono._fencing.limits import FENCING_SLOW_SECONDS

Work: TypeAlias = Callable[[], Coroutine[Any, Any, bool]]
"""Serves one request; whether its agent has the answer."""


class Sessions:
    """All requests that are served at the moment."""

    def __init__(
        self, total_max: int, source_max: int, on_failure: Callable[[BaseException], None]
    ) -> None:
        """`on_failure` hears of errors that nobody foresaw; they end that one request."""
        self.total_max = total_max
        self.source_max = source_max
        self.on_failure = on_failure
        self._sources: dict[asyncio.Task[bool], str] = {}
        """All tasks, the oldest first."""
        self._counts: Counter[str] = Counter()
        self._unproved: dict[asyncio.Task[bool], float] = {}
        """Since when, the oldest first."""
        self._loop = asyncio.get_running_loop()

    def __len__(self) -> int:
        return len(self._sources)

    def start(self, source: str, work: Work, at_end: Callable[[bool], None]) -> bool:
        """Serve a request in a task of its own; False when everybody else has a better right.

        `at_end` hears whether the agent has its answer, also of a task that was ended before it
        began.
        """
        if self._counts[source] >= self.source_max:
            if not self._end_oldest(source):
                return False
        elif len(self._sources) >= self.total_max and not self._end_oldest():
            return False
        task = asyncio.create_task(work())
        self._sources[task] = source
        self._counts[source] += 1
        self._unproved[task] = self._loop.time()
        task.add_done_callback(partial(self._on_done, at_end))
        return True

    def proved(self) -> None:
        """The agent of the calling task has proved its key: it is served to the end."""
        task = asyncio.current_task()
        if task is not None:
            self._unproved.pop(task, None)

    async def close(self) -> None:
        """End all of them."""
        tasks = list(self._sources)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def _end_oldest(self, source: str | None = None) -> bool:
        latest = self._loop.time() - FENCING_SLOW_SECONDS
        for task, since in self._unproved.items():
            if since > latest:
                return False
            if source is None or self._sources.get(task) == source:
                task.cancel()
                self._remove(task)
                return True
        return False

    def _on_done(self, at_end: Callable[[bool], None], task: "asyncio.Task[bool]") -> None:
        self._remove(task)
        error = None if task.cancelled() else task.exception()
        at_end(not task.cancelled() and error is None and task.result())
        if error is not None:
            self.on_failure(error)

    def _remove(self, task: "asyncio.Task[bool]") -> None:
        self._unproved.pop(task, None)
        source = self._sources.pop(task, None)
        if source is not None:
            self._counts[source] -= 1
            if not self._counts[source]:
                del self._counts[source]
