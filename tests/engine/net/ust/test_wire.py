"""Tests for encoding and decoding the secure transport's packets."""

from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cases import examples, in_one_test
from unisono._base.errors import UsageError, WireError
from unisono._base.ids import NodeId
from unisono.engine.net.ust import wire
from unisono.engine.net.ust.wire import Flag, Header, PacketType, decode_header, encode_nonce
from unisono.engine.wire.announcement import THIS_NODE

U16, U32, U64 = (st.integers(0, (1 << bits) - 1) for bits in (16, 32, 64))
HELLO = Header(PacketType.HELLO, 0, 0x1F2E3D4C, NodeId(3), 0, 0)
GROUP = Header(PacketType.GROUP, Flag.FRAGMENT, 1, NodeId(0xFFFFFFFF), 7, 1 << 40)

RECORDS: st.SearchStrategy[wire.Record] = st.one_of(
    st.builds(wire.Pad, st.integers(0, 2000)),
    st.builds(wire.Key, U32, st.binary(min_size=32, max_size=32), U64, U32),
    st.builds(wire.KeyAck, U32),
    st.builds(wire.NeedKey, U32),
    st.builds(
        wire.Rotate,
        st.booleans(),
        st.binary(min_size=4, max_size=4),
        st.just(4096),
        st.integers(0, 4096 - 1024),
        st.binary(min_size=1, max_size=1024),
    ),
    st.builds(wire.Ping, st.integers(0, 255), U64),
    st.builds(wire.Pong, st.integers(0, 255), U64),
    st.just(wire.Bye()),
    st.builds(wire.Corrupted, U32),
    st.builds(
        wire.Peers,
        st.lists(
            st.tuples(
                st.sampled_from((4, 16)).flatmap(
                    lambda size: st.binary(min_size=size, max_size=size)
                ),
                st.integers(1, 65_535),
            ),
            max_size=wire.PEER_ADDRESSES_MAX,
        ).map(tuple),
    ),
)


@given(kind=st.sampled_from(PacketType), key=U32, sender=U32, salt=U32, counter=U64, cut=st.data())
def test_header_round_trips_and_is_rejected_if_truncated(
    kind: PacketType, key: int, sender: int, salt: int, counter: int, cut: st.DataObject
) -> None:
    header = Header(kind, 0, key, NodeId(sender), salt, counter)
    packet = header.encode()
    assert len(packet) == 24
    assert decode_header(packet) == header
    assert packet[12:] == encode_nonce(salt, counter)
    with pytest.raises(WireError):
        decode_header(packet[: cut.draw(st.integers(0, 23))])


@in_one_test(("at", "value"), [(0, 0x54), (1, 0x21), (1, 0x13), (1, 0x10), (3, 8), (3, 3), (2, 1)])
def test_invalid_header_is_rejected(at: int, value: int) -> None:
    packet = bytearray(GROUP.encode())
    packet[at] = value
    with pytest.raises(WireError):
        decode_header(bytes(packet))


def test_handshake_header_with_flags_is_rejected() -> None:
    with pytest.raises(WireError):
        decode_header(HELLO._replace(flags=1).encode())


def test_handshake_packets_round_trip() -> None:
    macs = b"a" * 16 + b"b" * 16
    noise = bytes(range(wire.NOISE_HELLO_BYTES))
    packet = wire.encode_hello(HELLO, NodeId(2), noise) + macs
    assert decode_header(packet) == HELLO
    assert wire.decode_hello(packet) == (2, noise, macs[:16], macs[16:], THIS_NODE)
    noise = bytes(range(wire.NOISE_ANSWER_BYTES))
    packet = wire.encode_answer(HELLO, NodeId(2), 77, noise) + macs
    assert wire.decode_answer(packet) == (2, 77, noise, macs[:16], macs[16:])
    packet = wire.encode_cookie(HELLO, b"n" * 12, b"s" * 32)
    assert wire.decode_cookie(packet) == (b"n" * 12, b"s" * 32)


@pytest.mark.parametrize(
    ("decode", "size"),
    [
        (wire.decode_hello, wire.HELLO_BYTES),
        (wire.decode_answer, wire.ANSWER_BYTES),
        (wire.decode_cookie, wire.COOKIE_BYTES),
    ],
    ids=["hello", "answer", "cookie"],
)
def test_handshake_packet_of_wrong_size_is_rejected(
    decode: Callable[[bytes], object], size: int
) -> None:
    decode(b"\1" * size)
    for wrong in [*range(size), size + 1, 2 * size]:
        with pytest.raises(WireError):
            decode(b"\1" * wrong)


@given(st.binary(min_size=16, max_size=16), U32, U32, U64, U64, U32)
def test_payload_round_trips(
    boot: bytes, index: int, capabilities: int, version: int, wall: int, generation: int
) -> None:
    payload = wire.Payload(boot, index, capabilities, version, wall)
    grant = wire.KeyGrant(generation, b"k" * 32, wall)
    assert wire.decode_payload(wire.encode_payload(payload)) == (payload, None)
    assert wire.decode_payload(wire.encode_payload(payload, grant)) == (payload, grant)


@in_one_test("size", [0, 39, 41, 83, 85])
def test_payload_of_wrong_size_is_rejected(size: int) -> None:
    with pytest.raises(WireError):
        wire.decode_payload(bytes(size))


@settings(max_examples=examples(40))
@given(st.lists(RECORDS, max_size=wire.RECORDS_MAX))
def test_records_round_trip(some: list[wire.Record]) -> None:
    assert wire.decode_records(wire.encode_records(some)) == some


def test_unknown_record_type_is_skipped() -> None:
    body = wire.encode_records([wire.KeyAck(1)]) + b"\xc8\0\0\3abc"
    body += wire.encode_records([wire.Bye()])
    assert wire.decode_records(body) == [wire.KeyAck(1), wire.Bye()]


@in_one_test(
    "body",
    [
        b"\2\0\0\5\0\0\0\1\0",
        b"\2\0\0\4\0\0\0",
        b"\2\0\0",
        b"\2\1\0\4\0\0\0\1",
        b"\4\0\0\4kidd",
        b"\7\0\0\1x",
        wire.encode_records([wire.Bye()] * (wire.RECORDS_MAX + 1)),
    ],
)
def test_malformed_records_are_rejected(body: bytes) -> None:
    with pytest.raises(WireError):
        wire.decode_records(body)


@given(st.binary(max_size=200))
def test_random_records_raise_only_wire_error(body: bytes) -> None:
    try:
        found = wire.decode_records(body)
    except WireError:
        return
    assert isinstance(found, list)


@given(sealed=st.binary(min_size=1, max_size=6000), max_payload=st.integers(64, 1500), frame=U64)
def test_fragments_round_trip(sealed: bytes, max_payload: int, frame: int) -> None:
    bodies = wire.encode_fragments(frame, sealed, max_payload)
    assert max(map(len, bodies)) <= max_payload
    found = [wire.decode_fragment(body) for body in bodies]
    assert [fragment.number for fragment in found] == list(range(len(bodies)))
    assert {(p.frame, p.fragments, p.total) for p in found} == {(frame, len(bodies), len(sealed))}
    assert b"".join(fragment.data for fragment in found) == sealed


def test_fragmentation_rejects_impossible_sizes() -> None:
    for sealed, max_payload in (
        (bytes(wire.FRAME_BYTES_MAX + 1), 1472),
        (b"x", 16),
        (bytes(5000), 20),
    ):
        with pytest.raises(UsageError):
            wire.encode_fragments(1, sealed, max_payload)


@given(U64, U16, U16, U32, st.integers(0, 1500))
def test_decoded_fragment_lies_within_its_frame(
    frame: int, index: int, count: int, total: int, size: int
) -> None:
    body = wire._FRAGMENT_LAYOUT.pack(frame, index, count, total) + bytes(size)
    try:
        fragment = wire.decode_fragment(body)
    except WireError:
        return
    assert fragment.number < fragment.fragments <= wire.FRAGMENTS_MAX
    step = size if index < count - 1 else (total - size) // max(1, count - 1)
    assert index * step + size <= total <= wire.FRAME_BYTES_MAX


@in_one_test("size", [128, 256, 1024, 1025, 4096])
def test_authkey_chunks_fit_minimum_mtu(size: int) -> None:
    key = bytes(number % 251 for number in range(size))
    emitted = wire.rotate_records(b"kid!", key, is_active=True)
    assert b"".join(record.chunk for record in emitted) == key
    overhead = len(GROUP.encode()) + 16
    assert all(len(wire.encode_records([one])) + overhead <= 1_200 for one in emitted)


@in_one_test(
    "record",
    [
        wire.Rotate(True, b"kid!", 128, 0, b""),
        wire.Rotate(True, b"kid!", 128, 100, b"x" * 29),
        wire.Rotate(True, b"kid!", 4096, 0, b"x" * 1025),
    ],
)
def test_out_of_bounds_rotate_chunk_is_rejected(record: wire.Rotate) -> None:
    with pytest.raises(WireError):
        wire.decode_records(wire.encode_records([record]))
