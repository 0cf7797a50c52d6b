"""Tests of who may tell the daemon that its node has a voter of the store, and for how long."""

from tests.engine.services.bus import StreamClient, cluster
from tests.engine.services.test_cmap import MapClient
from unisono._base.config.value_type import ValueType
from unisono._base.errors import CsError
from unisono._base.ids import NodeId
from unisono.engine.ring_interface import StoreVote
from unisono.engine.wire import stream_protocol as stream

VOTE = stream.encode_query(1, stream.QueryType.VOTE, b"\2")


class Unprivileged(StreamClient):
    uid = 1_234


def published(client: StreamClient) -> list[int]:
    return [each.quorum for each in client.node.effects if isinstance(each, StoreVote)]


def test_vote_needs_a_grant_from_root_and_ends_with_the_connection() -> None:
    bus = cluster(1)
    client, grant = Unprivileged(bus, bus.nodes[NodeId(1)]), b"uidgid.member.1234"
    assert MapClient(bus).put(b"uidgid.uid.1234", ValueType.UINT8, 1) == CsError.OK
    assert MapClient(bus, uid=client.uid).put(grant, ValueType.UINT8, 1) == CsError.ACCESS
    assert client.ask(VOTE) == stream.encode_answer(1, b"", CsError.ACCESS)
    assert not published(client)
    assert MapClient(bus).put(grant, ValueType.UINT8, 1) == CsError.OK
    assert client.ask(VOTE) == stream.encode_answer(1)
    client.die()
    assert published(client) == [2, 0]


def test_vote_counts_only_while_all_members_understand_it() -> None:
    bus = cluster(3, corosync_ids=[3])
    client = bus.stream_client(1)
    client.ask(VOTE)
    assert not published(client)
    for ring in [1, 2], [1, 2, 3]:
        bus.form(ring)
        bus.settle()
    assert published(client) == [2, 0]
