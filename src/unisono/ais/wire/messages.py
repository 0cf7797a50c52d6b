"""Message numbering and the encoding of replicated operations.

A message is a two-byte number followed by a record. Numbers are never reassigned. An `Operation` is
what a daemon multicasts to all daemons. The decoding functions raise only `WireError`.
"""

from collections.abc import Iterable
from enum import IntEnum
from struct import Struct, error
from typing import Any, Final, NamedTuple

from unisono._base.errors import CsError, UsageError, WireError
from unisono._base.levels import Levels
from unisono.ais.wire import ckpt, clm, evt, lck, msg, objects
from unisono.ais.wire.objects import ConnectionId, NodeRule, Trust
from unisono.ais.wire.records import Int, decode, encode

MESSAGES: Final[dict[int, type[Any]]] = {
    **dict(enumerate(objects.MESSAGES, 1)),
    **dict(enumerate(clm.MESSAGES, 100)),
    **dict(enumerate(ckpt.MESSAGES, 200)),
    **dict(enumerate(evt.MESSAGES, 300)),
    **dict(enumerate(msg.MESSAGES, 400)),
    **dict(enumerate(lck.MESSAGES, 500)),
}
_NUMBER: Final = Struct("<H")
NUMBERS: Final = {kind: _NUMBER.pack(number) for number, kind in MESSAGES.items()}
"""The two-byte prefix of each message type."""
VERSION: Final = 1
"""The version of the operation header. What operations mean depends on the format level."""
_HEAD: Final = Struct("<BBIQQQQq")
"""The operation header: version, type, connection ID (three fields), sequence, confirmed, time."""
_ANNOUNCEMENT: Final = Struct("<Iqqqq")
"""The start of an announcement: length of the settings digest, two times, and the levels."""
_COUNT: Final = Struct("<I")
_RULE: Final = Struct("<qqqq")


class OperationType(IntEnum):
    """The type of a replicated operation."""

    REQUEST = 1
    """A client request. The body is the encoded message."""
    CONNECT = 2
    """A client has connected. The body is its `Principal`."""
    DISCONNECT = 3
    """A connection has closed. The body is empty if the client closed it, and else `DROPPED`."""
    JOINED = 4
    """A daemon's first operation in each view. It releases the clients of departed daemons.

    The body is an `Announcement`, or empty.
    """
    SETTINGS = 5
    """A configuration update. The body is `Settings`."""
    TICK = 6
    """An operation that only advances the cluster time."""
    REQUESTS = 7
    """A run of requests from one connection. See `series` for the body."""
    COMPARE = 8
    """A command for all daemons to hash a part of the state. The body is `StatePart`."""
    DIGEST = 9
    """A daemon's response to COMPARE. The body is `Digest`."""
    RENEW = 10
    """A new grace period for clients that have not reconnected. The body lists `ClientProcess`."""
    LEASE = 12
    """A renewal of a connection's lease, with the client's number. The body is the duration."""
    EXPIRE = 13
    """The end of leases. The body maps each `ConnectionId` to the last renewal that was seen."""


DROPPED: Final = b"dropped"


class Announcement(NamedTuple):
    """What a daemon tells the others about itself.

    It has a fixed binary layout, from which every release can learn the format level of a log.
    """

    levels: Levels
    """The format levels that it accepts."""
    rules: tuple[NodeRule, ...]
    """Its node rules. They are logged so that a replay does not depend on the configuration."""
    settings: bytes
    """A digest of the cluster-wide settings in its configuration."""
    wall_time: int
    """Its wall clock at the time of the operation, in nanoseconds since the epoch."""
    steady_time: int = 0
    """Its steady time, or 0 if it has not served since it started."""

    def encode(self) -> bytes:
        """Return the body of a JOINED operation."""
        head = _ANNOUNCEMENT.pack(
            len(self.settings), self.wall_time, self.steady_time, *self.levels
        )
        return head + encode_rules(self.rules) + self.settings

    @classmethod
    def decode(cls, body: bytes) -> "Announcement":
        """Decode the body of a JOINED operation. Raises WireError if it is malformed."""
        try:
            size, wall_time, steady_time, *levels = _ANNOUNCEMENT.unpack_from(body)
            (count,) = _COUNT.unpack_from(body, _ANNOUNCEMENT.size)
            begin = _ANNOUNCEMENT.size + _COUNT.size
            end = begin + count * _RULE.size
            rules = tuple(
                NodeRule(node, realm, bool(has_names), Trust(trust))
                for node, realm, has_names, trust in _RULE.iter_unpack(body[begin:end])
            )
        except (error, ValueError) as reason:
            raise WireError(f"invalid announcement: {reason}")
        if len(body) != end + size:
            raise WireError(f"invalid announcement of {len(body)} bytes: expected {end + size}")
        return cls(Levels(*levels), rules, body[end:], wall_time, steady_time)


def encode_rules(rules: tuple[NodeRule, ...]) -> bytes:
    """Encode node rules identically at every format level, since the group keys depend on them."""
    return _COUNT.pack(len(rules)) + b"".join(_RULE.pack(*rule) for rule in rules)


class ClientProcess(NamedTuple):
    """A client's process, as in its `Principal`."""

    node: Int
    pid: Int
    process: Int


class StatePart(NamedTuple):
    """The starting position of the objects that are hashed in one comparison."""

    kind: Int = 0
    """The kind of the first object. 0 starts with the shared records, followed by all kinds."""
    after: Int = 0
    """The ID of the object that precedes the first one."""


class Digest(NamedTuple):
    """One node's hash of a part of the state."""

    origin: ConnectionId
    number: Int
    """The sequence number that, with `origin`, identifies the COMPARE operation."""
    digest: bytes


class Operation(NamedTuple):
    """One input to the replicated state machine."""

    input: int
    connection: ConnectionId
    """The originating connection. Connection number 0 denotes the daemon itself."""
    time: int
    """The originating daemon's estimate of the cluster time."""
    sequence: int = 0
    """The request's sequence number, which increases within a connection."""
    confirmed: int = 0
    """The sequence number up to which the client has received all responses."""
    body: bytes = b""


def encode_message(value: Any) -> bytes:
    """Encode a request, result or notification.

    Raises:
        UsageError: If an integer does not fit in 64 bits, or a field has an unsupported type.
    """
    try:
        return NUMBERS[type(value)] + encode(value)
    except (OverflowError, TypeError) as reason:
        raise UsageError(f"cannot encode {value!r}: {reason}")


def decode_message(data: bytes) -> Any:
    """Decode a request, result or notification.

    Raises:
        WireError: If the message number is unknown or the record is malformed.
    """
    kind = MESSAGES.get(int.from_bytes(data[:2], "little"))
    if kind is None or len(data) < _NUMBER.size:
        raise WireError(describe_unknown(data))
    return decode(kind, data[_NUMBER.size :])


def describe_unknown(data: bytes) -> str:
    """Return why a message of an unknown type is refused. The text is part of the stored state."""
    return f"unknown message type {data[:2].hex()!r} in a message of {len(data)} bytes"


DONE: Final = objects.Done()
DONE_RESPONSE: Final = objects.Response(CsError.OK, body=encode_message(DONE))
"""The most common response, encoded once."""


def encode_published(events: Iterable[int]) -> list[objects.Response]:
    """Return a `Published` response for each event ID."""
    number = NUMBERS[evt.Published]
    return [objects.Response(CsError.OK, b"", 0, number + encode((each,))) for each in events]


def encode_operation(operation: Operation) -> bytes:
    """Encode an operation for multicast to the daemons' group."""
    kind, connection, time, sequence, confirmed, body = operation
    return _HEAD.pack(VERSION, kind, *connection, sequence, confirmed, time) + body


def decode_operation(data: bytes) -> Operation:
    """Decode a replicated operation.

    Raises:
        WireError: If the header is truncated, or has an unsupported version or too large a number.
    """
    try:
        version, kind, node, incarnation, number, sequence, confirmed, time = _HEAD.unpack_from(
            data
        )
    except error as reason:
        raise WireError(f"truncated operation of {len(data)} bytes: {reason}")
    if version != VERSION:
        raise WireError(f"unsupported operation version {version}: expected {VERSION}")
    # The state would accept a larger number, but no replica could then restore its snapshots.
    if (largest := max(incarnation, number, sequence)) > objects.END:
        raise WireError(f"invalid number {largest} in an operation: expected at most {objects.END}")
    connection = ConnectionId(node, incarnation, number)
    return Operation(kind, connection, time, sequence, confirmed, data[_HEAD.size :])
