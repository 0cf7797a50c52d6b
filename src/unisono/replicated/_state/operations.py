"""The operations that a catalog executes. They are stored in the log, so their layout is fixed."""

from typing import Final, TypeAlias

from msgspec import Struct, msgpack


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


class _Record(Struct, frozen=True, array_like=True, gc=False):
    pass


class Request(_Record, frozen=True, tag=30):
    """A client's `Write`. The member adds the session, the time and the seed."""

    lease: int
    attempt: int
    number: int
    received: int
    fences: tuple[int, ...] = ()
    kind: str = ""
    name: bytes = b""
    version: int | None = None
    time_ns: int = 0
    seed: int = 0
    runs: bytes = b""
    refusal: bytes = b""
    """The encoded error, if the member has refused the write. It still uses up its number."""


class Connect(_Record, frozen=True, tag=31):
    """Start a session if `lease` is 0. Otherwise resume it, and fence its earlier connections."""

    client: bytes
    lease: int
    attempt: int
    seconds: float
    pid: int = 0
    identity: str = ""
    level_max: int = 0
    release: str = ""
    origin: tuple[str, int, int] | None = None
    host: str = ""
    scope: bytes = b""


class Renewal(_Record, frozen=True, tag=32):
    """Renew the leases that still exist."""

    leases: tuple[int, ...]


class Expire(_Record, frozen=True, tag=33):
    """End leases unless the log has a later view or renewal. In any case, remove some holdings."""

    view_index: int
    leases: tuple[tuple[int, int], ...]
    """The ID of each lease, and the log index of its last renewal."""


class Evict(_Record, frozen=True, tag=34):
    """End a session whose process has exited."""

    session: int


class EndDelay(_Record, frozen=True, tag=35):
    """Resume grants, if this is the lock delay that is now in force."""

    began_at: int
    seconds: float


class Inherit(_Record, frozen=True, tag=36):
    """Respect the locks and tokens of a predecessor, unless `cluster` is this very cluster."""

    cluster: bytes
    seconds: float
    """How much longer its holders may be running."""
    token: int


class Delete(_Record, frozen=True, tag=52):
    """Delete an object for an administrator who has no session. Clients send a `Request`."""

    name: bytes


Operation: TypeAlias = Batch | Open | Close | Vote | RequestImage | ImageChunk | Override | Tick
LeaseOperation: TypeAlias = Connect | Renewal | Expire | Evict | EndDelay | Inherit

encode_operation: Final = msgpack.Encoder().encode
decode_operation: Final = msgpack.Decoder(Operation).decode
decode_entry: Final = msgpack.Decoder(
    Request | Operation | LeaseOperation | SetQuota | Delete
).decode
