"""Background tasks without which the daemon must not go on serving."""

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def supervise(*jobs: Coroutine[Any, Any, None]) -> Iterator[None]:
    """Run jobs during the block. If one raises, cancel the block and raise that exception.

    Unlike a `TaskGroup`, this keeps the type of the exception, which decides the exit status, and
    lets the other jobs run while the block shuts down.
    """
    owner = asyncio.current_task()
    assert owner is not None
    errors: list[BaseException] = []

    def on_done(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) and tasks and not errors:
            errors.append(error)
            owner.cancel()

    tasks = [asyncio.create_task(job) for job in jobs]
    for task in tasks:
        task.add_done_callback(on_done)
    try:
        yield
    except asyncio.CancelledError:
        if not errors:
            raise
    finally:
        while tasks:
            tasks.pop(0).cancel()
    if errors:
        owner.uncancel()
        raise errors[0]
