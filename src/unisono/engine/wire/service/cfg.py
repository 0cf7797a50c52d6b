"""Ring messages of the CFG service: administrative commands for one node or for all.

The layouts follow the `req_exec_cfg_*` structs in Corosync's exec/cfg.c.
"""

from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono.engine.ipc_interface import Service
from unisono.engine.wire.service import header
from unisono.engine.wire.service.header import make_id

RINGREENABLE: Final = make_id(Service.CFG, 0)
KILLNODE: Final = make_id(Service.CFG, 1)
SHUTDOWN: Final = make_id(Service.CFG, 2)
RELOAD_CONFIG: Final = make_id(Service.CFG, 3)
CRYPTO_RECONFIG: Final = make_id(Service.CFG, 4)
REASON_BYTES_MAX: Final = 255

_WITH_SOURCE: Final = Struct("<i4xi4xI4x8x")
_KILLNODE: Final = Struct("<i4xi4xI4xH6x256s")
_CRYPTO: Final = Struct("<i4xi4xI4x")
assert _WITH_SOURCE.size == 32
assert _KILLNODE.size == 288
assert _CRYPTO.size == 24


@event
class KillNode:
    """A command for a node to exit immediately. `reason` excludes the terminating NUL."""

    node_id: NodeId
    reason: bytes


def encode_killnode(command: KillNode) -> bytes:
    """Encode a killnode message, truncating the reason to 255 bytes."""
    reason = command.reason[:REASON_BYTES_MAX]
    return _KILLNODE.pack(KILLNODE, 288, command.node_id, len(reason) + 1, reason)


def decode_killnode(message: memoryview) -> KillNode:
    header.check(message, _KILLNODE.size)
    _, _, node_id, length, reason = _KILLNODE.unpack_from(message)
    if length > REASON_BYTES_MAX + 1:
        raise WireError(
            f"killnode reason too long: {length} bytes (maximum {REASON_BYTES_MAX + 1})"
        )
    return KillNode(NodeId(node_id), reason[:length].partition(b"\0")[0])


def encode_shutdown() -> bytes:
    """Encode the message with which a node announces its own shutdown."""
    return header.HEADER.pack(SHUTDOWN, 16)


def decode_shutdown(message: memoryview) -> None:
    """Validate a shutdown message, which has no body."""
    header.check(message, header.HEADER_BYTES)


def encode_reload_config(source: int) -> bytes:
    return _WITH_SOURCE.pack(RELOAD_CONFIG, 32, source)


def decode_source_node(message: memoryview) -> NodeId:
    """Return the node whose client requested a reload_config or ringreenable."""
    header.check(message, _WITH_SOURCE.size)
    return NodeId(_WITH_SOURCE.unpack_from(message)[2])


def encode_crypto_reconfig(phase: int) -> bytes:
    """Encode a crypto_reconfig message. Phase 1 activates the new settings; phase 2 cleans up."""
    return _CRYPTO.pack(CRYPTO_RECONFIG, 24, phase)


def decode_crypto_reconfig(message: memoryview) -> int:
    """Return the phase of a crypto_reconfig message."""
    header.check(message, _CRYPTO.size)
    return int(_CRYPTO.unpack_from(message)[2])
