"""Ring messages of the CPG service: joins, leaves, multicasts and synchronisation.

The layouts follow the `req_exec_cpg_*` structs in Corosync's exec/cpg.c. Decoders check every
length field against the message size. They ignore the source node ID in a message, because the ring
reports the real sender.
"""

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import UsageError, WireError
from unisono._base.event import event
from unisono._base.ids import NodeId, Pid
from unisono._base.limits import IPC_MESSAGE_BYTES_MAX, NODES_MAX
from unisono.engine.ipc_interface import Service
from unisono.engine.wire.ipc.cpg import decode_name, encode_name
from unisono.engine.wire.service import header
from unisono.engine.wire.service.header import make_id


class Handler(IntEnum):
    """The types of CPG ring messages (enum cpg_message_req_types)."""

    PROCJOIN = 0
    PROCLEAVE = 1
    JOINLIST = 2
    MCAST = 3
    DOWNLIST_OLD = 4
    DOWNLIST = 5
    PARTIAL_MCAST = 6


PROCJOIN: Final = make_id(Service.CPG, Handler.PROCJOIN)
PROCLEAVE: Final = make_id(Service.CPG, Handler.PROCLEAVE)
JOINLIST: Final = make_id(Service.CPG, Handler.JOINLIST)
MCAST: Final = make_id(Service.CPG, Handler.MCAST)
DOWNLIST: Final = make_id(Service.CPG, Handler.DOWNLIST)
PARTIAL_MCAST: Final = make_id(Service.CPG, Handler.PARTIAL_MCAST)

_PROCESS: Final = Struct("<i4xi4x136sI4xI4x")
_MCAST: Final = Struct("<i4xi4x136sI4xI4xI4xQ")
_PARTIAL: Final = Struct("<i4xi4x136sI4xI4xI4xI4xI4xQ")
_DOWNLIST: Final = Struct(f"<i4xi4xI4xI4x{NODES_MAX}I")
_JOINLIST: Final = Struct("<i4xi4xi4x")
_JOINLIST_ENTRY: Final = Struct("<I4x136s")
MCAST_BYTES: Final = 184
PARTIAL_BYTES: Final = 200
"""Size of a partial_mcast header.

Both multicast headers are as long as their IPC delivery headers, so the same payloads fit.
"""
assert _PROCESS.size == 168
assert _MCAST.size == MCAST_BYTES
assert _PARTIAL.size == PARTIAL_BYTES
assert _DOWNLIST.size == 1568
assert _JOINLIST.size == 24
assert _JOINLIST_ENTRY.size == 144


class Process(NamedTuple):
    """A joinlist entry: a group name and a member process on the sending node."""

    name: bytes
    pid: Pid


@event
class ProcessChange:
    """A procjoin or procleave message. `reason` is a cpg_reason_t."""

    name: bytes
    pid: Pid
    reason: int


@event
class PartialMcast:
    """A fragment of a `message_bytes` long message. `fragment` is an `ipc.cpg.Fragment` value."""

    name_field: bytes
    message_bytes: int
    pid: Pid
    fragment: int
    payload: memoryview


@event
class Downlist:
    """The nodes that the sender saw leave. The list is only informational."""

    old_members: int
    left: list[NodeId]


# -- Group membership ------------------------------------------------------------------------------


def encode_procjoin(name: bytes, pid: int, reason: int) -> bytes:
    return _PROCESS.pack(PROCJOIN, 168, encode_name(name), pid, reason)


def encode_procleave(name: bytes, pid: int, reason: int) -> bytes:
    return _PROCESS.pack(PROCLEAVE, 168, encode_name(name), pid, reason)


def decode_process(message: memoryview) -> ProcessChange:
    """Decode a procjoin or procleave message."""
    header.check(message, _PROCESS.size)
    _, _, field, pid, reason = _PROCESS.unpack_from(message)
    return ProcessChange(decode_name(field), Pid(pid), reason)


def encode_joinlist(processes: Sequence[Process]) -> bytes:
    """Encode the list of all local processes that belong to a group."""
    size = _JOINLIST.size + _JOINLIST_ENTRY.size * len(processes)
    entries = [_JOINLIST_ENTRY.pack(pid, encode_name(name)) for name, pid in processes]
    return b"".join([_JOINLIST.pack(JOINLIST, size, 0), *entries])


def decode_joinlist(message: memoryview) -> list[Process]:
    header.check(message, _JOINLIST.size)
    entries = message[_JOINLIST.size :]
    if len(entries) % _JOINLIST_ENTRY.size:
        raise WireError(f"joinlist of {len(message)} bytes ends with a partial entry")
    return [
        Process(decode_name(field), Pid(pid)) for pid, field in _JOINLIST_ENTRY.iter_unpack(entries)
    ]


def encode_downlist(old_members: int, left: Sequence[int]) -> bytes:
    """Encode a fixed-size downlist. Raise UsageError if it has more than `NODES_MAX` nodes."""
    count = len(left)
    if count > NODES_MAX:
        raise UsageError(f"too many nodes in downlist: {count} (maximum {NODES_MAX})")
    padding = [0] * (NODES_MAX - count)
    return _DOWNLIST.pack(DOWNLIST, 1568, old_members, count, *left, *padding)


def decode_downlist(message: memoryview) -> Downlist:
    header.check(message, _DOWNLIST.size)
    _, _, old_members, count, *left = _DOWNLIST.unpack_from(message)
    if count > NODES_MAX:
        raise WireError(f"too many nodes in downlist: {count} (maximum {NODES_MAX})")
    return Downlist(old_members, left[:count])


# -- Multicasts ------------------------------------------------------------------------------------


def mcast_header(name_field: bytes, pid: int, node_id: int, payload_bytes: int) -> bytes:
    """Return the 184-byte header of an mcast message. `name_field` comes from `encode_name`."""
    size = MCAST_BYTES + payload_bytes
    return _MCAST.pack(MCAST, size, name_field, payload_bytes, pid, node_id, 0)


class McastHeaders:
    """A cache of one group member's mcast headers, keyed by payload size.

    The cache is cleared when it is full, so varying sizes cannot exhaust memory.
    """

    __slots__ = ("_cache", "_name_field", "_node_id", "_pid")
    CACHE_ENTRIES_MAX: Final = 64

    def __init__(self, name: bytes, pid: int, node_id: int) -> None:
        self._name_field = encode_name(name)
        self._pid = pid
        self._node_id = node_id
        self._cache: dict[int, bytes] = {}

    def header(self, payload_bytes: int) -> bytes:
        """Return the mcast header for the given payload size."""
        cached = self._cache.get(payload_bytes)
        if cached is None:
            if len(self._cache) >= self.CACHE_ENTRIES_MAX:
                self._cache.clear()
            cached = mcast_header(self._name_field, self._pid, self._node_id, payload_bytes)
            self._cache[payload_bytes] = cached
        return cached

    def partial_header(self, message_bytes: int, payload_bytes: int, fragment: int) -> bytes:
        """Return the 200-byte header of a partial_mcast message."""
        return _PARTIAL.pack(
            PARTIAL_MCAST,
            PARTIAL_BYTES + payload_bytes,
            self._name_field,
            message_bytes,
            payload_bytes,
            self._pid,
            fragment,
            self._node_id,
            0,
        )


def decode_mcast(message: memoryview) -> tuple[bytes, Pid, memoryview]:
    """Return the raw name field, process ID and payload of an mcast message.

    The result is a plain tuple because this is on the hot path.
    """
    length = len(message)
    if not MCAST_BYTES <= length <= IPC_MESSAGE_BYTES_MAX:
        raise WireError(
            f"invalid mcast size {length}: expected {MCAST_BYTES} to {IPC_MESSAGE_BYTES_MAX} bytes"
        )
    _, size, field, payload_bytes, pid, _, _ = _MCAST.unpack_from(message)
    if size != length or payload_bytes != length - MCAST_BYTES:
        raise WireError(
            f"mcast length mismatch: got {length} bytes, header declares {size} with a "
            f"payload of {payload_bytes}"
        )
    return field, pid, message[MCAST_BYTES:]


def decode_partial_mcast(message: memoryview) -> PartialMcast:
    """Decode a partial_mcast message. The payload is a view of `message`."""
    header.check(message, PARTIAL_BYTES)
    fields = _PARTIAL.unpack_from(message)
    _, _, field, message_bytes, payload_bytes, pid, fragment, _, _ = fields
    is_consistent = payload_bytes == len(message) - PARTIAL_BYTES <= message_bytes
    if not is_consistent or len(message) > IPC_MESSAGE_BYTES_MAX:
        raise WireError(
            f"invalid payload length {payload_bytes} in fragment of {len(message)} bytes"
        )
    if not 1 <= fragment <= 3:
        raise WireError(f"invalid fragment type {fragment}: expected 1 to 3")
    return PartialMcast(field, message_bytes, Pid(pid), fragment, message[PARTIAL_BYTES:])
