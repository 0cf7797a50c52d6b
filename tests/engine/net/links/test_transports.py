"""Tests of link failover and narrow paths that apply to both transports."""

from typing import Any

import pytest

from tests.engine.net.knet.network import Network as KnetNetwork
from tests.engine.net.links.network import LinkedNetwork
from tests.engine.net.ust.network import Network as SecureNetwork
from unisono.engine.limits import PAYLOAD_BYTES_MIN
from unisono.engine.net.ust.wire import (
    HEADER_BYTES,
    PEER_ADDRESSES_SENT,
    TAG_BYTES,
    Peers,
    encode_records,
    rotate_records,
)

both = pytest.mark.parametrize("make", [SecureNetwork, KnetNetwork], ids=["ust", "knet"])


@both
@pytest.mark.parametrize("is_lost", [True, False])
def test_token_arrives_once_when_its_link_dies(make: Any, is_lost: bool) -> None:
    network: LinkedNetwork[Any] = make(2, links=2)
    network.form()
    network.run(1_000)
    network.lose = lambda source, _target, link, _packet: link == 0 and (is_lost or source == 2)
    network.send(1, b"token", to=2)
    network.run(1_000)
    assert network.frames[2] == [(1, b"token")]


@both
def test_largest_frame_crosses_narrowest_path_at_once(make: Any) -> None:
    network: LinkedNetwork[Any] = make(2)
    network.lose = lambda _source, _target, _link, packet: len(packet) > PAYLOAD_BYTES_MIN
    network.run(300)  # the links are up, but discovery has not finished
    network.send(1, bytes(65_000))
    network.run(10)
    assert network.frames[2] == [(1, bytes(65_000))]


def test_largest_records_fit_narrowest_path() -> None:
    chunk = rotate_records(bytes(4), bytes(4_096), is_active=True)[0]
    peers = Peers(((bytes(16), 5405),) * PEER_ADDRESSES_SENT)
    for record in (chunk, peers):
        assert HEADER_BYTES + len(encode_records([record])) + TAG_BYTES <= PAYLOAD_BYTES_MIN
