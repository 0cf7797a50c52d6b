"""Tests for encoding and decoding the secure transport's packets."""

from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cases import examples, in_one_test
from unisono._base.errors import UsageError, WireError
from unisono._base.ids import NodeId
from unisono.engine.net.ust import wire as fragments
from unisono.engine.net.ust import wire as handshake
from unisono.engine.net.ust import wire as records
from unisono.engine.net.ust.wire import Flag, Header, PacketType, decode_header, encode_nonce
from unisono.engine.wire.announcement import THIS_NODE

U16, U32, U64 = (st.integers(0, (1 << bits) - 1) for bits in (16, 32, 64))
HELLO = Header(PacketType.HELLO, 0, 0x1F2E3D4C, NodeId(3), 0, 0)
GROUP = Header(PacketType.GROUP, Flag.FRAGMENT, 1, NodeId(0xFFFFFFFF), 7, 1 << 40)

RECORDS: st.SearchStrategy[records.Record] = st.one_of(
    st.builds(records.Pad, st.integers(0, 2000)),
    st.builds(records.Key, U32, st.binary(min_size=32, max_size=32), U64, U32),
    st.builds(records.KeyAck, U32),
    st.builds(records.NeedKey, U32),
    st.builds(
        records.Rotate,
        st.booleans(),
        st.binary(min_size=4, max_size=4),
        st.just(4096),
        st.integers(0, 4096 - 1024),
        st.binary(min_size=1, max_size=1024),
    ),
    st.builds(records.Ping, st.integers(0, 255), U64),
    st.builds(records.Pong, st.integers(0, 255), U64),
    st.just(records.Bye()),
    st.builds(records.Corrupted, U32),
    st.builds(
        records.Peers,
        st.lists(
            st.tuples(
                st.sampled_from((4, 16)).flatmap(
                    lambda size: st.binary(min_size=size, max_size=size)
                ),
                st.integers(1, 65_535),
            ),
            max_size=records.PEER_ADDRESSES_MAX,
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
    noise = bytes(range(handshake.NOISE_HELLO_BYTES))
    packet = handshake.encode_hello(HELLO, NodeId(2), noise) + macs
    assert decode_header(packet) == HELLO
    assert handshake.decode_hello(packet) == (2, noise, macs[:16], macs[16:], THIS_NODE)
    noise = bytes(range(handshake.NOISE_ANSWER_BYTES))
    packet = handshake.encode_answer(HELLO, NodeId(2), 77, noise) + macs
    assert handshake.decode_answer(packet) == (2, 77, noise, macs[:16], macs[16:])
    packet = handshake.encode_cookie(HELLO, b"n" * 12, b"s" * 32)
    assert handshake.decode_cookie(packet) == (b"n" * 12, b"s" * 32)


@pytest.mark.parametrize(
    ("decode", "size"),
    [
        (handshake.decode_hello, handshake.HELLO_BYTES),
        (handshake.decode_answer, handshake.ANSWER_BYTES),
        (handshake.decode_cookie, handshake.COOKIE_BYTES),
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
    payload = handshake.Payload(boot, index, capabilities, version, wall)
    grant = handshake.KeyGrant(generation, b"k" * 32, wall)
    assert handshake.decode_payload(handshake.encode_payload(payload)) == (payload, None)
    assert handshake.decode_payload(handshake.encode_payload(payload, grant)) == (payload, grant)


@in_one_test("size", [0, 39, 41, 83, 85])
def test_payload_of_wrong_size_is_rejected(size: int) -> None:
    with pytest.raises(WireError):
        handshake.decode_payload(bytes(size))


@settings(max_examples=examples(40))
@given(st.lists(RECORDS, max_size=records.RECORDS_MAX))
def test_records_round_trip(some: list[records.Record]) -> None:
    assert records.decode_records(records.encode_records(some)) == some


def test_unknown_record_type_is_skipped() -> None:
    body = records.encode_records([records.KeyAck(1)]) + b"\xc8\0\0\3abc"
    body += records.encode_records([records.Bye()])
    assert records.decode_records(body) == [records.KeyAck(1), records.Bye()]


@in_one_test(
    "body",
    [
        b"\2\0\0\5\0\0\0\1\0",
        b"\2\0\0\4\0\0\0",
        b"\2\0\0",
        b"\2\1\0\4\0\0\0\1",
        b"\4\0\0\4kidd",
        b"\7\0\0\1x",
        records.encode_records([records.Bye()] * (records.RECORDS_MAX + 1)),
    ],
)
def test_malformed_records_are_rejected(body: bytes) -> None:
    with pytest.raises(WireError):
        records.decode_records(body)


@given(st.binary(max_size=200))
def test_random_records_raise_only_wire_error(body: bytes) -> None:
    try:
        found = records.decode_records(body)
    except WireError:
        return
    assert isinstance(found, list)


@given(sealed=st.binary(min_size=1, max_size=6000), max_payload=st.integers(64, 1500), frame=U64)
def test_fragments_round_trip(sealed: bytes, max_payload: int, frame: int) -> None:
    bodies = fragments.encode_fragments(frame, sealed, max_payload)
    assert max(map(len, bodies)) <= max_payload
    found = [fragments.decode_fragment(body) for body in bodies]
    assert [fragment.number for fragment in found] == list(range(len(bodies)))
    assert {(p.frame, p.fragments, p.total) for p in found} == {(frame, len(bodies), len(sealed))}
    assert b"".join(fragment.data for fragment in found) == sealed


def test_fragmentation_rejects_impossible_sizes() -> None:
    for sealed, max_payload in (
        (bytes(fragments.FRAME_BYTES_MAX + 1), 1472),
        (b"x", 16),
        (bytes(5000), 20),
    ):
        with pytest.raises(UsageError):
            fragments.encode_fragments(1, sealed, max_payload)


@given(U64, U16, U16, U32, st.integers(0, 1500))
def test_decoded_fragment_lies_within_its_frame(
    frame: int, index: int, count: int, total: int, size: int
) -> None:
    body = fragments._LAYOUT.pack(frame, index, count, total) + bytes(size)
    try:
        fragment = fragments.decode_fragment(body)
    except WireError:
        return
    assert fragment.number < fragment.fragments <= fragments.FRAGMENTS_MAX
    step = size if index < count - 1 else (total - size) // max(1, count - 1)
    assert index * step + size <= total <= fragments.FRAME_BYTES_MAX


@in_one_test("size", [128, 256, 1024, 1025, 4096])
def test_authkey_chunks_fit_minimum_mtu(size: int) -> None:
    key = bytes(number % 251 for number in range(size))
    emitted = records.rotate_records(b"kid!", key, is_active=True)
    assert b"".join(record.chunk for record in emitted) == key
    overhead = len(GROUP.encode()) + 16
    assert all(len(records.encode_records([one])) + overhead <= 1_200 for one in emitted)


@in_one_test(
    "record",
    [
        records.Rotate(True, b"kid!", 128, 0, b""),
        records.Rotate(True, b"kid!", 128, 100, b"x" * 29),
        records.Rotate(True, b"kid!", 4096, 0, b"x" * 1025),
    ],
)
def test_out_of_bounds_rotate_chunk_is_rejected(record: records.Rotate) -> None:
    with pytest.raises(WireError):
        records.decode_records(records.encode_records([record]))
