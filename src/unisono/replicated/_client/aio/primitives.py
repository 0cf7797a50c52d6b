"""What the facades need from asyncio. `sync.primitives` offers the same with threads."""

import asyncio
from asyncio import current_task as current_owner
from asyncio import sleep
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from unisono._os.loss_guard import LossGuard
from unisono.replicated._client.deadlines import context_without_deadline
from unisono.replicated._state.calls import Call, Deferred

__all__ = ["IS_BLOCKING", "Call", "Event", "LossGuard", "current_owner", "defer", "sleep", "spawn"]

IS_BLOCKING: bool = False
defer: Final = Deferred
"""Calls a function with the given arguments once the result is awaited."""
_tasks: Final[set[asyncio.Task[object]]] = set()


class Event:
    """A flag for which tasks can wait."""

    def __init__(self) -> None:
        self._event = event = asyncio.Event()
        self.set, self.clear, self.is_set = event.set, event.clear, event.is_set

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait until the flag is set. Return False if `seconds` pass first."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                return await self._event.wait()
        return self.is_set()


def spawn(work: Callable[[], Coroutine[Any, Any, object]], name: str) -> None:
    """Run `work` in the background, outside of any `timeout` block, until it returns."""
    task = asyncio.create_task(work(), name=name, context=context_without_deadline())
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
