"""Helpers that wait for a condition instead of for a fixed time."""

import asyncio
import time
from collections.abc import Callable

import pytest

from unisono.engine.client.aio import retry as aio_retry
from unisono.engine.client.sync import retry as sync_retry

HANG_SECONDS = 60


async def until(condition: Callable[[], object]) -> None:
    """Run the event loop until `condition()` is true."""
    async with asyncio.timeout(HANG_SECONDS):
        while not condition():
            await asyncio.sleep(0)


async def run_until_idle() -> None:
    """Run enough loop iterations for a client and a daemon on the same loop to stall."""
    for _ in range(100):
        await asyncio.sleep(0)


def block_until(condition: Callable[[], object]) -> None:
    """Block until another thread has made `condition()` true."""
    deadline = time.monotonic() + HANG_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        time.sleep(0.001)


def record_retries(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Return a list to which both clients append the delay of each retry."""
    delays: list[float] = []
    for module in (aio_retry, sync_retry):

        def sleep(seconds: float, original: Callable[[float], object] = module.sleep) -> object:
            delays.append(seconds)
            return original(seconds)

        monkeypatch.setattr(module, "sleep", sleep)
    return delays
