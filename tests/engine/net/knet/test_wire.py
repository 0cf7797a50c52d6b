"""Tests of the knet wire format against packets captured from libknet."""

import re
import sys
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.engine.net.knet.knet_vectors import CAPTURES, crypto_of, records, reference_seal
from tests.support.cases import in_one_test, one_in
from unisono._base.errors import UsageError, WireError
from unisono._base.ids import NodeId
from unisono._base.limits import KNET_MESSAGE_BYTES_MAX
from unisono._base.optional import describe_missing
from unisono.engine.net.knet.crypto import PacketCrypto, Seal, make_seal
from unisono.engine.net.knet.wire import (
    Data,
    MtuProbe,
    MtuReply,
    Packet,
    Ping,
    count_consecutive,
    decode_clock,
    decode_packet,
    encode_clock,
    encode_message,
    encode_packet,
)
from unisono.engine.wire.compression import MODELS, check_installed, compress, decompress

ONE = NodeId(1)
CLOCK = encode_clock(3_000_000_007)
EXAMPLES: list[Packet] = [
    Data(ONE, 7, 1, True, 1, 0, b"text"),
    Data(ONE, 65_535, 0, False, 254, 254, b"text", 1),
    Ping(ONE, 7, CLOCK, 0),
    Ping(NodeId(65_535), 0, CLOCK, 9, is_timed=False, is_answer=True, max_version=1),
    MtuProbe(ONE, 1, 1_500, 3),
    MtuReply(ONE, 1, 1_500),
]


def fields_of(packet: Packet) -> dict[str, Any]:
    """Return a packet's fields under the names that the captures use."""
    head = {"ver": 1, "node": packet.host, "max_ver": packet.max_version, "pad": 0}
    match packet:
        case Data():
            return head | {
                "type": "data", "seq": packet.seq, "compress": packet.compression, "pad1": 0,
                "bcast": packet.is_broadcast, "frag_num": packet.fragments,
                "frag_seq": packet.fragment, "channel": 0, "data_len": len(packet.data),
            }  # fmt: skip
        case Ping():
            seconds, rest = divmod(decode_clock(packet.clock), 1_000_000_000)
            kind = "pong" if packet.is_answer else "ping"
            return head | {
                "type": kind, "link": packet.link, "sec": seconds, "nsec": rest,
                "seq": packet.seq, "timed": packet.is_timed,
            }  # fmt: skip
        case MtuProbe():
            named = {"type": "pmtud", "link": packet.link, "size": packet.size}
            return head | named | {"fill_zeros": packet.fill}
        case MtuReply():
            return head | {"type": "pmtud_reply", "link": packet.link, "size": packet.size}


@in_one_test("name", CAPTURES)
def test_captured_packets_decode_and_round_trip(
    name: str,
) -> None:
    seals: dict[PacketCrypto, Seal] = {}
    for record in records(name):
        wire, crypto = bytes.fromhex(record["hex"]), crypto_of(record)
        if crypto not in seals:
            seals[crypto] = make_seal(crypto, bytes)
        seal = seals[crypto]
        plain = seal.open(wire)
        packet = decode_packet(plain)
        recorded = record["fields"]
        if recorded["type"] == "pmtud_reply":
            assert not recorded.pop("fill_zeros", 0)
        assert fields_of(packet) == recorded
        if "data" in record:
            assert isinstance(packet, Data) and packet.data == bytes.fromhex(record["data"])
        assert encode_packet(packet) == plain
        assert reference_seal(crypto, plain, wire[:16]) == wire


@in_one_test("packet", EXAMPLES)
def test_truncated_packet_is_rejected_or_shorter(
    packet: Packet,
) -> None:
    whole = encode_packet(packet)
    assert decode_packet(whole) == packet
    for size in range(len(whole)):
        shorter = None
        with suppress(WireError):
            shorter = decode_packet(whole[:size])
        if shorter is not None:
            assert isinstance(packet, Data | MtuProbe) and encode_packet(shorter) == whole[:size]


@given(st.sampled_from(EXAMPLES), st.integers(0, 200), st.integers(1, 255))
def test_corrupted_packet_is_rejected_or_in_range(packet: Packet, place: int, change: int) -> None:
    damaged = bytearray(encode_packet(packet))
    damaged[place % len(damaged)] ^= change
    with suppress(WireError):
        again = decode_packet(bytes(damaged))
        assert decode_packet(encode_packet(again)) == again


@given(st.binary(max_size=64))
def test_random_packet_raises_only_wire_error(packet: bytes) -> None:
    for start in (b"", b"\x01", b"\x01\x00", b"\x01\x81", b"\x01\x83\x00\x01\x00\x00"):
        with suppress(WireError):
            decode_packet(start + packet)


@in_one_test(
    "packet",
    [
        Data(NodeId(65_536), 1, 0, True, 1, 0, b"x"),
        Data(ONE, 65_536, 0, True, 1, 0, b"x"),
        Data(ONE, 1, 8, True, 1, 0, b"x"),
        Data(ONE, 1, 0, True, 1, 1, b"x"),
        Data(ONE, 1, 0, True, 2, 0, b"x"),
        Data(ONE, 1, 0, True, 2, 3, b"x"),
        Data(ONE, 1, 0, True, 255, 1, b"x"),
        Data(ONE, 1, 0, True, 1, 0, b""),
        Ping(ONE, 8, CLOCK, 0),
        Ping(ONE, 0, CLOCK[:-1], 0),
        MtuProbe(ONE, 8, 1_500),
        MtuReply(ONE, 0, 65_536),
    ],
)
def test_encode_rejects_out_of_range_fields(packet: Packet) -> None:
    with pytest.raises(UsageError, match="field out of range"):
        encode_packet(packet)


# -- fragmentation ---------------------------------------------------------------------------------


def decode_first(packets: list[bytes], at: int = 0) -> Data:
    first = decode_packet(packets[at])
    assert isinstance(first, Data)
    return first


@in_one_test("size", [1, 1_397, 1_398, 10_000, KNET_MESSAGE_BYTES_MAX])
def test_fragments_are_equal_sized_and_consecutive(size: int) -> None:
    message = bytes(number % 251 for number in range(size))
    packets = encode_message(ONE, 5, 0, True, message, 1_397)
    found = [decode_first(packets, at) for at in range(len(packets))]
    assert b"".join(bytes(fragment.data) for fragment in found) == message
    assert {len(fragment.data) for fragment in found[:-1]} <= {1_397}
    if len(packets) == 1:
        assert found[0].fragment == 0
    else:
        assert [fragment.fragment for fragment in found] == list(range(1, len(packets) + 1))
        for at in range(len(packets)):
            assert count_consecutive([*packets, *packets], at, found[at]) == len(packets) - at


def test_consecutive_count_stops_at_gap_or_next_message() -> None:
    first = encode_message(ONE, 5, 0, True, bytes(100), 10)
    second = encode_message(ONE, 6, 0, True, bytes(100), 10)
    assert count_consecutive(first[:4] + second, 0, decode_first(first)) == 4
    assert count_consecutive(first[:4] + first[5:], 1, decode_first(first, 1)) == 3
    assert count_consecutive(first[9:], 0, decode_first(first, 9)) == 1


@in_one_test(("size", "data_max"), [(65_537, 1_397), (2_550, 10), (5, 0)])
def test_oversized_message_cannot_be_fragmented(size: int, data_max: int) -> None:
    with pytest.raises(UsageError, match="cannot split"):
        encode_message(ONE, 5, 0, True, bytes(size), data_max)


# -- compression -----------------------------------------------------------------------------------


@pytest.mark.parametrize("level", one_in(3, [1, 0, 6]))
@pytest.mark.parametrize("model", MODELS)
def test_compression_round_trips_and_limits_output_size(model: str, level: int) -> None:
    message = b"again and " * 500
    number, text = compress(model, level, message)
    assert number and len(text) < 200
    assert decompress(number, text) == message
    assert not check_installed(model)
    for damaged in (text[:-9], text[:3], b"", text[:20] + b"~~~~" + text[24:]):
        with pytest.raises(WireError, match=f"{model} message"):
            decompress(number, damaged)
    longest = bytes(KNET_MESSAGE_BYTES_MAX)
    assert decompress(number, compress(model, level, longest)[1]) == longest
    for size in (KNET_MESSAGE_BYTES_MAX + 1, 500_000):
        with pytest.raises(WireError, match=f"{model} message"):
            decompress(number, compress(model, level, bytes(size))[1])


def test_incompressible_message_is_sent_uncompressed() -> None:
    assert compress("zlib", 6, b"short") == (0, b"short")


def test_unknown_compression_error_lists_known_models() -> None:
    for number in (0, 4):
        with pytest.raises(WireError, match="one of zlib, lz4"):
            decompress(number, b"text")
    with pytest.raises(UsageError, match="one of zlib, lz4"):
        compress("lzo2", 0, b"text")


def test_missing_compression_package_is_named_in_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "lz4", None)  # simulate a missing package
    monkeypatch.delitem(sys.modules, "lz4.block", raising=False)
    remedy = describe_missing("lz4")
    assert check_installed("lz4") == remedy
    with pytest.raises(WireError, match=re.escape(remedy)):
        decompress(2, b"text")
    with pytest.raises(UsageError, match=re.escape(remedy)):
        compress("lz4", 0, b"text")
