"""Tests of how a member tells its daemon that it can vote."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from unisono._base.errors import CsError, error_from_code
from unisono.store.embedded import server


async def test_refused_vote_is_repeated_until_root_allows_it(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(server, "VOTE_RETRY_SECONDS", 0)
    node, refusal = AsyncMock(), error_from_code(CsError.ACCESS)
    node._query.side_effect = refusal, refusal, None
    vote = server.DaemonVote(node)
    vote.report(2)
    task = asyncio.create_task(vote.run())
    for _ in range(10):
        await asyncio.sleep(0)
    task.cancel()
    assert (node._query.await_count, caplog.text.count("--admit")) == (3, 1)
