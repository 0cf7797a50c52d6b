"""Recorded traffic of three Corosync daemons, in delivery order, for replay."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from unisono._base.ids import NodeId, RingId, RingSeq
from unisono.engine.totem.wire import decode_prefix
from unisono.engine.wire.service import cpg, sync

VECTORS = Path(__file__).parents[2] / "vectors" / "totem"
Record = dict[str, Any]


class RecordedMessage(NamedTuple):
    """A reassembled message from a recording."""

    ring: RingId
    seq: int
    origin: NodeId
    group: bytes
    payload: bytes
    decoded: Record
    phase: str


class RecordedRing(NamedTuple):
    """A recorded ring: its members, each member's previous ring, and its messages."""

    ring: RingId
    members: tuple[NodeId, ...]
    previous: dict[NodeId, RingId | None]
    messages: list[RecordedMessage]


def _ring(record: Record) -> RingId:
    return RingId(NodeId(record["rep"]), RingSeq(record["seq"]))


def _payload(record: Record) -> bytes:
    """Return a record's payload, re-encoding it from its fields if the bytes were not kept."""
    if "hex" in record:
        whole = bytes.fromhex(record["hex"])
        return whole[decode_prefix(whole)[1] :]
    decoded = record["decoded"]
    if decoded.get("sync") == "service_build":
        return sync.encode_service_build(_ring(decoded["ring_id"]), decoded["service_list"])
    if decoded["name"] == "downlist":
        return cpg.encode_downlist(decoded["old_members"], decoded["nodeids"])
    assert decoded["name"] == "mcast"
    headers = cpg.McastHeaders(decoded["group"].encode(), decoded["pid"], record["origin"])
    data = bytes.fromhex(decoded["data_head"])
    return headers.header(decoded["msglen"]) + data.ljust(decoded["msglen"], b"\0")


def load(name: str) -> list[RecordedMessage]:
    """Return all messages of a recording, ordered by ring and then by sequence number."""
    lines = (VECTORS / f"{name}.app.jsonl").read_text().splitlines()
    return [
        RecordedMessage(
            _ring(record["ring"]),
            record["last_seq"],
            NodeId(record["origin"]),
            record["decoded"]["groups"][0].encode(),
            _payload(record),
            record["decoded"],
            record.get("phase", ""),
        )
        for record in map(json.loads, lines)
    ]


def rings(name: str) -> Iterator[RecordedRing]:
    """Yield the rings of a recording. The members are the nodes that sent a service list."""
    by_ring: dict[RingId, list[RecordedMessage]] = {}
    for message in load(name):
        by_ring.setdefault(message.ring, []).append(message)
    last: dict[NodeId, RingId] = {}
    for ring, messages in by_ring.items():
        ordered = sorted(messages, key=lambda message: message.seq)
        members = sorted(
            {
                message.origin
                for message in messages
                if message.decoded.get("sync") == "service_build"
                and _ring(message.decoded["ring_id"]) == ring
            }
        )
        yield RecordedRing(ring, tuple(members), {one: last.get(one) for one in members}, ordered)
        for one in members:
            last[one] = ring
