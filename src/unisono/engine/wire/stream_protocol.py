"""Frames of the stream protocol between Unisono's client library and its daemon.

The protocol is specific to Unisono but has the semantics of CPG (Corosync's
include/corosync/cpg.h). Each connection joins at most one group. A frame starts with an 8-byte
header that holds its length, kind and flags. Decoders raise WireError for a wrong length or an
unknown kind or flag.

The SEND and BATCH frames carry their messages in the batch format, which daemons also use among
themselves. Replicas can also exchange datagrams, which their daemons relay outside the ring.
"""

from array import array
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from itertools import accumulate
from struct import Struct
from typing import Final, NamedTuple, TypeAlias, TypeVar

from unisono._base.errors import CsError, UsageError, WireError
from unisono._base.event import event
from unisono._base.ids import Buffer, NodeId, Pid, RingId, RingSeq
from unisono._base.levels import Levels
from unisono._base.limits import GROUP_NAME_BYTES_MAX, NODES_MAX, STREAM_FRAME_BYTES_MAX
from unisono.engine.wire.announcement import Announcement, decode_announcement, encode_announcement

_Bytes = TypeVar("_Bytes", bytes, memoryview)

STREAM_LEVELS: Final = Levels(1, 1)
"""The levels of the frames, of the JSON documents in them, and of the status socket's document."""
THIS_PROCESS: Final = Announcement(STREAM_LEVELS)
JOIN_TRACK_RINGS: Final = 1
"""JOIN flag that subscribes to RING frames."""
SEND_SAFE: Final = 1
"""SEND flag that delays delivery until every ring member has received the message."""
KEYRING_FORCE: Final = 1
"""KEYRING flag that overrides the safety checks."""
VIEW_QUORATE: Final = 1
"""VIEW flag that is set if the daemon's partition is quorate."""
BATCH_TRANSITIONAL: Final = 1
"""BATCH flag for delivery in a transitional configuration, which some members may have missed."""


class Kind(IntEnum):
    """The frame type. Clients send values below 64, and the daemon sends the others."""

    HELLO = 1
    JOIN = 2
    LEAVE = 3
    SEND = 4
    QUERY = 5
    KEYRING = 6
    WELCOME = 64
    REPLY = 65
    VIEW = 66
    RING = 67
    BATCH = 68
    ANSWER = 69
    PROGRESS = 70
    INCOMPATIBLE = 71


MEMBER_GRANT_PREFIX: Final = "uidgid.member."
"""Followed by a uid, the CMAP key with which root lets another user send VOTE queries."""
WITH_DIAGNOSIS: Final = b"diagnosis"
"""The argument of a STATUS query that requests the diagnosis too."""


class QueryType(IntEnum):
    """The subject of a QUERY frame."""

    STATUS = 1
    MEMBERS = 2
    DUMP = 3
    """Dump the blackbox. Only root and the daemon's user may request this."""
    RELOAD = 4
    """Reload the configuration on all members. Privileged like DUMP; the result is JSON."""
    REPLICA = 5
    """Declare that this connection is a replica, which leaves before its daemon stops.

    This is not a flag of JOIN, so that a daemon that does not know it still accepts the client.
    """
    VOTE = 6
    """Declare, until the connection closes, whether this node's member of the store can vote.

    The argument is one byte: the size of the store's quorum, or 0 if the member cannot vote.
    """


class Verb(IntEnum):
    """The operation that a KEYRING frame requests."""

    SHOW = 0
    INSTALL = 1
    USE = 2
    REMOVE = 3


class Member(NamedTuple):
    """A process in a VIEW. `reason` is a cpg_reason_t for joins and leaves, and 0 otherwise."""

    node_id: NodeId
    pid: Pid
    reason: int = 0


@event
class Hello:
    """A client's first frame, which announces its levels."""

    announcement: Announcement


@event
class Join:
    """A request to join the group `name`, which is up to 128 arbitrary bytes."""

    name: bytes
    rings: bool


@event
class Leave:
    """A request to leave the connection's group."""


@event
class Send:
    """A request to multicast each payload in a batch to the group. It has no reply."""

    batch: memoryview
    safe: bool


@event
class Query:
    """A query. `argument` is the group name for MEMBERS, and may be `WITH_DIAGNOSIS` for STATUS."""

    request: int
    what: int
    argument: bytes


@event
class Keyring:
    """A request to list or change the authkeys. PROGRESS frames may precede its ANSWER.

    `argument` is the new key for `Verb.INSTALL`. For the other verbs it is a 4-byte fingerprint or
    empty.
    """

    request: int
    verb: int
    is_forced: bool
    timeout_ms: int
    argument: bytes

    def __repr__(self) -> str:
        return f"Keyring({self.request}, {self.verb}, {len(self.argument)} bytes)"


@event
class Welcome:
    """The reply to HELLO. `pid` is the client's process ID as the kernel reported it."""

    level: int
    node_id: NodeId
    pid: Pid
    ring: RingId


@event
class Incompatible:
    """The reply to a HELLO that has no level in common with the daemon, which then disconnects."""

    announcement: Announcement


@event
class Reply:
    """The reply to the JOIN or LEAVE named by `kind`. `error` is a cs_error_t."""

    kind: int
    error: int


@event
class View:
    """A change in the group's membership or in the quorum status."""

    members: list[Member]
    joined: list[Member]
    left: list[Member]
    quorate: bool = True


@event
class Ring:
    """A change in the membership of the underlying ring."""

    ring: RingId
    members: list[NodeId]


@event
class Batch:
    """Messages from one sender, in agreed order."""

    node_id: NodeId
    pid: Pid
    batch: memoryview
    transitional: bool = False


@event
class Answer:
    """The reply to the QUERY or KEYRING with the same `request`. `error` is a cs_error_t."""

    request: int
    error: int
    body: memoryview


@event
class Progress:
    """A JSON progress report for the KEYRING with the same `request`."""

    request: int
    body: memoryview


ToDaemon: TypeAlias = Hello | Join | Leave | Send | Query | Keyring
ToClient: TypeAlias = Welcome | Incompatible | Reply | View | Ring | Batch | Answer | Progress

_HEADER: Final = Struct("<IBBH")
_LENGTH: Final = Struct("<I")
_QUERY: Final = Struct("<II")
_KEYRING: Final = Struct("<IB3xI")
_WELCOME: Final = Struct("<IIIIQ")
_REPLY: Final = Struct("<Ii")
_VIEW: Final = Struct("<III")
_MEMBER: Final = Struct("<III")
_RING: Final = Struct("<IIQ")
_BATCH: Final = Struct("<II")
_ANSWER: Final = Struct("<Ii")
_PROGRESS: Final = Struct("<I")
_BATCH_FRAME: Final = Struct("<IBBHII")
HEADER_BYTES: Final = 8
KIND_OFFSET: Final = 4
KIND_HEADER: Final = Struct("<4xB3x")
"""The kind field alone, for dispatching without unpacking the whole header."""
assert KIND_HEADER.size == HEADER_BYTES
assert _HEADER.size == HEADER_BYTES
assert _PROGRESS.size == 4
assert _KEYRING.size == 12
assert _WELCOME.size == 24
assert _VIEW.size == _MEMBER.size == 12
assert _RING.size == 16
assert _QUERY.size == _REPLY.size == _BATCH.size == _ANSWER.size == 8
assert _BATCH_FRAME.size == 16

_FLAGS: Final = {
    Kind.JOIN: JOIN_TRACK_RINGS,
    Kind.SEND: SEND_SAFE,
    Kind.KEYRING: KEYRING_FORCE,
    Kind.VIEW: VIEW_QUORATE,
    Kind.BATCH: BATCH_TRANSITIONAL,
}

ANSWER_BYTES_MAX: Final = STREAM_FRAME_BYTES_MAX - HEADER_BYTES - _ANSWER.size
"""Maximum size of the body of an ANSWER frame."""
_BATCH_KIND: Final = int(Kind.BATCH)
"""`Kind.BATCH` as a plain int, because the enum comparison would dominate the fast path."""
_SEND_KIND: Final = int(Kind.SEND)


def describe_mismatch(peer: str, theirs: Announcement) -> str:
    """Return the message with which a client or a daemon refuses the other."""
    remedy = "Install the same release for both, and restart the one that runs the other release"
    return THIS_PROCESS.describe_mismatch("stream protocol", peer, theirs, remedy)


# -- Framing ---------------------------------------------------------------------------------------


_SINGLE_SEND: Final = Struct("<IBBHII")
"""A frame header followed by the header of a single-payload batch."""
_SEND_BYTES_MAX: Final = STREAM_FRAME_BYTES_MAX - _BATCH_FRAME.size + HEADER_BYTES
"""Size of the largest SEND whose batch still fits in a BATCH frame, which has a longer header."""


def frame_header(kind: int, body_bytes: int, flags: int = 0) -> bytes:
    """Return the 8-byte header of a frame. Raise UsageError if the frame would be too long."""
    length = HEADER_BYTES + body_bytes
    if length > STREAM_FRAME_BYTES_MAX:
        raise UsageError(f"frame too long: {length} bytes (maximum {STREAM_FRAME_BYTES_MAX})")
    return _HEADER.pack(length, kind, flags, 0)


def frame_bytes(stream: Buffer, start: int = 0) -> int:
    """Return the length of the frame at offset `start`. Raise WireError if it is out of bounds."""
    length: int = _LENGTH.unpack_from(stream, start)[0]
    if not HEADER_BYTES <= length <= STREAM_FRAME_BYTES_MAX:
        raise WireError(
            f"invalid frame length {length}: expected {HEADER_BYTES} to "
            f"{STREAM_FRAME_BYTES_MAX} bytes"
        )
    return length


def split_frames(stream: memoryview) -> tuple[list[memoryview], int]:
    """Return views of the complete frames at the start of `stream`, and their total size.

    Raises:
        WireError: If a length is out of bounds, even if that frame is still incomplete.
    """
    frames: list[memoryview] = []
    start, end = 0, len(stream)
    while start + HEADER_BYTES <= end:
        length = frame_bytes(stream, start)
        stop = start + length
        if stop > end:
            break
        frames.append(stream[start:stop])
        start = stop
    return frames, start


def decode_frame(frame: memoryview) -> tuple[int, int, memoryview]:
    """Validate a complete frame's header and return its kind, flags and body.

    The caller must check that the kind is known.
    """
    if len(frame) < HEADER_BYTES:
        raise WireError(f"frame too short: {len(frame)} bytes (minimum {HEADER_BYTES})")
    length, kind, flags, reserved = _HEADER.unpack_from(frame)
    if length != len(frame) or length > STREAM_FRAME_BYTES_MAX or reserved:
        raise WireError(
            f"invalid header in frame of {len(frame)} bytes: length {length}, reserved {reserved}"
        )
    if flags & ~_FLAGS.get(kind, 0):
        raise WireError(f"frame of kind {kind} has unknown flags {flags:#x}")
    return kind, flags, frame[HEADER_BYTES:]


# -- Client to daemon ------------------------------------------------------------------------------


def encode_hello(announcement: Announcement = THIS_PROCESS) -> bytes:
    body = encode_announcement(announcement)
    return frame_header(Kind.HELLO, len(body)) + body


def encode_join(name: bytes, *, rings: bool = False) -> bytes:
    """Encode a JOIN frame. Raise UsageError if the name exceeds 128 bytes."""
    if len(name) > GROUP_NAME_BYTES_MAX:
        raise UsageError(f"group name too long: {len(name)} bytes (maximum {GROUP_NAME_BYTES_MAX})")
    return frame_header(Kind.JOIN, len(name), JOIN_TRACK_RINGS if rings else 0) + name


def encode_leave() -> bytes:
    return frame_header(Kind.LEAVE, 0)


def send_header(batch_bytes: int, *, safe: bool = False) -> bytes:
    """Return the 8-byte header of a SEND frame."""
    return frame_header(Kind.SEND, batch_bytes, SEND_SAFE if safe else 0)


def encode_send(batch: Buffer, *, safe: bool = False) -> bytes:
    """Encode a SEND frame. Use `send_header` to avoid copying the batch."""
    return send_header(len(batch), safe=safe) + batch


def encode_query(request: int, what: int, argument: bytes = b"") -> bytes:
    """Encode a QUERY frame. `request` is any 32-bit number, which the ANSWER echoes."""
    body = _QUERY.pack(request, what) + argument
    return frame_header(Kind.QUERY, len(body)) + body


def encode_keyring(
    request: int, verb: int, argument: bytes = b"", *, force: bool = False, timeout_ms: int = 0
) -> bytes:
    body = _KEYRING.pack(request, verb, timeout_ms) + argument
    return frame_header(Kind.KEYRING, len(body), KEYRING_FORCE if force else 0) + body


def decode_to_daemon(frame: memoryview) -> ToDaemon:
    """Decode any frame that a client may send, or raise WireError."""
    kind = decode_frame(frame)[0]
    decode = _TO_DAEMON.get(kind)
    if decode is None:
        raise WireError(f"unexpected frame kind {kind} from client")
    return decode(frame)


def decode_send(frame: memoryview) -> Send:
    """Decode a SEND frame. The batch is an unvalidated view of the frame."""
    _, flags, body = decode_frame(frame)
    if len(frame) > _SEND_BYTES_MAX:
        raise WireError(f"SEND frame too long: {len(frame)} bytes (maximum {_SEND_BYTES_MAX})")
    return Send(body, flags == SEND_SAFE)


def split_send(frame: memoryview) -> memoryview | None:
    """Return a view of the batch if the frame is a single-message SEND without flags.

    This is the fast path. It returns None for all other frames, including malformed ones, which
    `decode_send` then rejects.
    """
    size = len(frame)
    if not _SINGLE_SEND.size <= size <= _SEND_BYTES_MAX:
        return None
    expected = size, _SEND_KIND, 0, 0, 1, size - _SINGLE_SEND.size
    return frame[HEADER_BYTES:] if _SINGLE_SEND.unpack_from(frame) == expected else None


def decode_hello(frame: memoryview) -> Hello:
    return Hello(decode_announcement(decode_frame(frame)[2]))


def decode_join(frame: memoryview) -> Join:
    _, flags, body = decode_frame(frame)
    return Join(_decode_name(body), flags == JOIN_TRACK_RINGS)


def decode_leave(frame: memoryview) -> Leave:
    _require(not decode_frame(frame)[2], "LEAVE frame must not have a body")
    return Leave()


def decode_query(frame: memoryview) -> Query:
    body = decode_frame(frame)[2]
    request, what = _unpack_prefix(_QUERY, body)
    return Query(request, what, _decode_name(body[_QUERY.size :]))


def decode_keyring(frame: memoryview) -> Keyring:
    _, flags, body = decode_frame(frame)
    request, verb, timeout_ms = _unpack_prefix(_KEYRING, body)
    argument = bytes(body[_KEYRING.size :])
    return Keyring(request, verb, flags == KEYRING_FORCE, timeout_ms, argument)


_TO_DAEMON: Final[dict[int, Callable[[memoryview], ToDaemon]]] = {
    Kind.SEND: decode_send,
    Kind.HELLO: decode_hello,
    Kind.JOIN: decode_join,
    Kind.LEAVE: decode_leave,
    Kind.QUERY: decode_query,
    Kind.KEYRING: decode_keyring,
}


# -- Daemon to client ------------------------------------------------------------------------------


def encode_welcome(node_id: int, pid: int, ring: RingId, level: int = STREAM_LEVELS.low) -> bytes:
    return frame_header(Kind.WELCOME, 24) + _WELCOME.pack(level, node_id, pid, *ring)


def encode_incompatible(announcement: Announcement) -> bytes:
    body = encode_announcement(announcement)
    return frame_header(Kind.INCOMPATIBLE, len(body)) + body


def encode_reply(kind: int, error: int = CsError.OK) -> bytes:
    """Encode the reply to a JOIN or LEAVE."""
    return frame_header(Kind.REPLY, 8) + _REPLY.pack(kind, error)


def view_body(
    members: Sequence[Member], joined: Sequence[Member] = (), left: Sequence[Member] = ()
) -> bytes:
    """Encode the body of a VIEW frame or of the ANSWER to a MEMBERS query."""
    entries = (_MEMBER.pack(*member) for part in (members, joined, left) for member in part)
    return _VIEW.pack(len(members), len(joined), len(left)) + b"".join(entries)


def encode_view(
    members: Sequence[Member],
    joined: Sequence[Member],
    left: Sequence[Member],
    *,
    quorate: bool = True,
) -> bytes:
    body = view_body(members, joined, left)
    return frame_header(Kind.VIEW, len(body), VIEW_QUORATE if quorate else 0) + body


def encode_ring(ring: RingId, members: Sequence[int]) -> bytes:
    count = len(members)
    head = frame_header(Kind.RING, _RING.size + 4 * count)
    return head + _RING.pack(ring.rep, count, ring.seq) + Struct(f"<{count}I").pack(*members)


def batch_header(node_id: int, pid: int, batch_bytes: int, flags: int = 0) -> bytes:
    """Return the 16-byte header of a BATCH frame."""
    length = _BATCH_FRAME.size + batch_bytes
    if length > STREAM_FRAME_BYTES_MAX:
        raise UsageError(f"frame too long: {length} bytes (maximum {STREAM_FRAME_BYTES_MAX})")
    return _BATCH_FRAME.pack(length, _BATCH_KIND, flags, 0, node_id, pid)


def encode_batch_frame(node_id: int, pid: int, batch: Buffer, flags: int = 0) -> bytes:
    """Encode a BATCH frame. Use `batch_header` to avoid copying the batch."""
    return batch_header(node_id, pid, len(batch), flags) + batch


def encode_answer(request: int, body: Buffer = b"", error: int = CsError.OK) -> bytes:
    return frame_header(Kind.ANSWER, 8 + len(body)) + _ANSWER.pack(request, error) + body


def encode_progress(request: int, body: Buffer) -> bytes:
    return frame_header(Kind.PROGRESS, _PROGRESS.size + len(body)) + _PROGRESS.pack(request) + body


def split_batch(frame: memoryview) -> tuple[int, int, memoryview] | None:
    """Return the node ID, process ID and batch if the frame is a BATCH without flags.

    This is the fast path for the most common frame, and assumes that the length has been checked.
    It returns None for all other frames, which the caller passes to `decode_to_client`.
    """
    if len(frame) < _BATCH_FRAME.size:
        return None
    _, kind, flags, reserved, node_id, pid = _BATCH_FRAME.unpack_from(frame)
    if kind != _BATCH_KIND or flags or reserved:
        return None
    return node_id, pid, frame[_BATCH_FRAME.size :]


def decode_to_client(frame: memoryview) -> ToClient:
    """Decode any frame that the daemon may send. Batches and bodies are views of `frame`."""
    kind, flags, body = decode_frame(frame)
    match kind:
        case Kind.BATCH:
            node_id, pid = _unpack_prefix(_BATCH, body)
            batch = body[_BATCH.size :]
            return Batch(NodeId(node_id), Pid(pid), batch, flags == BATCH_TRANSITIONAL)
        case Kind.VIEW:
            return decode_view_body(body, quorate=flags == VIEW_QUORATE)
        case Kind.RING:
            return _decode_ring(body)
        case Kind.REPLY:
            return Reply(*_unpack_exact(_REPLY, body))
        case Kind.ANSWER:
            request, error = _unpack_prefix(_ANSWER, body)
            return Answer(request, error, body[_ANSWER.size :])
        case Kind.PROGRESS:
            (request,) = _unpack_prefix(_PROGRESS, body)
            return Progress(request, body[_PROGRESS.size :])
        case Kind.WELCOME:
            level, node_id, pid, rep, seq = _unpack_exact(_WELCOME, body)
            ring = RingId(NodeId(rep), RingSeq(seq))
            return Welcome(level, NodeId(node_id), Pid(pid), ring)
        case Kind.INCOMPATIBLE:
            return Incompatible(decode_announcement(body))
        case _:
            raise WireError(f"unexpected frame kind {kind} from daemon")


def decode_view_body(body: memoryview, *, quorate: bool = True) -> View:
    """Decode the body of a VIEW frame or of the ANSWER to a MEMBERS query."""
    counts = _unpack_prefix(_VIEW, body)
    entries = body[_VIEW.size :]
    _require(
        len(entries) == sum(counts) * _MEMBER.size,
        f"VIEW body of {len(body)} bytes does not match its counts {counts}",
    )
    all_members = _decode_members(_MEMBER.iter_unpack(entries))
    n_members, n_joined, _ = counts
    joined_end = n_members + n_joined
    current, joined = all_members[:n_members], all_members[n_members:joined_end]
    return View(current, joined, all_members[joined_end:], quorate)


def _decode_ring(body: memoryview) -> Ring:
    rep, count, seq = _unpack_prefix(_RING, body)
    fits = count <= NODES_MAX and len(body) == _RING.size + 4 * count
    _require(fits, f"invalid member count {count} in RING body of {len(body)} bytes")
    members = [NodeId(node) for node in Struct(f"<{count}I").unpack_from(body, _RING.size)]
    return Ring(RingId(NodeId(rep), RingSeq(seq)), members)


# -- Batches ---------------------------------------------------------------------------------------
# A batch packs many small messages into one, to avoid per-message work in transit. It consists of a
# u32 count, one u32 end offset per payload (relative to the first payload), and the payloads. The
# offsets never decrease, and the last one marks the end of the batch. Extension messages on the
# ring carry batches too.


_SINGLE_BATCH_HEADER: Final = Struct("<II")
"""Header of a batch with a single payload: the count and one end offset."""
BATCH_WORD_BYTES: Final = 4
"""Size of the count and of each end offset."""
BATCH_HEADER_BYTES: Final = BATCH_WORD_BYTES
assert _LENGTH.size == BATCH_WORD_BYTES
assert array("I").itemsize == BATCH_WORD_BYTES


def encode_batch(payloads: Sequence[Buffer]) -> bytes:
    """Pack `payloads` into a batch. Memoryviews must have an item size of one byte."""
    words = array("I", [len(payloads), *accumulate(map(len, payloads))])
    return b"".join([words, *payloads])


def single_payload_header(payload_bytes: int) -> bytes:
    """Return the header of a single-payload batch, for vectored writes."""
    return _SINGLE_BATCH_HEADER.pack(1, payload_bytes)


def single_payload(batch: memoryview) -> memoryview | None:
    """Return a view of the payload of a well-formed single-payload batch, or None otherwise."""
    if len(batch) >= _SINGLE_BATCH_HEADER.size and _SINGLE_BATCH_HEADER.unpack_from(batch) == (
        1,
        len(batch) - _SINGLE_BATCH_HEADER.size,
    ):
        return batch[_SINGLE_BATCH_HEADER.size :]
    return None


def batch_bytes(count: int, payload_bytes: int) -> int:
    """Return the encoded size of a batch of `count` payloads that total `payload_bytes`."""
    return BATCH_HEADER_BYTES + BATCH_WORD_BYTES * count + payload_bytes


def count_batch(batch: Buffer) -> int:
    """Return a batch's payload count. Raise WireError if the batch is too short for its offsets."""
    if len(batch) < BATCH_HEADER_BYTES:
        raise WireError(f"batch too short: {len(batch)} bytes (minimum {BATCH_HEADER_BYTES})")
    count = int(_LENGTH.unpack_from(batch)[0])
    if batch_bytes(count, 0) > len(batch):
        raise WireError(f"batch of {len(batch)} bytes is too short for its {count} payloads")
    return count


def decode_batch(batch: _Bytes) -> list[_Bytes]:
    """Return a batch's payloads: copies if `batch` is bytes, or views if it is a memoryview."""
    area_start = batch_bytes(count_batch(batch), 0)
    ends: list[int] = memoryview(batch)[BATCH_HEADER_BYTES:area_start].cast("I").tolist()
    area = batch[area_start:]
    # Sorting sorted data takes a single pass in C, which is the fastest monotonicity check.
    if ends != sorted(ends) or (ends[-1] if ends else 0) != len(area):
        raise WireError(
            f"invalid batch offsets: they must not decrease and must end at {len(area)}"
        )
    return [area[start:end] for start, end in zip([0, *ends], ends, strict=False)]


# -- Relayed datagrams -----------------------------------------------------------------------------
# Daemons relay datagrams between the replicas in a process group. A client passes `RELAY_OFFER` as
# the argument of its REPLICA query, and a daemon that relays repeats it in the answer. Only then
# does either send a DATAGRAM frame, so older releases never see one.


RELAY_OFFER: Final = b"relay"
RELAY_PAYLOAD_BYTES_MAX: Final = 61_000

DATAGRAM_KIND: Final = 128
"""The kind of a DATAGRAM frame, which travels in both directions."""
DATAGRAM_FRAME: Final = Struct("<IIII")
"""The length, the kind with no flags, and the other process's node and PID. The payload follows."""

RELAY_PACKET: Final = Struct("<BBIII")
"""Between daemons: the type, the name's length, the offset, and the sender's and target's PIDs.

The group's name and the payload follow. The offset is the cost of all data sent so far to this
node, modulo 2**32.
"""
RELAY_DATA: Final = 0xF0
RELAY_POLL: Final = 0xF1
"""Asks for a `RELAY_CREDIT` with the same offset."""
RELAY_CREDIT: Final = 0xF2
"""States that nothing up to the offset is still waiting in the receiver's socket."""


# -- Validation ------------------------------------------------------------------------------------


def _require(condition: bool, text: str) -> None:
    if not condition:
        raise WireError(text)


def _unpack_exact(layout: Struct, body: memoryview) -> tuple[int, ...]:
    _require(
        len(body) == layout.size,
        f"invalid frame body size {len(body)}: expected {layout.size} bytes",
    )
    return layout.unpack(body)


def _unpack_prefix(layout: Struct, body: memoryview) -> tuple[int, ...]:
    _require(
        len(body) >= layout.size, f"frame body too short: {len(body)} bytes (minimum {layout.size})"
    )
    return layout.unpack_from(body)


def _decode_name(field: memoryview) -> bytes:
    _require(
        len(field) <= GROUP_NAME_BYTES_MAX,
        f"group name too long: {len(field)} bytes (maximum {GROUP_NAME_BYTES_MAX})",
    )
    return bytes(field)


def _decode_members(entries: Iterable[tuple[int, ...]]) -> list[Member]:
    return [Member(NodeId(node), Pid(pid), reason) for node, pid, reason in entries]
