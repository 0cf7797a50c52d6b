"""Jobs that arrive while their task group ends are discarded, without an error or a warning."""

import asyncio
import inspect

import pytest

from unisono.fencing.daemon.background import spawn


async def fail(error=KeyError):
    raise error


async def test_only_the_named_errors_are_ignored():
    with pytest.RaisesGroup(OSError):
        async with asyncio.TaskGroup() as tasks:
            spawn(tasks, fail(), KeyError)
            spawn(tasks, fail(OSError), KeyError)


async def test_job_is_closed_if_it_cannot_start():
    cancelled, late, without_group = jobs = fail(), fail(), fail()

    async def deliver_late():
        try:
            await asyncio.Event().wait()
        finally:
            spawn(tasks, late)

    with pytest.RaisesGroup(OSError):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(deliver_late())
            await asyncio.sleep(0)
            spawn(tasks, cancelled)
            raise OSError
    spawn(None, without_group)
    await asyncio.sleep(0)
    assert {*map(inspect.getcoroutinestate, jobs)} == {inspect.CORO_CLOSED}
