"""Runs one task per request, with global and per-source concurrency limits.

When a limit is reached, the oldest session that has been slow to authenticate is evicted.
Authenticated sessions are never evicted.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeAlias

from unisono.fencing.limits import FENCING_EVICTION_GRACE_SECONDS

Work: TypeAlias = Callable[[], Coroutine[Any, Any, bool]]
"""Serves one request and returns whether the response was sent."""


class Sessions:
    """The requests that are currently being served."""

    def __init__(
        self, total_max: int, source_max: int, on_failure: Callable[[BaseException], None]
    ) -> None:
        """Set the limits. `on_failure` receives any unexpected exception that ends a session."""
        self.total_max = total_max
        self.source_max = source_max
        self.on_failure = on_failure
        self._sources: dict[asyncio.Task[bool], str] = {}
        """The source address of each session's task, oldest first."""
        self._counts: Counter[str] = Counter()
        self._unauthenticated: dict[asyncio.Task[bool], float] = {}
        """Start time of each unauthenticated session, oldest first."""
        self._loop = asyncio.get_running_loop()

    def __len__(self) -> int:
        return len(self._sources)

    def start(self, source: str, work: Work, on_done: Callable[[bool], None]) -> bool:
        """Start a session; return False if a limit is reached and no session can be evicted.

        When the session ends, `on_done` is called with whether the response was sent, even if the
        task was cancelled before it ran.
        """
        if self._counts[source] >= self.source_max:
            if not self._evict_oldest(source):
                return False
        elif len(self._sources) >= self.total_max and not self._evict_oldest():
            return False
        task = asyncio.create_task(work())
        self._sources[task] = source
        self._counts[source] += 1
        self._unauthenticated[task] = self._loop.time()
        task.add_done_callback(partial(self._on_done, on_done))
        return True

    def mark_authenticated(self) -> None:
        """Mark the current task's session as authenticated, which protects it from eviction."""
        task = asyncio.current_task()
        if task is not None:
            self._unauthenticated.pop(task, None)

    async def close(self) -> None:
        """Cancel all sessions and wait for them to finish."""
        tasks = list(self._sources)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def _evict_oldest(self, source: str | None = None) -> bool:
        latest = self._loop.time() - FENCING_EVICTION_GRACE_SECONDS
        for task, since in self._unauthenticated.items():
            if since > latest:
                return False
            if source is None or self._sources.get(task) == source:
                task.cancel()
                self._remove(task)
                return True
        return False

    def _on_done(self, on_done: Callable[[bool], None], task: "asyncio.Task[bool]") -> None:
        self._remove(task)
        error = None if task.cancelled() else task.exception()
        on_done(not task.cancelled() and error is None and task.result())
        if error is not None:
            self.on_failure(error)

    def _remove(self, task: "asyncio.Task[bool]") -> None:
        self._unauthenticated.pop(task, None)
        source = self._sources.pop(task, None)
        if source is not None:
            self._counts[source] -= 1
            if not self._counts[source]:
                del self._counts[source]
