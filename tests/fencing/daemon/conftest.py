"""Clocks and ports that make the daemon tests independent of other load on the machine."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from tests.fencing.agent.daemon import reserve_port


@pytest.fixture
async def virtual_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Jump to the next timer whenever the loop is idle. All peers must run on this loop."""
    loop: Any = asyncio.get_running_loop()
    now, real_select = loop.time(), loop._selector.select

    def select(timeout: float | None) -> Any:
        nonlocal now
        events = real_select(None if timeout is None else 0)
        if timeout and not events:
            now += timeout
        return events

    monkeypatch.setattr(loop, "time", lambda: now)
    monkeypatch.setattr(loop._selector, "select", select)


@pytest.fixture
async def frozen_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stop the loop's clock, so that no timeout expires while a thread or process is working."""
    loop = asyncio.get_running_loop()
    now = loop.time()
    monkeypatch.setattr(loop, "time", lambda: now)


@pytest.fixture
def port() -> Iterator[int]:
    """Yield a port that is reserved for the daemon during the test."""
    with ExitStack() as stack:
        yield reserve_port(stack)
