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

    _is_set = False
    _event: asyncio.Event | None = None
    """It is created by the first wait, since most flags never have one."""

    def is_set(self) -> bool:
        """Return the flag."""
        return self._is_set

    def set(self) -> None:
        """Set the flag, and wake the waiters."""
        self._is_set = True
        if self._event is not None:
            self._event.set()
            self._event = None

    def clear(self) -> None:
        """Reset the flag."""
        self._is_set = False

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait until the flag is set. Return False if `seconds` pass first."""
        if not self._is_set:
            event = self._event = self._event or asyncio.Event()
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    return await event.wait()
        return self._is_set


def spawn(work: Callable[[], Coroutine[Any, Any, object]], name: str) -> None:
    """Run `work` in the background, outside of any `timeout` block, until it returns."""
    task = asyncio.create_task(work(), name=name, context=context_without_deadline())
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
