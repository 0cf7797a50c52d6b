"""Tests of name resolution with an unresponsive name server."""

import asyncio
import threading

import pytest

from unisono.store.embedded import peer_table
from unisono.store.embedded.peer_table import NameResolver, Peer

PEER = Peer("hangs.test", 7001)


async def test_blocked_lookup_is_not_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    released, lookups = threading.Event(), []

    def hang(name: str, _family: int) -> list[str]:
        lookups.append(name)
        released.wait(20)
        return ["127.0.0.1"]

    monkeypatch.setattr(peer_table, "look_up", hang)
    monkeypatch.setattr(peer_table, "LOOKUP_TIMEOUT_SECONDS", 0.001)
    resolver = NameResolver([PEER])
    for _ in range(20):
        assert await resolver.resolve_all() == {PEER: ()}
    assert len(lookups) <= 1
    released.set()
    monkeypatch.setattr(peer_table, "LOOKUP_TIMEOUT_SECONDS", 20)
    async with asyncio.timeout(20):
        while not (await resolver.resolve_all())[PEER]:
            await asyncio.sleep(0)
    assert len(lookups) == 2
    resolver.close()
