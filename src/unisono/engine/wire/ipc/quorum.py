"""IPC codecs for the quorum service, covering API models 0 and 1.

The layouts follow Corosync's include/corosync/ipc_quorum.h, lib/quorum.c and exec/vsf_quorum.c. In
events, the C struct's 4 bytes of trailing padding follow the last node ID.
"""

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.limits import NODES_MAX
from unisono.engine.wire.ipc import qb


class Request(IntEnum):
    """Quorum request IDs (enum req_quorum_types)."""

    GETQUORATE = 0
    TRACKSTART = 1
    TRACKSTOP = 2
    GETTYPE = 3
    MODEL_GETTYPE = 4


class Response(IntEnum):
    """Quorum reply and event IDs (enum res_quorum_types)."""

    GETQUORATE = 0
    TRACKSTART = 1
    TRACKSTOP = 2
    NOTIFICATION = 3
    GETTYPE = 4
    MODEL_GETTYPE = 5
    V1_QUORUM = 6
    V1_NODELIST = 7


TYPE_FREE: Final = 0
TYPE_SET: Final = 1
TRACK_CURRENT: Final = 1
TRACK_CHANGES: Final = 2
TRACK_CHANGES_ONLY: Final = 4
_OK: Final = 1

_NOTIFICATION: Final = Struct("<i4xi4xi4xi4xQI")
_V1_QUORUM: Final = Struct("<i4xi4xi4xi4xI4xQI")
_V1_NODELIST: Final = Struct("<i4xi4xi4xI4xQI4xI4xI")
assert _NOTIFICATION.size == 44
assert _V1_QUORUM.size == 52
assert _V1_NODELIST.size == 60


class Notification(NamedTuple):
    """The combined quorum and membership event of API model 0."""

    quorate: bool
    ring_seq: RingSeq
    nodes: list[NodeId]


class V1Quorum(NamedTuple):
    """The quorum event of API model 1."""

    quorate: bool
    ring: RingId
    nodes: list[NodeId]


def encode_getquorate() -> bytes:
    return qb.encode_request(Request.GETQUORATE)


def encode_getquorate_reply(quorate: bool, error: int = _OK) -> bytes:
    return qb.encode_u32_reply(Response.GETQUORATE, error, int(quorate))


def decode_getquorate_reply(message: memoryview) -> tuple[int, bool]:
    """Return the error code and quorate flag in a GETQUORATE reply."""
    error, value = qb.decode_u32_reply(message)
    return error, value != 0


def encode_trackstart(flags: int) -> bytes:
    return qb.encode_u32_request(Request.TRACKSTART, flags)


def decode_trackstart(message: memoryview) -> int:
    """Return the flags of a TRACKSTART request."""
    return qb.decode_u32_request(message)


def encode_gettype() -> bytes:
    return qb.encode_request(Request.GETTYPE)


def encode_gettype_reply(quorum_type: int, error: int = _OK) -> bytes:
    """Encode a GETTYPE reply. `quorum_type` is TYPE_FREE or TYPE_SET."""
    return qb.encode_u32_reply(Response.GETTYPE, error, quorum_type)


def decode_gettype_reply(message: memoryview) -> tuple[int, int]:
    """Return the error code and quorum type in a GETTYPE or MODEL_GETTYPE reply."""
    return qb.decode_u32_reply(message)


def encode_model_gettype(model: int) -> bytes:
    """Encode a MODEL_GETTYPE request, which also selects the connection's API model."""
    return qb.encode_u32_request(Request.MODEL_GETTYPE, model)


def decode_model_gettype(message: memoryview) -> int:
    """Return the API model that a MODEL_GETTYPE request selects."""
    return qb.decode_u32_request(message)


def encode_model_gettype_reply(quorum_type: int, error: int = _OK) -> bytes:
    return qb.encode_u32_reply(Response.MODEL_GETTYPE, error, quorum_type)


def encode_notification(quorate: bool, ring_seq: int, nodes: Sequence[int]) -> bytes:
    count = len(nodes)
    size = 48 + 4 * count
    head = _NOTIFICATION.pack(Response.NOTIFICATION, size, _OK, quorate, ring_seq, count)
    return head + _encode_nodes(nodes)


def decode_notification(message: memoryview) -> Notification:
    qb.check_event(message, Response.NOTIFICATION, 44)
    _, _, _, quorate, seq, count = _NOTIFICATION.unpack_from(message)
    return Notification(quorate != 0, RingSeq(seq), _decode_nodes(message, 44, count))


def encode_v1_quorum(quorate: bool, ring: RingId, nodes: Sequence[int]) -> bytes:
    count = len(nodes)
    head = _V1_QUORUM.pack(Response.V1_QUORUM, 56 + 4 * count, _OK, quorate, *ring, count)
    return head + _encode_nodes(nodes)


def decode_v1_quorum(message: memoryview) -> V1Quorum:
    qb.check_event(message, Response.V1_QUORUM, 52)
    _, _, _, quorate, rep, seq, count = _V1_QUORUM.unpack_from(message)
    ring = RingId(NodeId(rep), RingSeq(seq))
    return V1Quorum(quorate != 0, ring, _decode_nodes(message, 52, count))


def encode_v1_nodelist(
    ring: RingId, members: Sequence[int], joined: Sequence[int], left: Sequence[int]
) -> bytes:
    nodes = [*members, *joined, *left]
    size = 64 + 4 * len(nodes)
    counts = (len(members), len(joined), len(left))
    head = _V1_NODELIST.pack(Response.V1_NODELIST, size, _OK, *ring, *counts)
    return head + _encode_nodes(nodes)


def _encode_nodes(nodes: Sequence[int]) -> bytes:
    return Struct(f"<{len(nodes)}I4x").pack(*nodes)


def _decode_nodes(message: memoryview, offset: int, count: int) -> list[NodeId]:
    if count > NODES_MAX or offset + 4 * count > len(message):
        raise WireError(f"invalid node count {count} in message of {len(message)} bytes")
    return [NodeId(node) for node in Struct(f"<{count}I").unpack_from(message, offset)]
