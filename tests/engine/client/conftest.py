"""Fixtures shared by the tests of the client library."""

import asyncio
import time

import pytest

RETRY_SECONDS = 0.001


@pytest.fixture(autouse=True)
def fast_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the pause between retries."""
    monkeypatch.setattr(
        "unisono.engine.client.aio.retry.sleep", lambda _: asyncio.sleep(RETRY_SECONDS)
    )
    monkeypatch.setattr(
        "unisono.engine.client.sync.retry.sleep", lambda _: time.sleep(RETRY_SECONDS)
    )
