"""The messages that replicas multicast to their group, named as in Viewstamped Replication.

Each message is a MessagePack array whose first element is its tag. The tags include the protocol
version, so replicas of different versions drop each other's messages. That splits the cluster, so a
release should instead enable new messages and fields from a new format level (`negotiation`).
"""

from enum import IntEnum
from typing import Annotated, Final, TypeAlias

from msgspec import DecodeError, Meta, Struct, msgpack

from unisono._base.errors import WireError
from unisono._base.levels import Levels
from unisono._base.limits import NODES_MAX
from unisono.replicated._log.protocol.configuration import Configuration, ProcessId
from unisono.replicated._log.protocol.log import Position, ViewRecord

PROTOCOL_VERSION: Final = 2
ID_BYTES: Final = 8
"""The size of client, view and transfer IDs."""
MEMBER_ID_BYTES: Final = 16
"""The size of member and cluster IDs."""
_TAGS_PER_VERSION: Final = 16
_TAG: Final = _TAGS_PER_VERSION * PROTOCOL_VERSION

Number: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 62)]


class _Message(Struct, frozen=True, array_like=True):
    pass


class _Tagged(Struct, array_like=True):
    """The start of a message of any version."""

    tag: Annotated[int, Meta(ge=_TAGS_PER_VERSION, lt=1 << 16)]


class Request(_Message, tag=_TAG, frozen=True):
    """An operation. Its place in the group's order is its log index, so there is no PREPARE."""

    view_id: bytes
    number: Number
    data: bytes


class PrepareOk(_Message, tag=_TAG + 1, frozen=True):
    """A participant's acknowledgement of the entries that it has received and stored."""

    view_id: bytes
    received: Position
    stored: Number


class StartViewChange(_Message, tag=_TAG + 2, frozen=True):
    """A proposal for a new view. Its sender is the primary, which alone may start that view."""

    view_id: bytes
    number: Number


PROBE: Final = StartViewChange(b"", 0)
"""A proposal that no replica accepts. Sending it tests whether the group delivers messages."""


class DoViewChange(_Message, tag=_TAG + 3, frozen=True):
    """A replica's report on its state, sent once its promise for the new view is durable."""

    view_id: bytes
    client: Annotated[bytes, Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
    member: bytes
    copy_of: bytes
    name: str
    size: Annotated[int, Meta(ge=1, le=NODES_MAX)]
    """The number of voters according to the replica's own settings."""
    is_durable: bool
    is_mergeable: bool
    has_safe_delivery: bool
    cluster: bytes
    normal_view: Number
    head: Position
    commit: Number
    configurations: tuple[Configuration, ...]
    """The last committed configuration, followed by any uncommitted ones."""
    is_damaged: bool
    """Whether the replica has lost the log that `head` describes."""
    has_caught_up: bool
    """Whether it has just fetched the committed entries in order to join."""
    levels: Levels
    """The format levels that the replica supports."""
    release: str
    has_slow_disk: bool = False
    """A hint that the view should not depend on this replica's disk. A primary may ignore it."""


class StartView(_Message, tag=_TAG + 4, frozen=True):
    """The primary's decision. Participants adopt the log up to `position` and append `record`."""

    view_id: bytes
    record: ViewRecord
    position: Position
    donor: ProcessId
    """A participant that has that log."""
    uses_safe_delivery: bool
    rejected: tuple[tuple[ProcessId, str], ...]
    """The replicas that can never join this cluster, each with the reason."""
    warning: str
    """A message for the operator if the view may lack committed entries, or else empty."""
    commit: Number = 0
    """The donor's commit index, which tells the participants which configurations are in force."""


class GetState(_Message, tag=_TAG + 5, frozen=True):
    """A request for the entries that follow the sender's log, or else for a snapshot."""

    transfer: bytes
    donor: ProcessId
    known: tuple[Position, ...]
    """Positions in the sender's log, latest first. Empty if it needs a snapshot."""
    until: Position | None
    """The end of the log that a new view starts from, or None for committed entries only."""
    view: Number
    """With `until=None`, a view whose record the donor must have executed before it responds."""


class Part(IntEnum):
    """The content of a `NewState` message."""

    HEADER = 0
    SNAPSHOT = 1
    ENTRIES = 2
    END = 3


class NewState(_Message, tag=_TAG + 6, frozen=True):
    """One chunk of the response to `GetState`."""

    transfer: bytes
    sequence: Number
    part: Part
    data: bytes


class MoreState(_Message, tag=_TAG + 7, frozen=True):
    """Flow control for a state transfer: the number of chunks that the recipient has consumed."""

    transfer: bytes
    consumed: Number


Message: TypeAlias = (
    Request
    | PrepareOk
    | StartViewChange
    | DoViewChange
    | StartView
    | GetState
    | NewState
    | MoreState
)

encode_message: Final = msgpack.encode
_decode: Final = msgpack.Decoder(Message).decode


def decode_message(data: bytes | memoryview) -> Message:
    """Decode a message. Raises WireError if it is malformed."""
    try:
        message: Message = _decode(data)
    except (DecodeError, UnicodeError, RecursionError) as error:
        raise WireError(f"invalid replication message of {len(data)} bytes: {error}") from error
    return message


def find_foreign_version(data: bytes | memoryview) -> int | None:
    """Return the protocol version of a message that `decode_message` rejects, if it is another."""
    try:
        version = msgpack.decode(data, type=_Tagged).tag // _TAGS_PER_VERSION
    except (DecodeError, UnicodeError, RecursionError):
        return None
    return None if version == PROTOCOL_VERSION else version
