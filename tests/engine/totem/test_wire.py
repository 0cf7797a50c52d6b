"""Tests of the ring's wire format against datagrams captured from Corosync."""

import json
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.cases import in_one_test, one_in
from unisono._base.errors import WireError
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.limits import NODES_MAX
from unisono.engine.limits import TOKEN_BYTES_MAX
from unisono.engine.totem import wire

VECTORS = Path(__file__).parents[2] / "vectors" / "totem"
CAPTURES = sorted(p.name for p in VECTORS.glob("*.jsonl") if ".app." not in p.name)
LITTLE_ENDIAN = [name for name in CAPTURES if name != "synthetic_be.jsonl"]


@cache
def records(name: str) -> list[dict[str, Any]]:
    """Load the records of one capture."""
    return [json.loads(line) for line in (VECTORS / name).read_text().splitlines()]


def encode(message: wire.RingMessage) -> bytes:
    """Encode a message of any type."""
    match message:
        case wire.Token():
            return wire.encode_token(message)
        case wire.Mcast():
            return wire.encode_mcast_header(message) + encode_body(message)
        case wire.MergeDetect():
            return wire.encode_merge_detect(message)
        case wire.Join():
            return wire.encode_join(message)
        case wire.CommitToken():
            return wire.encode_commit(message)
        case wire.HoldCancel():
            return wire.encode_hold_cancel(message)
        case wire.Ack():
            return wire.encode_ack(message)


def encode_body(message: wire.Mcast) -> bytes:
    """Decode and re-encode the body of an mcast."""
    body = memoryview(message.datagram)[wire.MCAST_HEADER_BYTES :]
    if message.encapsulated:
        return encode(wire.decode(body))
    fragmented, continuation, parts = wire.decode_packet(body)
    header = wire.encode_packet_header(fragmented, continuation, [len(part) for part in parts])
    return header + b"".join(parts)


def fields_of(message: wire.RingMessage) -> dict[str, Any]:
    """Return a message's fields under the names that the captures use."""

    def ring(value: Any) -> dict[str, int]:
        return {"rep": value.rep, "seq": value.seq}

    match message:
        case wire.Token():
            return {
                "seq": message.seq,
                "token_seq": message.token_seq,
                "aru": message.aru,
                "aru_addr": message.aru_addr,
                "ring_id": ring(message.ring),
                "backlog": message.backlog,
                "fcc": message.fcc,
                "retrans_flg": message.retrans_flg,
            }
        case wire.Mcast():
            return {
                "system_from": message.system_from,
                "seq": message.seq,
                "this_seqno": message.this_seqno,
                "ring_id": ring(message.ring),
                "guarantee": message.guarantee,
            }
        case wire.MergeDetect():
            return {"system_from": message.system_from, "ring_id": ring(message.ring)}
        case wire.Join():
            return {
                "system_from": message.system_from,
                "ring_seq": message.ring_seq,
                "proc_list": message.proc,
                "failed_list": message.failed,
                "leave": message.leave,
            }
        case wire.CommitToken():
            return {
                "token_seq": message.token_seq,
                "ring_id": ring(message.ring),
                "memb_index": message.memb_index,
                "addr": message.addr,
                "memb_list": [
                    {
                        "ring_id": ring(entry.ring),
                        "aru": entry.aru,
                        "high_delivered": entry.high_delivered,
                        "received_flg": entry.received_flg,
                    }
                    for entry in message.entries
                ],
            }
        case wire.HoldCancel():
            return {"ring_id": ring(message.ring)}
        case wire.Ack():
            raise AssertionError("Corosync sends none")


@in_one_test("name", LITTLE_ENDIAN)
def test_captured_datagrams_decode_to_recorded_fields(name: str) -> None:
    for record in records(name):
        recorded = record["decoded"]
        decoded = fields_of(wire.decode(bytes.fromhex(record["hex"])))
        assert decoded == {key: recorded[key] for key in decoded}


@in_one_test("name", LITTLE_ENDIAN)
def test_captured_datagrams_round_trip(name: str) -> None:
    for record in records(name):
        datagram = bytes.fromhex(record["hex"])
        assert encode(wire.decode(datagram)) == datagram


@pytest.mark.parametrize(
    "name", one_in(len(LITTLE_ENDIAN), sorted(LITTLE_ENDIAN, key=lambda n: n != "udpu3.jsonl"))
)
def test_truncated_datagrams_are_rejected(name: str) -> None:
    """A truncated datagram can be a valid mcast, but never holds a valid packet."""
    seen: set[tuple[str, int]] = set()
    for record in records(name):
        datagram = bytes.fromhex(record["hex"])
        key = (record["decoded"]["msg"], len(datagram))
        if key in seen:
            continue
        seen.add(key)
        for length in range(len(datagram)):
            with pytest.raises(WireError):
                decode_whole(datagram[:length])


ACK = wire.encode_ack(wire.Ack(RingId(NodeId(1), RingSeq(8)), NodeId(2), 77))


def test_ack_round_trips_and_is_rejected_if_truncated() -> None:
    assert wire.decode(ACK) == wire.Ack(RingId(NodeId(1), RingSeq(8)), NodeId(2), 77)
    with pytest.raises(WireError):
        wire.decode(ACK[:-1])


def one_of_each_kind() -> list[bytes]:
    """Return the longest captured datagram of each type, plus an acknowledgement."""
    found: dict[str, bytes] = {}
    for record in records("udpu3.jsonl"):
        datagram = bytes.fromhex(record["hex"])
        if len(datagram) > len(found.get(record["decoded"]["msg"], b"")):
            found[record["decoded"]["msg"]] = datagram
    return [*found.values(), ACK]


@given(st.sampled_from(one_of_each_kind()), st.integers(0, 1 << 11), st.integers(0, (1 << 32) - 1))
def test_corrupted_field_raises_only_wire_error(datagram: bytes, at: int, value: int) -> None:
    spoiled = bytearray(datagram)
    at %= len(datagram) - 3
    spoiled[at : at + 4] = value.to_bytes(4, "little")
    with suppress(WireError):
        decode_whole(bytes(spoiled))


def decode_whole(datagram: bytes) -> None:
    """Decode a datagram down to the parts of its innermost packet."""
    message = wire.decode(datagram)
    if isinstance(message, wire.Mcast):
        body = memoryview(datagram)[wire.MCAST_HEADER_BYTES :]
        if message.encapsulated:
            decode_whole(bytes(body))
        else:
            wire.decode_packet(body)


RING = RingId(NodeId(1), RingSeq(8))
TOKEN = wire.encode_token(wire.Token(NodeId(1), RING, 0, 0, 0, NodeId(0), 0, 0, 0, []))
MCAST = wire.encode_mcast_header(wire.Mcast(NodeId(1), NodeId(1), 1, 1, RING, 0, False, b""))


def commit_token(members: int, index: int) -> bytes:
    addr = [NodeId(number + 1) for number in range(members)]
    entries = [wire.CommitEntry(RING, 0, 0, 0)] * members
    return wire.encode_commit(wire.CommitToken(NodeId(1), 0, RING, 0, index, addr, entries))


@in_one_test(
    "datagram, error",
    [
        (TOKEN[:3] + b"\x08" + TOKEN[4:], "unknown message type 8"),
        (MCAST[:4] + b"\3" + MCAST[5:], "invalid mcast encapsulation 3"),
        (TOKEN.ljust(TOKEN_BYTES_MAX + 1), "token too large"),
        (commit_token(0, 0), "invalid commit token"),
        (commit_token(2, 3), "invalid commit token"),
        (commit_token(NODES_MAX + 1, 0), "invalid commit token"),
    ],
)
def test_field_out_of_range_is_rejected(datagram: bytes, error: str) -> None:
    with pytest.raises(WireError, match=error):
        wire.decode(datagram)


def test_truncated_header_has_no_target() -> None:
    header = wire.HEADER_LAYOUT.pack(wire.MAGIC, wire.VERSION, wire.TYPE_TOKEN, 0, 1, 2)
    assert (wire.target_of(header), wire.target_of(header[:-1])) == (2, 0)


def test_big_endian_datagrams_are_rejected() -> None:
    """Mixed-endian rings cannot complete sync in Corosync either."""
    swapped = records("synthetic_be.jsonl")
    assert swapped
    for record in swapped:
        with pytest.raises(WireError, match="big-endian"):
            wire.decode(bytes.fromhex(record["hex"]))
        assert wire.decode(bytes.fromhex(record["hex_le"]))
