"""The operations that a catalog executes. They are stored in the log, so their layout is fixed."""

from typing import Final, TypeAlias

from msgspec import Struct, msgpack

from unisono.replicated._levels import FIRST_LEVEL
from unisono.replicated._state.lock_messages import Commands


class _Operation(Struct, frozen=True, array_like=True, gc=False):
    name: bytes
    """The name of the object."""


class Batch(_Operation, frozen=True, tag=1):
    """Commands of one client."""

    version: int | None
    """The version of the client's class. The batch is ignored if the object has been upgraded."""
    number: int
    received: int
    """The number of the last batch whose results the client has collected."""
    time_ns: int
    seed: int
    runs: bytes


class Open(_Operation, frozen=True, tag=2):
    """Register the client as a holder of the object, and create the object if necessary."""

    program: bytes
    is_builtin: bool
    image: tuple[bytes, ...]
    """The initial state of a user class, because `__init__` need not be deterministic."""


class Close(_Operation, frozen=True, tag=3):
    """Remove the client from the holders."""


class Vote(_Operation, frozen=True, tag=4):
    """A holder's digests of the effects of the steps that follow position `start`."""

    start: int
    digests: bytes
    is_final: bool
    """Whether to decide without the holders that have not voted yet."""


class RequestImage(_Operation, frozen=True, tag=5):
    """Ask for an image, because the client cannot replay the steps that follow its own."""

    position: int
    """The position of the client's image."""


class ImageChunk(_Operation, frozen=True, tag=6):
    """A part of the state of a user class at `position`."""

    position: int
    number: int
    data: bytes
    """The next bytes of the image, or empty after the last of them."""


class Override(_Operation, frozen=True, tag=7):
    """Make the client's replica the valid one, although it contradicts the history."""


class Tick(_Operation, frozen=True, tag=11):
    """Advance the logical clock of a `Dict`. It is ignored unless it comes from a member."""

    previous: int
    """The ID of the tick from which the member has measured. A later one invalidates this."""
    clock_ms: int
    serial: int
    """The last timer that had been set when the member read its clock."""
    time_ns: int


class SetQuota(Struct, frozen=True, array_like=True, gc=False, tag=12):
    """Change the memory quota of the catalog."""

    bytes_max: int


class AtQuota(Struct, frozen=True, array_like=True, gc=False, tag=13):
    """In a feed, an operation that found the quota used up, which a mirror cannot tell itself."""

    data: bytes


class Locking(_Operation, frozen=True, tag=20):
    """Commands for the lock table, which has no name."""

    commands: Commands


class _OnBehalf(Struct, frozen=True, array_like=True, gc=False):
    client: bytes
    """The remote client for which a member has submitted the operation."""
    attempt: int
    """The number of the client's connection, which increases each time that it reconnects."""


class Attach(_OnBehalf, frozen=True, tag=8):
    """Start or resume a remote client's session, and fence its earlier connections."""

    pid: int
    level_max: int = FIRST_LEVEL
    """The highest format level that the client supports."""
    release: str = ""


class Detach(_OnBehalf, frozen=True, tag=9):
    """Close the objects of a remote client that has gone."""

    is_final: bool
    """Whether the client has said that it will not return, so that its session can be discarded."""


class Forward(_OnBehalf, frozen=True, tag=10):
    """A request of a remote client."""

    number: int
    data: bytes
    """An encoded `Operation`, or empty for a read barrier."""


Operation: TypeAlias = (
    Batch | Open | Close | Vote | RequestImage | ImageChunk | Override | Tick | Locking
)
ClientOperation: TypeAlias = Attach | Detach | Forward

encode_operation: Final = msgpack.Encoder().encode
decode_operation: Final = msgpack.Decoder(Operation).decode
decode_entry: Final = msgpack.Decoder(Operation | ClientOperation | SetQuota | AtQuota).decode
