"""IPC codecs for the CFG service's link and node status (RINGSTATUSGET and NODESTATUSGET).

The layouts follow Corosync's include/corosync/ipc_cfg.h and `corosync_cfg_node_status_v1` in cfg.h.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from unisono._base.errors import CsError, WireError
from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono.engine.wire.ipc import qb
from unisono.engine.wire.ipc.cfg import ADDRESSES_MAX, Request, Response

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


@event
class Link:
    """The status of one link to another node."""

    connected: bool
    mtu: int
    source: str
    destination: str
    dynamic: bool = False
    """Whether knet learned the peer's address from incoming packets (`dynconnected`)."""


@event
class NodeStatus:
    """A node's status as seen by the queried daemon. `links` holds the enabled links by number."""

    node_id: NodeId
    reachable: bool
    remote: bool
    external: bool
    links: dict[int, Link]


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
