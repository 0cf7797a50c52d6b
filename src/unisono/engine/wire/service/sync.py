"""Ring messages for service synchronisation: barriers and service lists.

The layouts follow `req_exec_barrier_message` and `req_exec_service_build_message` in Corosync's
exec/sync.c.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from unisono._base.errors import UsageError, WireError
from unisono._base.event import event
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.limits import SYNC_SERVICE_LIST_MAX
from unisono.engine.wire.service import header

BARRIER: Final = 0
SERVICE_BUILD: Final = 1
_BARRIER: Final = Struct("<i4xi4xIQ4x")
_SERVICE_BUILD: Final = Struct(f"<i4xi4xIQ4xi4x{SYNC_SERVICE_LIST_MAX}i")
assert _BARRIER.size == 32
assert _SERVICE_BUILD.size == 552


@event
class Barrier:
    """A marker that the sender has sent all its messages for the current phase."""

    ring: RingId


@event
class ServiceBuild:
    """The sender's services that take part in synchronisation, in ascending order."""

    ring: RingId
    services: list[int]


def encode_barrier(ring: RingId) -> bytes:
    return _BARRIER.pack(BARRIER, 32, *ring)


def encode_service_build(ring: RingId, services: Sequence[int]) -> bytes:
    """Encode a fixed-size service list. Raise UsageError if it has more than 128 entries."""
    count = len(services)
    if count > SYNC_SERVICE_LIST_MAX:
        raise UsageError(f"too many services: {count} (maximum {SYNC_SERVICE_LIST_MAX})")
    padding = [0] * (SYNC_SERVICE_LIST_MAX - count)
    return _SERVICE_BUILD.pack(SERVICE_BUILD, 552, *ring, count, *services, *padding)


def decode_sync(message: memoryview) -> Barrier | ServiceBuild:
    """Decode a message sent to the Totem group "sync"."""
    ident = header.message_id(message)
    if ident == BARRIER:
        header.check(message, _BARRIER.size)
        _, _, rep, seq = _BARRIER.unpack_from(message)
        return Barrier(RingId(NodeId(rep), RingSeq(seq)))
    if ident == SERVICE_BUILD:
        header.check(message, _SERVICE_BUILD.size)
        _, _, rep, seq, count, *services = _SERVICE_BUILD.unpack_from(message)
        if not 0 <= count <= SYNC_SERVICE_LIST_MAX:
            raise WireError(f"invalid service count {count}: expected 0 to {SYNC_SERVICE_LIST_MAX}")
        return ServiceBuild(RingId(NodeId(rep), RingSeq(seq)), services[:count])
    raise WireError(f"unknown synchronisation message ID {ident}")
