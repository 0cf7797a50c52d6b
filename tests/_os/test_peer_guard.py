"""The guard that confines an exception to one peer. tests/system/listeners checks its users."""

import asyncio
import time
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import Mock

import pytest

from unisono._base.ids import Credentials, Pid
from unisono._base.limits import LOG_LINES_PER_EVENT, LOG_WINDOW_SECONDS
from unisono._os import peer_guard
from unisono._os.peer_guard import PEER_KEY, PeerGuard


@pytest.fixture
async def reports(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[list[dict[str, Any]]]:
    found: list[dict[str, Any]] = []
    monkeypatch.setattr(peer_guard, "_limits", {})
    monkeypatch.setattr(asyncio.get_running_loop(), "call_exception_handler", found.append)
    yield found
    monkeypatch.undo()


async def test_exception_names_peer_and_closes_connection(reports: list[dict[str, Any]]) -> None:
    close, error = Mock(), KeyError(7)
    with PeerGuard(Credentials(Pid(12), 1000, 100), close):
        raise error
    text = "Internal error while serving pid 12 uid 1000"
    assert reports == [{"message": text, "exception": error, PEER_KEY: "pid 12 uid 1000"}]
    close.assert_called_once_with()


async def test_success_and_cancellation_pass_through(reports: list[dict[str, Any]]) -> None:
    close = Mock()
    with PeerGuard("peer", close):
        pass
    with pytest.raises(asyncio.CancelledError), PeerGuard("peer", close):
        raise asyncio.CancelledError
    assert not reports
    close.assert_not_called()


async def test_suppressed_errors_still_close_and_are_counted(
    reports: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    close, now = Mock(), time.monotonic()
    monkeypatch.setattr(peer_guard, "time", Mock(monotonic=lambda: now))
    for _ in range(LOG_LINES_PER_EVENT + 3):
        with PeerGuard("peer", close):
            raise ValueError
    assert (len(reports), close.call_count) == (LOG_LINES_PER_EVENT, LOG_LINES_PER_EVENT + 3)
    now += LOG_WINDOW_SECONDS
    with PeerGuard("peer"):
        raise ValueError
    assert reports[-1]["message"].endswith("peer (suppressed 3 similar messages)")
