"""Run the jobs that a delivery causes, for as long as the connection to the ring lasts."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any


def spawn(
    tasks: asyncio.TaskGroup | None, work: Coroutine[Any, Any, None], *ignored: type[Exception]
) -> None:
    """Run `work` in `tasks`, or discard it if that group is missing or has begun to shut down.

    Deliveries go on until all of the group's tasks have ended. Raising would abort such a delivery.
    """

    async def run_quietly() -> None:
        with suppress(*ignored):
            await work

    def discard(_task: object = None) -> None:
        quiet.close()
        work.close()  # a task that is cancelled before its first step never awaits it

    quiet = run_quietly()
    if tasks is not None:
        with suppress(RuntimeError):
            tasks.create_task(quiet).add_done_callback(discard)
            return
    discard()
