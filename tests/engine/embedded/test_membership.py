"""Tests of the peer tracker."""

import asyncio
from typing import cast

import pytest

from tests.engine.embedded.test_changing_members import OTHERS, SEED, made
from unisono._base.ids import NodeId
from unisono._engine.embedded import membership
from unisono._engine.embedded.changing_members import node_id_of
from unisono._engine.embedded.member import Member
from unisono._engine.embedded.membership import Membership
from unisono._engine.embedded.names import Names
from unisono._engine.embedded.settings import make_settings


class FormingMember:
    """A fake member, doubling as its own transport, whose ring is waiting for some nodes."""

    ring_size = 3

    def __init__(self, awaited: list[NodeId]) -> None:
        self.awaited = awaited
        self.given_up: set[NodeId] = set()

    @property
    def transport(self) -> "FormingMember":
        return self

    def register_handler(self, *_handler: object) -> None:
        """Ignore the handler."""

    def give_up(self, node: NodeId) -> None:
        self.given_up.add(node)


async def test_forming_ring_stops_waiting_for_unconnected_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(membership, "PATIENCE_SECONDS", 0)
    members = made()
    members.learn(OTHERS[:2], 0.0)
    heard, silent, gone = map(node_id_of, (SEED, *OTHERS[:2]))
    for node in (heard, gone):
        members.met(node)
    members.lost(gone, 1.0)
    settings = make_settings("test", "", members, {SEED: (SEED.host,)})
    forming = FormingMember([heard, silent, gone])
    followed = Membership(cast("Member", forming), members, Names(frozenset()), settings)
    async with asyncio.timeout(20):
        while not forming.given_up:
            await asyncio.sleep(0)
    await followed.close()
    assert forming.given_up == {silent, gone}
