"""Waiting for events and for cancelled tasks."""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Any


async def wait_until_set(event: asyncio.Event, seconds: float | None) -> None:
    """Return when the event is set, or after `seconds` at the latest."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()


async def cancel_all(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel the tasks and wait for them to finish."""
    for task in tasks:
        task.cancel()
    if tasks:
        await asyncio.wait(tasks)
