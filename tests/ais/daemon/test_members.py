"""Tests for the daemon's CLM driver."""

from typing import Any

from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.inline_calls import run_inline
from unisono.ais.daemon.members import Members
from unisono.ais.wire.clm import Track, TrackCluster
from unisono.ais.wire.messages import encode_message
from unisono.ais.wire.objects import ConnectionId
from unisono.engine.values import Ring

CLIENT = ConnectionId(1, 1, 1)


async def test_rejoined_node_reports_its_new_boot_time() -> None:
    run_inline.set(True)
    notifications: list[Any] = []
    members = Members(1, dict, notifications.append)
    members.ask(CLIENT, encode_message(TrackCluster(Track.CHANGES_ONLY)))

    async def form(number: int, *nodes: int) -> None:
        members.watch(Ring(RingId(NodeId(1), RingSeq(number)), tuple(map(NodeId, nodes))))
        for task in tuple(members._tasks):
            await task

    members.record_boot_time(1, 10)  # before the first ring's node lookup has finished
    await form(4, 1, 2)
    members.record_boot_time(2, 20)
    await form(8, 1)
    await form(12, 1, 2)
    members.record_boot_time(2, 21)
    seen = [
        [(node.node.node, node.node.booted) for node in view.value.nodes] for view in notifications
    ]
    assert seen == [[(1, 10), (2, 20)], [(2, 20)], [(2, 21)]]
    await members.close()
