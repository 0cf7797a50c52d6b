"""The operations that a catalog executes. They are stored in the log, so their layout is fixed."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct, msgpack

WallTime: TypeAlias = Annotated[int, Meta(ge=0, le=2**62)]
"""A member's wall-clock time, in seconds since the epoch.

No command may decide by it. `downtime` uses it to date the timers that no tick has started yet.
"""


class _Record(Struct, frozen=True, array_like=True, gc=False):
    pass


class Tick(_Record, frozen=True, tag=11):
    """Advance the logical clock of the object `name`, or the store's if that is empty."""

    name: bytes
    previous: int
    """The ID of the tick from which the member has measured. A later one invalidates this."""
    clock_ms: int
    serial: int
    """The last timer that had been set when the member read its clock."""
    time_ns: int
    boot: str = ""
    """The member's node and the boot of its host, or empty if that is unknown."""
    uptime_ms: int = 0
    """The monotonic clock of that boot."""


class Conversion(_Record, frozen=True):
    """A member's comparison of an object's own clock with the store's."""

    name: bytes
    previous: int
    """The object's tick from which the member has measured. A later one invalidates this."""
    offset_ms: int


class ConvertClocks(_Record, frozen=True, tag=18):
    """Tick the store's clock, and have some objects follow it. This needs format level 6."""

    tick: Tick
    conversions: tuple[Conversion, ...]


class ClockReading(_Record, frozen=True, tag=60):
    """Report a member's clocks, as `downtime` describes. This needs format level 7."""

    tick: Tick
    """What its monotonic clock makes of the store's, and its wall clock at that moment."""
    view_index: int
    has_kept_running: bool
    """Whether its monotonic clock has measured all the time since the previous tick."""
    is_final: bool
    """Whether it has waited long enough for the readings of others."""


class KeepTimers(_Record, frozen=True, tag=61):
    """Count no time until the members next start. A restore logs this, from format level 7."""


class Reclaim(_Record, frozen=True, tag=62):
    """Remove those of some objects that are empty. This needs format level 7."""

    names: tuple[bytes, ...]


class ViewEnding(_Record, frozen=True):
    """How a member has seen a view end, with times on the store's clock."""

    member: str
    earliest_ms: int | None
    """It would have noticed an earlier failure sooner. None if it has restarted since."""
    stalled_ms: int
    """When it began to wait for a commit, or else `noticed_ms`."""
    noticed_ms: int
    reason: bytes
    """An encoded `StoreCondition`."""
    served_ms: int = 0
    """The time of the last entry that it had seen committed by then."""
    lost_ms: int = 0
    """How far the store's clock has fallen behind in that view, since a late tick loses time."""


class ViewReport(_Record, frozen=True, tag=63):
    """Add a member's knowledge of a view to `view_history`. This needs format level 7."""

    view_index: int
    primary: str
    ending: ViewEnding | None
    """That of the previous view, if the member took part in it."""


class SetQuota(_Record, frozen=True, tag=12):
    """Change the memory quota of the catalog."""

    bytes_max: int
    certificate: str = ""
    """The certificate of the remote client that has asked. If it is revoked, this is void."""


class Revoke(_Record, frozen=True, tag=14):
    """Add an entry to `Revocations`, or remove it."""

    entry: str
    is_revoked: bool
    certificate: str = ""


class AddKey(_Record, frozen=True, tag=15):
    """Report that a member accepts credentials from a key."""

    digest: str


class SeenCertificate(_Record, frozen=True):
    """A certificate with which a client has connected."""

    certificate: str
    """`NAME:SERIAL`."""
    expiry: int
    """In seconds since the epoch. The year 9999 would overflow in nanoseconds."""
    key: str
    """The fingerprint of the cluster key that has signed it, if any."""

    @property
    def name(self) -> str:
        """The client's name."""
        return self.certificate.rpartition(":")[0]


class RememberClients(_Record, frozen=True, tag=16):
    """Add certificates to the catalog's `expiries`. This needs format level 5."""

    certificates: tuple[SeenCertificate, ...]
    keys: tuple[str, ...]
    """The fingerprints of the keys that the member accepts."""


class DismissClient(_Record, frozen=True, tag=17):
    """Remove a name from the catalog's `expiries`. This needs format level 5."""

    name: str
    certificate: str = ""


class Capacity(_Record, frozen=True, tag=13):
    """Report the size of the objects that a member can hold."""

    member: bytes
    name: str
    bytes_max: int
    is_memory: bool
    """Whether its memory sets that limit, rather than its volume."""


class ClientWrite(_Record, frozen=True, tag=30):
    """A client's `Write`. The member adds the session."""

    lease: int
    """The ID of the session."""
    attempt: int
    """The number of the connection through which it has arrived."""
    number: int
    """Its position among the session's writes, from 1."""
    received: int
    """The client has the outcomes of the writes up to this number."""
    fences: tuple[int, ...] = ()
    """The fencing tokens that must be those of current grants."""
    kind: str = ""
    """The type of the object `name`, or one of the catalog's tables."""
    name: bytes = b""
    runs: bytes = b""
    """The encoded commands."""
    refusal: bytes = b""
    """The encoded error, if the member has refused the write. It still uses up its number."""
    time: WallTime = 0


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
    certificate: str = ""


class Renewal(_Record, frozen=True, tag=32):
    """Renew the leases that still exist."""

    leases: tuple[int, ...]


class Expire(_Record, frozen=True, tag=33, omit_defaults=True):
    """End leases unless the log has a later view or renewal. In any case, remove some holdings."""

    view_index: int
    leases: tuple[tuple[int, int], ...]
    """The ID of each lease, and the log index of its last renewal."""
    time: WallTime = 0
    """It is left out below format level 6."""


class LeaseCheckpoint(_Record, frozen=True, tag=36):
    """Record the progress of countdowns, unless the log has a later view or renewal."""

    view_index: int
    leases: tuple[tuple[int, int, float], ...]
    """The ID of each lease, the log index of its last renewal, and the seconds counted since."""


class Evict(_Record, frozen=True, tag=34, omit_defaults=True):
    """End a session whose process has exited."""

    session: int
    time: WallTime = 0
    """It is left out below format level 6."""


class EndDelay(_Record, frozen=True, tag=35):
    """Resume grants, if this is the lock delay that is now in force."""

    began_at: int
    seconds: float
    certificate: str = ""


class Delete(_Record, frozen=True, tag=52):
    """Delete an object for an administrator who has no session. Clients send a `ClientWrite`."""

    name: bytes
    certificate: str = ""


class Cursor(_Record, frozen=True, order=True):
    """A place in a catalog's contents, as `digests` reads them."""

    section: int
    name: bytes = b""
    number: int = 0
    """The ID of a lease, the position of a lock's row, or the number of an object's part."""
    table: str = ""
    key: bytes = b""


class ComparePart(_Record, frozen=True, tag=70):
    """Ask each member for a `PartDigest`. This needs format level 7, like the next two."""

    leader: bytes
    """The `LogEntry.client` of the member that asks."""
    start: Cursor


class PartDigest(_Record, frozen=True, tag=71):
    """Report what a member held when it executed the `ComparePart` at a log index."""

    index: int
    member: bytes
    digest: bytes
    following: Cursor


class NamedMember(_Record, frozen=True):
    """A member's ID and stored name."""

    member: bytes
    name: str


Group: TypeAlias = tuple[NamedMember, ...]


class Verdict(_Record, frozen=True, tag=72):
    """Report which members hold the same data, unless the log has a later view."""

    view_index: int
    began_at: int
    """No part was compared before this log index."""
    time: WallTime
    majority: Group
    """The only group, or the one with most of the voters. It is empty if there is neither."""
    minorities: tuple[Group, ...]
    missed: Group

    @property
    def outvoted(self) -> Group:
        """The members that have to be refilled."""
        return tuple(x for group in self.minorities for x in group) if self.majority else ()


Maintenance: TypeAlias = (
    Connect
    | Renewal
    | Expire
    | LeaseCheckpoint
    | Evict
    | EndDelay
    | Tick
    | ConvertClocks
    | ClockReading
    | KeepTimers
    | Reclaim
    | ViewReport
    | SetQuota
    | Revoke
    | AddKey
    | RememberClients
    | DismissClient
    | Capacity
    | Delete
    | ComparePart
    | PartDigest
    | Verdict
)
"""The operations that members compose."""
Operation: TypeAlias = ClientWrite | Maintenance

encode_operation: Final = msgpack.Encoder().encode
decode_entry: Final = msgpack.Decoder(Operation).decode
