"""Names: a name server that does not answer costs little and breaks nothing."""

import asyncio
import threading

import pytest

from unisono._engine.embedded import names
from unisono._engine.embedded.addresses import Peer
from unisono._engine.embedded.names import Names

PEER = Peer("hangs.test", 7001)


async def test_name_when_a_question_hangs_then_not_asked_again_before_it_comes_back(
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
