"""IPC codecs for the configuration service (CFG).

The layouts follow Corosync's include/corosync/ipc_cfg.h, lib/cfg.c and exec/cfg.c, and
`corosync_cfg_node_status_v1` in cfg.h. Response IDs are numbered independently of request IDs.
"""

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import CsError, WireError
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
NODE_STATUS_VERSION: Final = 1
RINGS_MAX: Final = 16
_NAME_BYTES: Final = 128
_STATUS_BYTES: Final = 512
_RINGS: Final = Struct("<i4xi4xi4xI4x")
_NODE_STATUS_GET: Final = Struct("<i4xi4xI4xI4x")
_NODE_STATUS: Final = Struct("<i4xi4xi4xiIBBBBBB2x")
_LINK: Final = Struct("<BBBxI256s256s")
_REPLY_FAILED: Final = Struct("<i4xi4xi4x8x")
assert _RINGS.size == 32
assert _NODE_STATUS_GET.size == 32
assert _NODE_STATUS.size == 40
assert _LINK.size == 520
assert _REPLY_FAILED.size == 32


class KillNode(NamedTuple):
    """A KILLNODE request. `reason` excludes the terminating NUL."""

    node_id: NodeId
    reason: bytes


class NodeAddrsReply(NamedTuple):
    """A node's addresses, each 4 bytes (AF_INET) or 16 bytes (AF_INET6) long."""

    error: int
    family: int
    addresses: list[bytes]


class Link(NamedTuple):
    """The status of one link to another node."""

    connected: bool
    mtu: int
    source: str
    destination: str
    dynamic: bool = False
    """Whether knet learned the peer's address from incoming packets (`dynconnected`)."""


class NodeStatus(NamedTuple):
    """A node's status as seen by the queried daemon. `links` holds the enabled links by number."""

    node_id: NodeId
    reachable: bool
    remote: bool
    external: bool
    links: dict[int, Link]


# -- Shutdown, addresses and tracking --------------------------------------------------------------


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


def encode_testshutdown(flags: int, error: int = _OK) -> bytes:
    """Encode a TESTSHUTDOWN event. Error OK asks for a vote; TIMEOUT means the vote timed out."""
    return qb.encode_u32_reply(Response.TESTSHUTDOWN, error, flags)


# -- Link and node status --------------------------------------------------------------------------


def encode_ring_status_reply(rings: Sequence[tuple[str, str]], error: int = CsError.OK) -> bytes:
    """Encode a RINGSTATUSGET reply from up to 16 (name, status) pairs, truncating long strings."""
    rings = rings[:RINGS_MAX]
    size = _RINGS.size + RINGS_MAX * (_NAME_BYTES + _STATUS_BYTES)
    names = b"".join([_encode_text(name, _NAME_BYTES) for name, _ in rings])
    states = b"".join([_encode_text(status, _STATUS_BYTES) for _, status in rings])
    head = _RINGS.pack(Response.RINGSTATUSGET, size, error, len(rings))
    body = names.ljust(RINGS_MAX * _NAME_BYTES, b"\0") + states
    return (head + body).ljust(size, b"\0")


def encode_node_status_get(node_id: int, version: int = NODE_STATUS_VERSION) -> bytes:
    return _NODE_STATUS_GET.pack(Request.NODESTATUSGET, 32, node_id, version)


def decode_node_status_get(message: memoryview) -> tuple[NodeId, int]:
    """Return the node ID and the requested reply version in a NODESTATUSGET request."""
    qb.check_request(message, _NODE_STATUS_GET.size)
    _, _, node_id, version = _NODE_STATUS_GET.unpack_from(message)
    return NodeId(node_id), version


def encode_node_status_reply(
    node_id: int, links: Sequence[Link | None], *, reachable: bool
) -> bytes:
    """Encode a version 1 NODESTATUSGET reply.

    `links` is indexed by link number, with None for a disabled link. The knet protocol versions are
    reported as 0.
    """
    size = _NODE_STATUS.size + ADDRESSES_MAX * _LINK.size
    head = _NODE_STATUS.pack(
        Response.NODESTATUSGET,
        size,
        CsError.OK,
        NODE_STATUS_VERSION,
        node_id,
        reachable,
        *(0, 0, 0, 0, 0),
    )
    body = [_encode_link(link) for link in links[:ADDRESSES_MAX]]
    return (head + b"".join(body)).ljust(size, b"\0")


def decode_node_status_reply(message: memoryview) -> tuple[int, NodeStatus | None]:
    """Return the error code and node status (None on error) in a NODESTATUSGET reply."""
    size = _NODE_STATUS.size + ADDRESSES_MAX * _LINK.size
    error = qb.check_reply(message, _REPLY_FAILED.size)
    if error != CsError.OK:
        return error, None
    if len(message) < size:
        raise WireError(f"NODESTATUSGET reply too short: {len(message)} bytes (expected {size})")
    _, _, _, _, node_id, reachable, remote, external, *_ = _NODE_STATUS.unpack_from(message)
    links = {}
    for number, start in enumerate(range(_NODE_STATUS.size, size, _LINK.size)):
        enabled, connected, dynamic, mtu, source, destination = _LINK.unpack_from(message, start)
        if enabled:
            links[number] = Link(
                connected != 0, mtu, _decode_text(source), _decode_text(destination), dynamic != 0
            )
    flags = (reachable != 0, remote != 0, external != 0)
    return error, NodeStatus(NodeId(node_id), *flags, links)


def encode_node_status_failure(error: int) -> bytes:
    return _REPLY_FAILED.pack(Response.NODESTATUSGET, _REPLY_FAILED.size, error)


def _encode_link(link: Link | None) -> bytes:
    if link is None:
        return bytes(_LINK.size)
    source, destination = _encode_text(link.source, 256), _encode_text(link.destination, 256)
    return _LINK.pack(True, link.connected, link.dynamic, link.mtu, source, destination)


def _encode_text(text: str, size: int) -> bytes:
    """Encode `text` as a NUL-terminated field of `size` bytes, truncating it if necessary."""
    return text.encode()[: size - 1].ljust(size, b"\0")


def _decode_text(field: bytes) -> str:
    return field.partition(b"\0")[0].decode(errors="replace")
