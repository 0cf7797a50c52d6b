"""Simulation of a process that stops reading its groups while its daemon keeps running."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from unisono import Group
from unisono.engine.values import BatchEvent
from unisono.replication.links import Links


class HungNodes(set[int]):
    """The nodes whose processes receive nothing until they are removed from this set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
        batches = Group.batches
        on_datagram = Links.on_datagram

        async def delay_batches(group: Group) -> AsyncIterator[BatchEvent]:
            async for event in batches(group):
                while group.me.node_id in self:
                    await asyncio.sleep(0.1)
                yield event

        def drop_datagram(links: Links, datagram: bytes, sender: tuple[int, int]) -> None:
            if links._me[0] not in self:
                on_datagram(links, datagram, sender)

        monkeypatch.setattr(Links, "on_datagram", drop_datagram)
        monkeypatch.setattr(Group, "batches", delay_batches)
