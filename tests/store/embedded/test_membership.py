"""Tests of the peer tracker."""

import asyncio
from typing import cast

import pytest

from tests.store.embedded.test_peer_table import OTHERS, SEED, make_members
from unisono._base.ids import MS, NodeId
from unisono.engine.config.timers import recommended_timeout_ns
from unisono.store.embedded import running_member
from unisono.store.embedded.member import RingMember
from unisono.store.embedded.peer_table import NameResolver, node_id_of
from unisono.store.embedded.running_member import PeerTracker, make_settings


class FormingMember:
    """A fake member, doubling as its own transport, whose ring is waiting for some nodes."""

    ring_size = 3

    def __init__(self, awaited: list[NodeId]) -> None:
        self.awaited = awaited
        self.forming = asyncio.Event()
        self.forming.set()
        self.given_up: set[NodeId] = set()

    @property
    def transport(self) -> "FormingMember":
        return self

    def register_handler(self, *_handler: object) -> None:
        """Ignore the handler."""

    def stop_waiting_for(self, node: NodeId) -> None:
        self.given_up.add(node)


async def test_forming_ring_stops_waiting_for_unconnected_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(running_member, "UNCONNECTED_WAIT_SECONDS", 0)
    members = make_members()
    members.learn(OTHERS[:2], 0.0)
    heard, silent, gone = map(node_id_of, (SEED, *OTHERS[:2]))
    for node in (heard, gone):
        members.mark_connected(node)
    members.mark_disconnected(gone, 1.0)
    settings = make_settings("test", "", members, {SEED: (SEED.host,)})
    forming = FormingMember([heard, silent, gone])
    tracker = PeerTracker(cast("RingMember", forming), members, NameResolver(frozenset()), settings)
    async with asyncio.timeout(20):
        while not forming.given_up:
            await asyncio.sleep(0)
    await tracker.close()
    assert forming.given_up == {silent, gone}


def test_timers_grow_with_the_number_of_members() -> None:
    members = make_members()
    members.count = 64
    settings = make_settings("test", "", members, {SEED: (SEED.host,)})
    assert settings.transport.linked is not None
    assert settings.transport.linked.links[0].ping_interval_ns == 8_489 * MS
    assert settings.ring.token_timeout_ns > 4 * recommended_timeout_ns(64)
