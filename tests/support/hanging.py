"""Simulation of a process that stops reading its groups while its daemon keeps running."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from unisono import Group
from unisono._base.values import BatchEvent


class HungNodes(set[int]):
    """The nodes whose processes receive no group events until they are removed from this set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
        batches = Group.batches

        async def delay_batches(group: Group) -> AsyncIterator[BatchEvent]:
            async for event in batches(group):
                while group.me.node_id in self:
                    await asyncio.sleep(0.1)
                yield event

        monkeypatch.setattr(Group, "batches", delay_batches)
