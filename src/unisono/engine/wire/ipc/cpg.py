"""IPC codecs for the closed process group service (CPG), and the reassembly of its fragments.

The layouts follow Corosync's include/corosync/ipc_cpg.h, lib/cpg.c and exec/cpg.c. Decoders check
every length field against the number of bytes actually received.
"""

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import UsageError, WireError
from unisono._base.event import event
from unisono._base.ids import Buffer, NodeId, Pid, RingId, RingSeq
from unisono._base.limits import (
    CPG_ATOMIC_BYTES_MAX,
    CPG_MEMBERS_MAX,
    GROUP_NAME_BYTES_MAX,
    IPC_MESSAGE_BYTES_MAX,
    NODES_MAX,
)
from unisono.engine.wire.ipc import qb


class Request(IntEnum):
    """CPG request IDs (enum req_cpg_types)."""

    JOIN = 0
    LEAVE = 1
    MCAST = 2
    MEMBERSHIP = 3
    LOCAL_GET = 4
    ITERATION_INITIALIZE = 5
    ITERATION_NEXT = 6
    ITERATION_FINALIZE = 7
    FINALIZE = 8
    ZC_ALLOC = 9
    ZC_FREE = 10
    ZC_EXECUTE = 11
    PARTIAL_MCAST = 12


class Response(IntEnum):
    """CPG reply and event IDs (enum res_cpg_types)."""

    JOIN = 0
    LEAVE = 1
    MCAST = 2
    MEMBERSHIP = 3
    CONFCHG = 4
    DELIVER = 5
    LOCAL_GET = 7
    ITERATION_INITIALIZE = 9
    ITERATION_NEXT = 10
    ITERATION_FINALIZE = 11
    FINALIZE = 12
    TOTEM_CONFCHG = 13
    ZC = 14
    PARTIAL_DELIVER = 17
    PARTIAL_SEND = 18


class Reason(IntEnum):
    """The reason why a member joined or left (cpg_reason_t)."""

    UNDEFINED = 0
    JOIN = 1
    LEAVE = 2
    NODEDOWN = 3
    NODEUP = 4
    PROCDOWN = 5


class IterationType(IntEnum):
    """The scope of an iteration over groups (cpg_iteration_type_t)."""

    NAME_ONLY = 1
    ONE_GROUP = 2
    ALL = 3


class Fragment(IntEnum):
    """The position of a fragment within its message (LIBCPG_PARTIAL_*)."""

    FIRST = 1
    CONTINUED = 2
    LAST = 3


JOIN_DELIVER_INITIAL_TOTEM_CONF: Final = 1
GUARANTEE_AGREED: Final = 2
GUARANTEE_SAFE: Final = 3

_NAME: Final = Struct(f"<I4x{GROUP_NAME_BYTES_MAX}s")
_JOIN: Final = Struct("<i4xi4x136sI4xI4x")
_LEAVE: Final = Struct("<i4xi4x136sI4x")
_NAMED: Final = Struct("<i4xi4x136s")
_MCAST: Final = Struct("<i4xi4x8xI4xI4x")
_ZC_ALLOC: Final = Struct("<i4xi4xQ128s")
_ZC_FREE: Final = Struct("<i4xi4x8xQ")
_PARTIAL: Final = Struct("<i4xi4x8xI4xI4xI4xI4x")
_MEMBER: Final = Struct("<I4xI4xI4x")
_MEMBERSHIP: Final = Struct("<i4xi4xi4xI4x")
_ITERATED: Final = Struct("<i4xi4xi4x136sII")
_CONFCHG: Final = Struct("<i4xi4xi4x136sI4xI4xI4x")
_DELIVER: Final = Struct("<i4xi4x8x136sI4xI4xI4x")
_PARTIAL_DELIVER: Final = Struct("<i4xi4x8x136sI4xI4xI4xI4xI4x")
_TOTEM_CONFCHG: Final = Struct("<i4xi4xi4xI4xQI")
assert _NAME.size == 136
assert _JOIN.size == 168
assert _LEAVE.size == 160
assert _NAMED.size == 152
assert _MCAST.size == 40
assert _ZC_ALLOC.size == 152
assert _ZC_FREE.size == 32
assert _PARTIAL.size == 56
MCAST_HEADER_BYTES: Final = 40
ZC_TOKEN_OFFSET: Final = 8
"""Offset in a zero-copy file at which the daemon writes the buffer's token."""
ZC_MESSAGE_OFFSET: Final = 16
"""Offset of the MCAST request in a zero-copy file."""
assert _MEMBER.size == 24
assert _MEMBERSHIP.size == 32
assert _ITERATED.size == 168
assert _CONFCHG.size == 184
assert _DELIVER.size == 184
assert _PARTIAL_DELIVER.size == 200
assert _TOTEM_CONFCHG.size == 44

_MCAST_BYTES_MAX: Final = IPC_MESSAGE_BYTES_MAX - _DELIVER.size + MCAST_HEADER_BYTES
"""Size of the largest MCAST whose payload still fits in a DELIVER. libcpg stays below it."""
_PARTIAL_BYTES_MAX: Final = IPC_MESSAGE_BYTES_MAX - _PARTIAL_DELIVER.size + _PARTIAL.size
_MEMBERSHIP_BYTES: Final = _MEMBERSHIP.size + NODES_MAX * _MEMBER.size
_OK: Final = 1
_MCAST_ID: Final = int(Request.MCAST)
_FIRST_FRAGMENT: Final = int(Fragment.FIRST)
_LAST_FRAGMENT: Final = int(Fragment.LAST)


class NameTooLong(WireError):
    """Raised for a group name longer than 128 bytes. JOIN then fails with CS_ERR_NAME_TOO_LONG."""


class Member(NamedTuple):
    """A process in a group. `reason` is nonzero only in lists of joined or departed members."""

    node_id: NodeId
    pid: Pid
    reason: int = 0


@event
class Join:
    """A JOIN request. `pid` is supplied by the client and has not been verified."""

    name: bytes
    pid: Pid
    flags: int


@event
class Leave:
    """A LEAVE request."""

    name: bytes
    pid: Pid


@event
class PartialMcast:
    """A fragment sent by a client. `message_bytes` is the size of the complete message."""

    guarantee: int
    message_bytes: int
    fragment: int
    payload: memoryview


@event
class MembershipReply:
    """A MEMBERSHIP reply, which lists the members of one group."""

    error: int
    members: list[Member]


@event
class IterationReply:
    """One process in an iteration. For NAME_ONLY it is a group, and `node_id` and `pid` are 0."""

    error: int
    name: bytes
    node_id: NodeId
    pid: Pid


@event
class Confchg:
    """A change in the membership of the group `name`."""

    name: bytes
    members: list[Member]
    left: list[Member]
    joined: list[Member]


@event
class Deliver:
    """A group message delivered in agreed order."""

    name: bytes
    node_id: NodeId
    pid: Pid
    payload: memoryview


@event
class PartialDeliver:
    """A fragment delivered to a client. `message_bytes` is the size of the complete message."""

    name: bytes
    message_bytes: int
    node_id: NodeId
    pid: Pid
    fragment: int
    payload: memoryview


@event
class TotemConfchg:
    """A change in the membership of the ring."""

    ring: RingId
    members: list[NodeId]


# -- Group names -----------------------------------------------------------------------------------


def encode_name(name: bytes) -> bytes:
    """Encode a group name as a mar_cpg_name_t. Raise UsageError if it exceeds 128 bytes."""
    if len(name) > GROUP_NAME_BYTES_MAX:
        raise UsageError(f"group name too long: {len(name)} bytes (maximum {GROUP_NAME_BYTES_MAX})")
    return _NAME.pack(len(name), name)


def decode_name(field: bytes) -> bytes:
    """Decode a mar_cpg_name_t. Raise NameTooLong if its length field exceeds 128."""
    length, value = _NAME.unpack(field)
    if length > GROUP_NAME_BYTES_MAX:
        raise NameTooLong(f"group name too long: {length} bytes (maximum {GROUP_NAME_BYTES_MAX})")
    return bytes(value[:length])


# -- Requests --------------------------------------------------------------------------------------


def encode_join(name: bytes, pid: int, flags: int = 0) -> bytes:
    return _JOIN.pack(Request.JOIN, 168, encode_name(name), pid, flags)


def decode_join(message: memoryview) -> Join:
    """Decode a JOIN request. Raise NameTooLong if the group name exceeds 128 bytes."""
    qb.check_request(message, 168)
    _, _, field, pid, flags = _JOIN.unpack_from(message)
    return Join(decode_name(field), Pid(pid), flags)


def encode_leave(name: bytes, pid: int) -> bytes:
    return _LEAVE.pack(Request.LEAVE, 160, encode_name(name), pid)


def decode_leave(message: memoryview) -> Leave:
    """Decode a LEAVE request. Raise NameTooLong if the group name exceeds 128 bytes."""
    qb.check_request(message, 160)
    _, _, field, pid = _LEAVE.unpack_from(message)
    return Leave(decode_name(field), Pid(pid))


def mcast_header(payload_bytes: int, guarantee: int = GUARANTEE_AGREED) -> bytes:
    """Return the 40-byte header of an MCAST request."""
    return _MCAST.pack(Request.MCAST, 40 + payload_bytes, guarantee, payload_bytes)


def encode_mcast(payload: Buffer, guarantee: int = GUARANTEE_AGREED) -> bytes:
    """Encode an MCAST request. Use `mcast_header` to avoid copying the payload."""
    return mcast_header(len(payload), guarantee) + payload


def decode_mcast(message: memoryview) -> tuple[int, memoryview]:
    """Return the guarantee of an MCAST request and a view of its payload."""
    length = len(message)
    if not 40 <= length <= _MCAST_BYTES_MAX:
        raise WireError(f"invalid MCAST size {length}: expected 40 to {_MCAST_BYTES_MAX} bytes")
    _, size, guarantee, payload_bytes = _MCAST.unpack_from(message)
    if size != length or payload_bytes > length - 40:
        raise WireError(
            f"MCAST length mismatch: got {length} bytes, header declares {size} with a "
            f"payload of {payload_bytes}"
        )
    return guarantee, message[40 : 40 + payload_bytes]


def agreed_payload(message: memoryview) -> memoryview | None:
    """Return the payload of a well-formed MCAST request that is not safe, or None otherwise."""
    length = len(message)
    if not 40 <= length <= _MCAST_BYTES_MAX:
        return None
    request, size, guarantee, payload_bytes = _MCAST.unpack_from(message)
    if request == _MCAST_ID and size == length == 40 + payload_bytes:
        return message[40:] if guarantee != GUARANTEE_SAFE else None
    return None


def decode_zc_alloc(message: memoryview) -> tuple[int, bytes]:
    """Return the file size and path in a ZC_ALLOC request."""
    qb.check_request(message, _ZC_ALLOC.size)
    _, _, map_bytes, path = _ZC_ALLOC.unpack_from(message)
    return map_bytes, path.partition(b"\0")[0]


def decode_zc_free(message: memoryview) -> int:
    """Return the buffer token in a ZC_FREE request."""
    qb.check_request(message, _ZC_FREE.size)
    return int(_ZC_FREE.unpack_from(message)[2])


def decode_zc_execute(message: memoryview) -> int:
    """Return the buffer token in a ZC_EXECUTE request."""
    return qb.decode_u64_request(message)


def decode_zc_header(head: bytes) -> tuple[int, int]:
    """Return the guarantee and payload size from the MCAST header in a zero-copy buffer."""
    if len(head) < _MCAST.size:
        raise WireError(f"zero-copy header too short: {len(head)} bytes (expected {_MCAST.size})")
    _, _, guarantee, payload_bytes = _MCAST.unpack(head)
    if payload_bytes > CPG_ATOMIC_BYTES_MAX:
        raise WireError(
            f"zero-copy message too long: {payload_bytes} bytes (maximum {CPG_ATOMIC_BYTES_MAX})"
        )
    return guarantee, payload_bytes


def encode_zc_send(payload: Buffer, guarantee: int = GUARANTEE_AGREED) -> bytes:
    """Encode the internal form of ZC_EXECUTE, in which the message replaces the token.

    The IPC server passes this form to the CPG service.
    """
    return qb.encode_request(Request.ZC_EXECUTE, encode_mcast(payload, guarantee))


def decode_zc_send(message: memoryview) -> tuple[int, memoryview]:
    """Return the guarantee and payload of a request built by `encode_zc_send`."""
    qb.check_request(message, qb.REQUEST_HEADER.size)
    return decode_mcast(message[qb.REQUEST_HEADER.size :])


def partial_mcast_header(
    payload_bytes: int, message_bytes: int, fragment: int, guarantee: int = GUARANTEE_AGREED
) -> bytes:
    """Return the 56-byte header of a PARTIAL_MCAST request."""
    size = 56 + payload_bytes
    return _PARTIAL.pack(
        Request.PARTIAL_MCAST, size, guarantee, message_bytes, payload_bytes, fragment
    )


def decode_partial_mcast(message: memoryview) -> PartialMcast:
    """Decode a PARTIAL_MCAST request. The payload is a view of `message`."""
    length = len(message)
    if not 56 <= length <= _PARTIAL_BYTES_MAX:
        raise WireError(
            f"invalid PARTIAL_MCAST size {length}: expected 56 to {_PARTIAL_BYTES_MAX} bytes"
        )
    _, size, guarantee, message_bytes, payload_bytes, fragment = _PARTIAL.unpack_from(message)
    if size != length or payload_bytes > length - 56 or payload_bytes > message_bytes:
        raise WireError(
            f"PARTIAL_MCAST length mismatch: got {length} bytes, header declares {size} with "
            f"a payload of {payload_bytes} out of {message_bytes}"
        )
    if not Fragment.FIRST <= fragment <= Fragment.LAST:
        raise WireError(f"invalid PARTIAL_MCAST fragment type {fragment}: expected 1 to 3")
    return PartialMcast(guarantee, message_bytes, fragment, message[56 : 56 + payload_bytes])


def encode_membership_get(name: bytes) -> bytes:
    return _NAMED.pack(Request.MEMBERSHIP, 152, encode_name(name))


def decode_membership_get(message: memoryview) -> bytes:
    """Return the group name in a MEMBERSHIP request."""
    qb.check_request(message, 152)
    return decode_name(_NAMED.unpack_from(message)[2])


def encode_local_get() -> bytes:
    return qb.encode_request(Request.LOCAL_GET)


def encode_iteration_initialize(kind: int, name: bytes = b"") -> bytes:
    """Encode an ITERATION_INITIALIZE request. `kind` is an `IterationType`."""
    return _LEAVE.pack(Request.ITERATION_INITIALIZE, 160, encode_name(name), kind)


def decode_iteration_initialize(message: memoryview) -> tuple[int, bytes]:
    """Return the iteration type and group name in an ITERATION_INITIALIZE request.

    The name is empty unless the type is ONE_GROUP, because libcpg otherwise leaves it
    uninitialised.
    """
    qb.check_request(message, 160)
    _, _, field, kind = _LEAVE.unpack_from(message)
    return kind, decode_name(field) if kind == IterationType.ONE_GROUP else b""


def encode_iteration_next(handle: int) -> bytes:
    return qb.encode_u64_request(Request.ITERATION_NEXT, handle)


def decode_iteration_handle(message: memoryview) -> int:
    """Return the iterator handle in an ITERATION_NEXT or ITERATION_FINALIZE request."""
    return qb.decode_u64_request(message)


# -- Replies ---------------------------------------------------------------------------------------


def encode_local_get_reply(node_id: int, error: int = _OK) -> bytes:
    return qb.encode_u32_reply(Response.LOCAL_GET, error, node_id)


def decode_local_get_reply(message: memoryview) -> tuple[int, NodeId]:
    """Return the error code and node ID in a LOCAL_GET reply."""
    error, value = qb.decode_u32_reply(message)
    return error, NodeId(value)


def encode_membership_reply(members: Sequence[Member], error: int = _OK) -> bytes:
    """Encode a fixed-size MEMBERSHIP reply, truncated to the 128 members that libcpg can hold."""
    members = members[:CPG_MEMBERS_MAX]
    head = _MEMBERSHIP.pack(Response.MEMBERSHIP, _MEMBERSHIP_BYTES, error, len(members))
    return (head + _encode_members(members)).ljust(_MEMBERSHIP_BYTES, b"\0")


def decode_membership_reply(message: memoryview) -> MembershipReply:
    error = qb.check_reply(message, _MEMBERSHIP.size)
    if len(message) < _MEMBERSHIP.size:
        return MembershipReply(error, [])
    count = _MEMBERSHIP.unpack_from(message)[3]
    return MembershipReply(error, _decode_members(message, _MEMBERSHIP.size, count))


def encode_iteration_initialize_reply(handle: int, error: int = _OK) -> bytes:
    return qb.encode_u64_reply(Response.ITERATION_INITIALIZE, error, handle)


def decode_iteration_initialize_reply(message: memoryview) -> tuple[int, int]:
    """Return the error code and iterator handle in an ITERATION_INITIALIZE reply."""
    return qb.decode_u64_reply(message)


def encode_iteration_next_reply(
    name: bytes = b"", node_id: int = 0, pid: int = 0, error: int = _OK
) -> bytes:
    """Encode an ITERATION_NEXT reply. The error NO_SECTIONS marks the end of the iteration."""
    return _ITERATED.pack(Response.ITERATION_NEXT, 168, error, encode_name(name), node_id, pid)


def decode_iteration_next_reply(message: memoryview) -> IterationReply:
    """Decode an ITERATION_NEXT reply.

    The body of an error reply is ignored, because Corosync leaves it uninitialised.
    """
    error = qb.check_reply(message, 168)
    if error != _OK:
        return IterationReply(error, b"", NodeId(0), Pid(0))
    _, _, _, field, node_id, pid = _ITERATED.unpack_from(message)
    return IterationReply(error, decode_name(field), NodeId(node_id), Pid(pid))


# -- Events ----------------------------------------------------------------------------------------


def encode_confchg(
    name: bytes, members: Sequence[Member], left: Sequence[Member], joined: Sequence[Member]
) -> bytes:
    """Encode a CONFCHG event. Each list may have at most 128 entries.

    The counts are ordered members, joined, left, but the lists are ordered members, left, joined.
    """
    entries = len(members) + len(left) + len(joined)
    head = _CONFCHG.pack(
        Response.CONFCHG,
        184 + 24 * entries,
        _OK,
        encode_name(name),
        len(members),
        len(joined),
        len(left),
    )
    return head + _encode_members(members) + _encode_members(left) + _encode_members(joined)


def decode_confchg(message: memoryview) -> Confchg:
    qb.check_event(message, Response.CONFCHG, 184)
    _, _, _, field, n_members, n_joined, n_left = _CONFCHG.unpack_from(message)
    members = _decode_members(message, 184, n_members)
    left = _decode_members(message, 184 + 24 * n_members, n_left)
    joined = _decode_members(message, 184 + 24 * (n_members + n_left), n_joined)
    return Confchg(decode_name(field), members, left, joined)


def deliver_header(name_field: bytes, node_id: int, pid: int, payload_bytes: int) -> bytes:
    """Return the 184-byte header of a DELIVER event. `name_field` comes from `encode_name`."""
    size = 184 + payload_bytes
    return _DELIVER.pack(Response.DELIVER, size, name_field, payload_bytes, node_id, pid)


class DeliverHeaders:
    """A cache of one group's DELIVER headers, keyed by sender and payload size.

    The cache is cleared when it is full, so varying sizes cannot exhaust memory.
    """

    __slots__ = ("_cache", "_name_field")
    CACHE_ENTRIES_MAX: Final = 256

    def __init__(self, name: bytes) -> None:
        self._name_field = encode_name(name)
        self._cache: dict[tuple[int, int, int], bytes] = {}

    def header(self, node_id: int, pid: int, payload_bytes: int) -> bytes:
        """Return the DELIVER header for the given sender and payload size."""
        key = (node_id, pid, payload_bytes)
        header = self._cache.get(key)
        if header is None:
            if len(self._cache) >= self.CACHE_ENTRIES_MAX:
                self._cache.clear()
            header = deliver_header(self._name_field, node_id, pid, payload_bytes)
            self._cache[key] = header
        return header


def decode_deliver(message: memoryview) -> Deliver:
    """Decode a DELIVER event. The payload is a view of `message`."""
    length = len(message)
    if length < 184:
        raise WireError(f"DELIVER too short: {length} bytes (minimum 184)")
    ident, size, field, payload_bytes, node_id, pid = _DELIVER.unpack_from(message)
    if ident != Response.DELIVER or size != length or payload_bytes > length - 184:
        raise WireError(
            f"invalid DELIVER of {length} bytes: header declares ID {ident}, size {size} and "
            f"a payload of {payload_bytes}"
        )
    return Deliver(decode_name(field), node_id, pid, message[184 : 184 + payload_bytes])


def partial_deliver_header(
    name_field: bytes,
    node_id: int,
    pid: int,
    *,
    message_bytes: int,
    payload_bytes: int,
    fragment: int,
) -> bytes:
    """Return the 200-byte header of a PARTIAL_DELIVER event."""
    return _PARTIAL_DELIVER.pack(
        Response.PARTIAL_DELIVER,
        200 + payload_bytes,
        name_field,
        message_bytes,
        payload_bytes,
        node_id,
        pid,
        fragment,
    )


def decode_partial_deliver(message: memoryview) -> PartialDeliver:
    """Decode a PARTIAL_DELIVER event. The payload is a view of `message`."""
    qb.check_event(message, Response.PARTIAL_DELIVER, 200)
    fields = _PARTIAL_DELIVER.unpack_from(message)
    _, _, field, message_bytes, payload_bytes, node_id, pid, fragment = fields
    if payload_bytes > len(message) - 200 or payload_bytes > message_bytes:
        raise WireError(
            f"invalid payload length {payload_bytes} in PARTIAL_DELIVER of {len(message)} bytes"
        )
    payload = message[200 : 200 + payload_bytes]
    name = decode_name(field)
    return PartialDeliver(name, message_bytes, NodeId(node_id), Pid(pid), fragment, payload)


def encode_totem_confchg(ring: RingId, members: Sequence[int]) -> bytes:
    """Encode a TOTEM_CONFCHG event, including the C struct's 4 bytes of trailing padding."""
    count = len(members)
    head = _TOTEM_CONFCHG.pack(Response.TOTEM_CONFCHG, 48 + 4 * count, _OK, *ring, count)
    return head + Struct(f"<{count}I4x").pack(*members)


def decode_totem_confchg(message: memoryview) -> TotemConfchg:
    qb.check_event(message, Response.TOTEM_CONFCHG, 44)
    _, _, _, rep, seq, count = _TOTEM_CONFCHG.unpack_from(message)
    if count > NODES_MAX or count * 4 > len(message) - 44:
        raise WireError(f"invalid member count {count} in TOTEM_CONFCHG of {len(message)} bytes")
    members = [NodeId(node) for node in Struct(f"<{count}I").unpack_from(message, 44)]
    return TotemConfchg(RingId(NodeId(rep), RingSeq(seq)), members)


# -- Member lists ----------------------------------------------------------------------------------


def _encode_members(members: Sequence[Member]) -> bytes:
    return b"".join([_MEMBER.pack(*member) for member in members])


def _decode_members(message: memoryview, offset: int, count: int) -> list[Member]:
    end = offset + count * _MEMBER.size
    if count > NODES_MAX or end > len(message):
        raise WireError(f"invalid member count {count} in message of {len(message)} bytes")
    view = message[offset:end]
    return [Member(NodeId(n), Pid(p), r) for n, p, r in _MEMBER.iter_unpack(view)]


# -- Reassembly ------------------------------------------------------------------------------------


Sender: TypeAlias = tuple[int, int]
"""A sender's node ID and process ID."""


class Assembler:
    """Reassembles the fragmented messages of one group, separately for each sender.

    Both the daemon and the client library use this. Memory is bounded: each sender has at most one
    incomplete message, which cannot grow beyond its declared size. Corosync reassembles in
    `cpg_dispatch` (lib/cpg.c).
    """

    __slots__ = ("_bytes_max", "_senders_max", "_incomplete")

    def __init__(self, *, bytes_max: int, senders_max: int) -> None:
        self._bytes_max = bytes_max
        self._senders_max = senders_max
        self._incomplete: dict[Sender, bytearray] = {}

    def add(
        self, sender: Sender, fragment: int, message_bytes: int, payload: Buffer
    ) -> bytearray | None:
        """Add a fragment. Return the complete message after the last fragment, or None before it.

        Raises:
            WireError: If the first fragment is missing, the sizes are inconsistent or a limit is
                exceeded. The incomplete message is discarded.
        """
        message = self._incomplete.pop(sender, None)
        if fragment == _FIRST_FRAGMENT:
            if len(self._incomplete) >= self._senders_max:
                raise WireError(
                    f"too many incomplete fragmented messages (maximum {self._senders_max})"
                )
            message = bytearray()
        if message is None:
            raise WireError("received a continuation without the first fragment")
        message += payload
        length, is_last = len(message), fragment == _LAST_FRAGMENT
        length_min = message_bytes if is_last else 0
        if not length_min <= length <= message_bytes <= self._bytes_max:
            raise WireError(
                f"fragments total {length} bytes, but the message declares {message_bytes} "
                f"(maximum {self._bytes_max})"
            )
        if is_last:
            return message
        self._incomplete[sender] = message
        return None

    def discard(self, sender: Sender) -> None:
        """Discard the incomplete message of a sender that has left."""
        self._incomplete.pop(sender, None)
