"""How much one read of a TLS stream returns."""

import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.store.server.gateway.test_authentication import KEY, Site
from tests.support.allocations import allocating_less_than
from unisono.store.server.gateway.listeners import create_member_context
from unisono.store.wire import tls

Pair = tuple[tls.TlsStream, tls.TlsStream]


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    ours, theirs = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    with ours, theirs:
        client = tls.TlsStream(ours, tls.load_credentials(Site(tmp_path).pem), "shop")
        member = tls.TlsStream(theirs, create_member_context(KEY), None)
        for each in (client, member) * 2:
            with suppress(BlockingIOError):
                each.handshake()
        yield client, member


def send(stream: tls.TlsStream, records: list[bytes]) -> None:
    for each in records:
        stream._tls.write(each)
    stream._flush()


@pytest.mark.parametrize("sizes", [[1], [1, 2, 3], [16_384] * 6, [16_362] * 2])
def test_read_leaves_no_record_behind(pair: Pair, sizes: list[int]) -> None:
    (client, member), buffer = pair, memoryview(bytearray(2**18))
    send(client, records := [bytes([number]) * size for number, size in enumerate(sizes)])
    assert bytes(buffer[: member.recv_into(buffer)]) == b"".join(records)
    with pytest.raises(BlockingIOError):
        member.recv_into(buffer)
    client.close()
    assert member.recv_into(buffer) == 0


def test_tiny_records_get_one_read_of_the_socket(pair: Pair) -> None:
    (client, member), record_bytes = pair, 23
    send(client, [b"a"] * 4_000)
    assert member.recv_into(memoryview(bytearray(2**18))) == tls.READ_BYTES // record_bytes


def test_small_read_allocates_no_large_block(pair: Pair) -> None:
    """Blocks that were shrunk to fit left holes in the heap, so a member grew for hours."""
    (client, member), buffer = pair, memoryview(bytearray(2**18))
    send(client, [bytes(600)])
    with allocating_less_than(tls.READ_BYTES):
        assert member.recv_into(buffer) == 600
