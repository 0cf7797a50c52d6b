"""The protocol between a remote client and a member: length-prefixed MessagePack messages.

The client sends `Hello`. The member answers with its `Status`, commits the client's session, and
sends `Welcome`. The client then subscribes to its objects, and resends the requests that the
session has not executed. Everything that the member sends is in log order, so an `Ack` follows the
snapshots and entries that precede its request.
"""

from typing import Annotated, Final, TypeAlias

from msgspec import DecodeError, Meta, Struct, msgpack

from unisono._base.errors import CsError, WireError
from unisono._base.levels import RELEASE_CHARS_MAX, Levels
from unisono._base.limits import KIB, MIB
from unisono.replicated._log.protocol import client
from unisono.replicated._log.protocol.log import Entry, ViewRecord
from unisono.replicated._state.lock_messages import Notification

VERSION: Final = 2
"""It changes only if nothing else will do. New messages belong to a new format level instead."""
LENGTH_BYTES: Final = 4
FRAME_BYTES_MAX: Final = MIB + 4 * KIB
NAME_BYTES_MAX: Final = KIB
OPERATION_BYTES_MAX: Final = client.OPERATION_BYTES_MAX - 128
"""The maximum size of a client's operation, which leaves room for the member to wrap it."""
SECRET_BYTES: Final = 32
SUBSCRIPTIONS_MAX: Final = 4_096
"""Maximum number of objects that one client has open."""

Name: TypeAlias = Annotated[bytes, Meta(max_length=NAME_BYTES_MAX)]
Number: TypeAlias = Annotated[int, Meta(ge=1, lt=2**63 - 1)]


class _Message(Struct, frozen=True, array_like=True, gc=False):
    pass


# -- from the client -------------------------------------------------------------------------------


class Hello(_Message, frozen=True, tag=1):
    """The first message. Later versions may only append fields to it."""

    version: int
    secret: Annotated[bytes, Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES)]
    """The proof that the session is this client's own."""
    attempt: Number
    pid: Annotated[int, Meta(ge=0, lt=2**32)]
    scope: Annotated[str, Meta(max_length=128)]
    """Where `pid` is valid, if the client's locks may be released as soon as it has exited."""
    levels: Levels
    """The format levels at which the client can execute operations on its mirrors."""
    release: Annotated[str, Meta(max_length=RELEASE_CHARS_MAX)]


class Subscribe(_Message, frozen=True, tag=2):
    """Asks for a snapshot of an object, and for the entries that follow it."""

    name: Name


class Unsubscribe(_Message, frozen=True, tag=3):
    """Ends a subscription."""

    name: Name


class Submit(_Message, frozen=True, tag=4):
    """An operation, or a read barrier if `data` is empty."""

    number: Number
    data: Annotated[bytes, Meta(max_length=OPERATION_BYTES_MAX)]


class Ping(_Message, frozen=True, tag=5):
    """Asks for a `Status`."""


class Goodbye(_Message, frozen=True, tag=6):
    """Ends the session."""


class Read(_Message, frozen=True, tag=7):
    """A read barrier that is not part of the session, so that it need not enter the log."""

    number: Number


# -- from the member -------------------------------------------------------------------------------


class Refusal(_Message, frozen=True, tag=11):
    """The reason why the member is closing the connection. Its layout is fixed for all versions."""

    code: CsError
    reason: str


class Status(_Message, frozen=True, tag=12):
    """The member's health. It is also sent whenever that changes."""

    node_id: int
    failure_detection_seconds: float
    problem: str
    """Why the member cannot commit operations, or empty if it can."""
    lacks_majority: bool
    cluster_name: str
    namespace: str
    is_durable: bool
    """Whether the voters have data directories. It is final once the member has joined them."""


class Welcome(_Message, frozen=True, tag=13):
    """The client's session, now that none of its earlier connections can add to it."""

    number: int
    registered: int
    cluster: bytes
    """The random ID of the cluster, which changes if that is created again."""


class SnapshotChunk(_Message, frozen=True, tag=14):
    """The next bytes of an object's snapshot, or none after the last of them."""

    name: bytes
    data: bytes


class Applied(_Message, frozen=True, tag=15):
    """An entry that concerns a subscribed object."""

    name: bytes
    entry: Entry


class ViewStarted(_Message, frozen=True, tag=16):
    """A view record."""

    index: int
    view: ViewRecord


class Ack(_Message, frozen=True, tag=17):
    """The client's requests up to `number` have been executed."""

    number: int


class ReadOk(_Message, frozen=True, tag=18):
    """The entries that were committed before the `Read` of this number have been sent."""

    number: int


class LockNotification(_Message, frozen=True, tag=30):
    """A notification of the lock table. The client's `Standing` precedes the `Welcome`."""

    content: Notification


FromClient: TypeAlias = Hello | Read | Subscribe | Unsubscribe | Submit | Ping | Goodbye
FromMember: TypeAlias = (
    Refusal
    | Status
    | Welcome
    | SnapshotChunk
    | Applied
    | ViewStarted
    | Ack
    | ReadOk
    | LockNotification
)

_encode: Final = msgpack.Encoder().encode
_FROM_CLIENT: Final = msgpack.Decoder(FromClient)
_FROM_MEMBER: Final = msgpack.Decoder(FromMember)


def encode_frame(message: FromClient | FromMember) -> bytes:
    """Encode a message, including its length."""
    body = _encode(message)
    return len(body).to_bytes(LENGTH_BYTES, "little") + body


def decode_from_client(frame: memoryview) -> FromClient:
    """Decode a frame that a client has sent. Raises WireError."""
    try:
        message: FromClient = _FROM_CLIENT.decode(frame[LENGTH_BYTES:])
    except (DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise WireError(f"malformed message: {error}") from error
    return message


def decode_from_member(frame: memoryview) -> FromMember:
    """Decode a frame that a member has sent. Raises WireError."""
    try:
        message: FromMember = _FROM_MEMBER.decode(frame[LENGTH_BYTES:])
    except (DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise WireError(f"malformed message: {error}") from error
    return message
