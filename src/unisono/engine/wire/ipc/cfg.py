"""IPC codecs for the configuration service (CFG).

The layouts follow Corosync's include/corosync/ipc_cfg.h, lib/cfg.c and exec/cfg.c. Response IDs are
numbered independently of request IDs.
"""

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from typing import Final

from unisono._base.errors import CsError, WireError
from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono.engine.wire.ipc import qb


class Request(IntEnum):
    """CFG request IDs (enum req_lib_cfg_types)."""

    RINGSTATUSGET = 0
    RINGREENABLE = 1
    KILLNODE = 2
    TRYSHUTDOWN = 3
    REPLYTOSHUTDOWN = 4
    GET_NODE_ADDRS = 5
    LOCAL_GET = 6
    RELOAD_CONFIG = 7
    REOPEN_LOG_FILES = 8
    NODESTATUSGET = 9
    TRACKSTART = 10
    TRACKSTOP = 11


class Response(IntEnum):
    """CFG reply and event IDs (enum res_lib_cfg_types)."""

    RINGSTATUSGET = 0
    RINGREENABLE = 1
    TRACKSTART = 2
    TRACKSTOP = 3
    KILLNODE = 8
    TRYSHUTDOWN = 9
    TESTSHUTDOWN = 10
    GET_NODE_ADDRS = 11
    LOCAL_GET = 12
    REPLYTOSHUTDOWN = 13
    RELOAD_CONFIG = 14
    REOPEN_LOG_FILES = 15
    NODESTATUSGET = 16


class ShutdownFlag(IntEnum):
    """TRYSHUTDOWN flags (corosync_cfg_shutdown_flags_t)."""

    REQUEST = 0
    REGARDLESS = 1
    IMMEDIATE = 2


AF_INET: Final = 2
AF_INET6: Final = 10
ADDRESS_BYTES: Final = 16
ADDRESSES_MAX: Final = 8
"""Maximum number of addresses per node, one for each link (INTERFACE_MAX)."""
REASON_BYTES_MAX: Final = 255
_OK: Final = 1

_KILLNODE: Final = Struct("<i4xi4xI4xH256s6x")
_NODE_ADDRS: Final = Struct("<i4xi4xi4xII")
_TRACKSTART: Final = Struct("<i4xi4xB7x")
assert _KILLNODE.size == 288
assert _NODE_ADDRS.size == 32
assert _TRACKSTART.size == 24


@event
class KillNode:
    """A KILLNODE request. `reason` excludes the terminating NUL."""

    node_id: NodeId
    reason: bytes


@event
class NodeAddrsReply:
    """A node's addresses, each 4 bytes (AF_INET) or 16 bytes (AF_INET6) long."""

    error: int
    family: int
    addresses: list[bytes]


def encode_killnode(node_id: int, reason: bytes) -> bytes:
    """Encode a KILLNODE request, truncating `reason` to 255 bytes."""
    reason = reason[:REASON_BYTES_MAX]
    return _KILLNODE.pack(Request.KILLNODE, 288, node_id, len(reason) + 1, reason)


def decode_killnode(message: memoryview) -> KillNode:
    qb.check_request(message, 288)
    _, _, node_id, length, reason = _KILLNODE.unpack_from(message)
    if length > 256:
        raise WireError(f"KILLNODE reason too long: {length} bytes (maximum 256)")
    return KillNode(NodeId(node_id), bytes(reason[:length]).partition(b"\0")[0])


def encode_tryshutdown(flags: int) -> bytes:
    return qb.encode_u32_request(Request.TRYSHUTDOWN, flags)


def decode_tryshutdown(message: memoryview) -> int:
    """Return the `ShutdownFlag` value of a TRYSHUTDOWN request."""
    return qb.decode_u32_request(message)


def encode_reply_to_shutdown(response: int) -> bytes:
    """Encode a vote on a shutdown: 1 to allow it, 0 to veto it."""
    return qb.encode_u32_request(Request.REPLYTOSHUTDOWN, response)


def decode_reply_to_shutdown(message: memoryview) -> int:
    """Return a client's vote on a shutdown: 1 to allow it, 0 to veto it."""
    return qb.decode_u32_request(message)


def encode_get_node_addrs(node_id: int) -> bytes:
    """Encode a GET_NODE_ADDRS request. Node ID 0 means the local node."""
    return qb.encode_u32_request(Request.GET_NODE_ADDRS, node_id)


def decode_get_node_addrs(message: memoryview) -> NodeId:
    """Return the node ID in a GET_NODE_ADDRS request. Zero means the local node."""
    return NodeId(qb.decode_u32_request(message))


def encode_get_node_addrs_reply(family: int, addresses: Sequence[bytes], error: int = _OK) -> bytes:
    """Encode a GET_NODE_ADDRS reply, padding each address to 16 bytes."""
    size = _NODE_ADDRS.size + ADDRESS_BYTES * len(addresses)
    head = _NODE_ADDRS.pack(Response.GET_NODE_ADDRS, size, error, family, len(addresses))
    return head + b"".join([address.ljust(ADDRESS_BYTES, b"\0") for address in addresses])


def decode_get_node_addrs_reply(message: memoryview) -> NodeAddrsReply:
    """Decode a GET_NODE_ADDRS reply.

    The body of an error reply is ignored, because Corosync leaves its count uninitialised.
    """
    error = qb.check_reply(message, _NODE_ADDRS.size)
    if error != CsError.OK:
        return NodeAddrsReply(error, 0, [])
    _, _, _, family, count = _NODE_ADDRS.unpack_from(message)
    if count > ADDRESSES_MAX or len(message) < _NODE_ADDRS.size + ADDRESS_BYTES * count:
        raise WireError(
            f"invalid address count {count} in GET_NODE_ADDRS reply of {len(message)} bytes"
        )
    length = ADDRESS_BYTES if family == AF_INET6 else 4
    starts = range(_NODE_ADDRS.size, _NODE_ADDRS.size + ADDRESS_BYTES * count, ADDRESS_BYTES)
    return NodeAddrsReply(
        error, family, [bytes(message[offset : offset + length]) for offset in starts]
    )


def encode_local_get() -> bytes:
    return qb.encode_request(Request.LOCAL_GET)


def encode_local_get_reply(node_id: int, error: int = _OK) -> bytes:
    return qb.encode_u32_reply(Response.LOCAL_GET, error, node_id)


def decode_local_get_reply(message: memoryview) -> tuple[int, NodeId]:
    """Return the error code and node ID in a LOCAL_GET reply."""
    error, value = qb.decode_u32_reply(message)
    return error, NodeId(value)


def encode_trackstart(flags: int = 0) -> bytes:
    return _TRACKSTART.pack(Request.TRACKSTART, 24, flags)


def decode_trackstart(message: memoryview) -> int:
    """Return the flags of a TRACKSTART request."""
    qb.check_request(message, 24)
    return int(_TRACKSTART.unpack_from(message)[2])


def encode_trackstop() -> bytes:
    return qb.encode_request(Request.TRACKSTOP)


def encode_testshutdown(flags: int, error: int = _OK) -> bytes:
    """Encode a TESTSHUTDOWN event. Error OK asks for a vote; TIMEOUT means the vote timed out."""
    return qb.encode_u32_reply(Response.TESTSHUTDOWN, error, flags)


def decode_testshutdown(message: memoryview) -> tuple[int, int]:
    """Return the error code and flags of a TESTSHUTDOWN event."""
    qb.check_event(message, Response.TESTSHUTDOWN, 32)
    return qb.decode_u32_reply(message)
