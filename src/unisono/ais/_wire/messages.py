"""The numbers of all requests, results and notices, and the operations that are replicated.

Interface:   `encode_message` writes a number in two bytes and a record; `decode_message` reads it.
             `Operation` is what a daemon gives to all, with `encode_operation`, `decode_operation`.
Invariants:  a number is never used for something else; `decode_...` raises WireError and nothing
             else.
"""

from collections.abc import Iterable
from enum import IntEnum
from struct import Struct, error
from typing import Any, Final, NamedTuple

from unisono._base.errors import CsError, WireError
from unisono.ais._wire import ckpt, clm, evt, lck, msg, objects
from unisono.ais._wire.identity import ConnectionId
from unisono.ais._wire.records import decode, encode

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
"""How messages begin."""
VERSION: Final = 1
_EVENT: Final = Struct("<q")
"""The record `Published`."""
_HEAD: Final = Struct("<BBIQQQQq")
"""Version, input; node, incarnation and number of the connection; sequence, confirmed, time."""


class Input(IntEnum):
    """Kinds of operations."""

    REQUEST = 1
    """Body: the message."""
    CONNECT = 2
    """A program has come; body: its `Principal`."""
    DISCONNECT = 3
    MEMBERS = 4
    """These nodes are in the view; body: `Members`. A daemon's first operation in every view."""
    SETTINGS = 5
    """Body: `Settings`."""
    TICK = 6
    """Time has passed."""
    REQUESTS = 7
    """Several of one connection; body: see `series`."""
    COMPARE = 8
    """All daemons say what a part of the state is like here; body: `Part`."""
    DIGEST = 9
    """Body: `Digest`."""


class Members(NamedTuple):
    """Nodes whose daemons are there."""

    nodes: tuple[int, ...]
    round: bytes = b""
    """Of the replica, when that was true: what comes later may be wrong, and is ignored."""


class Part(NamedTuple):
    """Objects of a state, as many as are compared at once."""

    kind: int = 0
    """Of the first; 0: what they share, and then all kinds."""
    after: int = 0
    """Number of the object before the first."""


class Digest(NamedTuple):
    """What a part is like on one node."""

    origin: ConnectionId
    number: int
    """Connection and sequence of the COMPARE."""
    digest: bytes


class Operation(NamedTuple):
    """One input of the replicated state."""

    input: int
    connection: ConnectionId
    """Number 0: the daemon itself."""
    time: int
    """Agreed time, as the daemon estimates it."""
    sequence: int = 0
    """Of a connection's requests; it rises."""
    confirmed: int = 0
    """The connection has all answers up to this sequence."""
    body: bytes = b""


def encode_message(value: Any) -> bytes:
    """A request, result or notice."""
    kind = type(value)
    return NUMBERS[kind] + encode(kind, value)


def decode_message(data: bytes) -> Any:
    """The value again. WireError."""
    kind = MESSAGES.get(int.from_bytes(data[:2], "little"))
    if kind is None or len(data) < _NUMBER.size:
        raise WireError(f"unknown message of {len(data)} bytes")
    return decode(kind, data, _NUMBER.size)


DONE: Final = objects.Done()
DONE_ANSWER: Final = objects.Answer(CsError.OK, body=encode_message(DONE))
"""Most answers are this one."""


def encode_published(events: Iterable[int]) -> list[objects.Answer]:
    """Answers of events with these numbers."""
    number = NUMBERS[evt.Published]
    return [
        objects.Answer(CsError.OK, b"", 0, number + event) for event in map(_EVENT.pack, events)
    ]


def encode_operation(operation: Operation) -> bytes:
    """For the group."""
    kind, connection, time, sequence, confirmed, body = operation
    return _HEAD.pack(VERSION, kind, *connection, sequence, confirmed, time) + body


def decode_operation(data: bytes) -> Operation:
    """The same. WireError."""
    try:
        version, kind, node, incarnation, number, sequence, confirmed, time = _HEAD.unpack_from(
            data
        )
    except error as reason:
        raise WireError(f"operation of {len(data)} bytes: {reason}")
    if version != VERSION:
        raise WireError(f"operation of version {version}: this is version {VERSION}")
    connection = ConnectionId(node, incarnation, number)
    return Operation(kind, connection, time, sequence, confirmed, data[_HEAD.size :])
