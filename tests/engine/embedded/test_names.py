"""Tests of name resolution with an unresponsive name server."""

import asyncio
import threading

import pytest

from unisono._engine.embedded import names
from unisono._engine.embedded.addresses import Peer
from unisono._engine.embedded.names import Names

PEER = Peer("hangs.test", 7001)


async def test_blocked_lookup_is_not_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answers, asked = threading.Event(), []

    def hang(name: str, _family: int) -> list[str]:
        asked.append(name)
        answers.wait(20)
        return ["127.0.0.1"]

    monkeypatch.setattr(names, "look_up", hang)
    monkeypatch.setattr(names, "PATIENCE_SECONDS", 0.001)
    looking = Names([PEER])
    for _ in range(20):
        assert await looking.find() == {PEER: ()}
    assert len(asked) <= 1
    answers.set()
    monkeypatch.setattr(names, "PATIENCE_SECONDS", 20)
    async with asyncio.timeout(20):
        while not (await looking.find())[PEER]:
            await asyncio.sleep(0)
    assert len(asked) == 2
    looking.close()
