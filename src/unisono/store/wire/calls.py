"""The commands and queries of the store, each with its arguments, result, level and permission.

Clients pass a declaration to their `Session`, and members pass it to the decorator of the function
that implements it. mypy checks both against its type, so neither has to import the other. The types
do not protect a member from a hostile client: each function still validates its arguments.

The names and arguments of commands are stored in the log, so their layout is fixed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from typing import (
    Any,
    ClassVar,
    Final,
    Generic,
    Literal,
    NamedTuple,
    TypeAlias,
    TypeVar,
    cast,
    get_args,
)

from unisono.store.wire.keys import StoredKey

A = TypeVar("A", bound=tuple[object, ...])
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


class Need(Enum):
    """The permission without which a call is refused."""

    ANYONE = auto()
    """None. A query must reveal only names that the client `may_read`, and change nothing."""
    READ = auto()
    """This and the next two apply to the name in the request."""
    WRITE = auto()
    ADMIN = auto()
    CLUSTER = auto()
    """Administration of all names. Like `ADMIN`, it is logged."""


class Declaration:
    """A call. In a class, it gets the `kind` of that class and the name of its attribute.

    Args:
        needs: The permission. By default, a command needs `WRITE` and a query `CLUSTER`.
        level: The format level that introduces it. It is refused below that, because members that
            lack a command would diverge, and a failover could take a query to one that lacks it.
        feature: What the refusal of a query below its level calls it.
    """

    __slots__ = ("feature", "kind", "level", "name", "needs")
    _default_need: ClassVar[Need]

    def __init__(self, needs: Need | None = None, *, level: int = 0, feature: str = "") -> None:
        self.needs = needs or self._default_need
        self.level = level
        self.feature = feature

    def __set_name__(self, owner: type, name: str) -> None:
        self.kind: str = vars(owner)["kind"]
        self.name = name.removesuffix("_")


class CommandType(Declaration, Generic[A, R_co]):
    """A call that every member executes in log order. Its parameters are arguments and result."""

    __slots__ = ()
    _default_need = Need.WRITE


class QueryType(Declaration, Generic[A, R_co]):
    """A call that a single member answers. Its parameters are those of `CommandType`."""

    __slots__ = ()
    _default_need = Need.CLUSTER


as_row = cast("Callable[[A], A]", list)
"""Turn a tuple into the list that the wire has for it, and keep the types of its fields."""


class Wire(Generic[R_co]):
    """The type of a named tuple on the wire, where it is a plain list. It has no instances.

    It keeps a reader from asking that list for a field without calling `from_wire` first.
    """


to_wire = cast("Callable[[A], Wire[A]]", list)
"""Turn a named tuple into the list that the wire has for it."""
from_wire = cast("Callable[[type[A], Wire[A]], A]", tuple.__new__)
"""Undo `to_wire`, as in `from_wire(KeyRow, row)`. A scan calls it for each key, so it only copies.

Fields that a later release has added stay behind the named ones.
"""

# What the numbers in the declarations stand for.
Revision: TypeAlias = int
Milliseconds: TypeAlias = int
LeaseId: TypeAlias = int
JobId: TypeAlias = int
FencingToken: TypeAlias = int
TicketNumber: TypeAlias = int
"""What a client calls one of its requests for a lock, a job or a turn."""
Prefix: TypeAlias = str

# -- Objects ---------------------------------------------------------------------------------------

Expiry: TypeAlias = Sequence[int | None]
"""A TTL in milliseconds and a lease, of which exactly one is None.

Unpack it as `ttl_ms, lease`. Sessions store the error that this raises for a malformed one, so
converting it any earlier would change what a format level means.
"""
EventKind: TypeAlias = Literal["put", "delete", "expire"]
KeyWrite: TypeAlias = tuple[StoredKey, bytes, Milliseconds | None, LeaseId | None, Revision | None]
"""The arguments of `DictCalls.put`: `key`, `value`, `ttl_ms`, `lease` and `revision`."""
Columns: TypeAlias = list[list[object]]
"""The rows of an import. `compare` and `restore` return a verdict of `import_rows` for each."""


class KeyRow(NamedTuple):
    """A key of a `Dict`, with all that is known about it."""

    key: StoredKey
    record: bytes
    """A `keys.HEADER`, followed by the value."""
    ttl_seconds: float | None
    """What remains of its TTL."""


class ScanPage(NamedTuple, Generic[R_co]):
    """A part of a scan."""

    rows: list[R_co]
    following: StoredKey | None
    """The start of the next page, if there is one."""
    revision: Revision


class RawEvent(NamedTuple):
    """A `KeyEvent` whose key and value have not been decoded."""

    kind: EventKind
    key: StoredKey
    value: bytes | None
    revision: Revision


class EventPage(NamedTuple):
    """Some events, and the position that follows them."""

    events: list[Wire[RawEvent]]
    after: Revision
    """The last revision that has been reported completely."""
    skip: int
    """How many events of the next revision have been reported, if it takes several pages."""
    is_current: bool
    """Whether there are no later events."""


class Deleted(NamedTuple):
    """The result of one step of `DictCalls.delete_prefix`."""

    key_count: int
    next_step: tuple[str, Revision] | None
    """The `start` and `until` of the next step, if there has to be one."""


class DumpPage(NamedTuple):
    """A part of an object, for an export."""

    rows: Sequence[Sequence[object]]
    following: StoredKey | int | None
    """The start of the next page, if there is one. The first page starts at None."""
    length: int
    """The number of rows in all pages."""
    limits: Mapping[str, object]
    """The arguments of `set_limits` that are in force."""


class KeyChanges(NamedTuple):
    """The arguments of `DictCalls.transaction`."""

    required: dict[StoredKey, Revision]
    """The revision that each of these keys must have, or 0 if it must be missing."""
    puts: dict[StoredKey, bytes]
    expiries: dict[StoredKey, Expiry]
    deletes: dict[StoredKey, None]


class DictCalls:
    """Implemented by `DictState`, and in `server.queries.objects` if they wait."""

    kind = "Dict"
    get: QueryType[tuple[StoredKey], bytes | None] = QueryType(Need.READ)
    get_many: QueryType[tuple[list[StoredKey]], list[bytes | None]] = QueryType(Need.READ)
    get_aging: QueryType[tuple[list[StoredKey]], list[tuple[bytes | None, bool]]] = QueryType(
        Need.READ
    )
    entry: QueryType[tuple[StoredKey], Wire[KeyRow] | None] = QueryType(Need.READ)
    contains: QueryType[tuple[StoredKey], bool] = QueryType(Need.READ)
    either_contains: QueryType[tuple[StoredKey, bytes], bool] = QueryType(Need.READ, level=6)
    count: QueryType[tuple[Prefix], int] = QueryType(Need.READ)
    revision: QueryType[tuple[()], Revision] = QueryType(Need.READ)
    scan: QueryType[tuple[Prefix, StoredKey], Wire[ScanPage[Wire[KeyRow]]]] = QueryType(Need.READ)
    scan_keys: QueryType[tuple[Prefix, StoredKey], tuple[list[StoredKey], StoredKey | None]] = (
        QueryType(Need.READ)
    )
    changes: QueryType[tuple[Prefix, Revision, int, Milliseconds | None], Wire[EventPage]] = (
        QueryType(Need.READ)
    )
    """`prefix`, `after`, the number of events to `skip`, and how long to wait for one."""
    key_changes: QueryType[
        tuple[StoredKey, Revision, int, Milliseconds | None], Wire[EventPage]
    ] = QueryType(Need.READ, level=5, feature="a watch of one key")
    wait_for_key: QueryType[tuple[str, Milliseconds], Wire[EventPage]] = QueryType(Need.READ)

    put: CommandType[KeyWrite, Revision | None] = CommandType()
    update: CommandType[tuple[dict[StoredKey, bytes]], None] = CommandType()
    transaction: CommandType[
        tuple[
            dict[StoredKey, Revision],
            dict[StoredKey, bytes],
            dict[StoredKey, Expiry],
            dict[StoredKey, None],
        ],
        Revision | None,
    ] = CommandType()
    """The fields of `KeyChanges`."""
    amend: CommandType[
        tuple[StoredKey, bytes | None, Milliseconds | None, bool | None], int | None
    ] = CommandType(level=6)
    """`key`, `value`, `ttl_ms`, and whether the key must exist or be missing."""
    amend_many: CommandType[
        tuple[dict[StoredKey, bytes | None], Milliseconds | None], int | None
    ] = CommandType(level=6)
    increment: CommandType[tuple[StoredKey, int, Milliseconds | None, bool], int | None] = (
        CommandType()
    )
    """`key`, `amount`, the TTL of a new key, and whether to create one."""
    delete: CommandType[tuple[StoredKey, Revision | None], bool] = CommandType()
    pop: CommandType[tuple[StoredKey], bytes | None] = CommandType()
    clear: CommandType[tuple[()], int] = CommandType()
    delete_prefix: CommandType[tuple[Prefix, str, Revision], Wire[Deleted]] = CommandType()
    """`prefix`, the key from which to `start`, and the revision `until` which keys go."""
    set_limits: CommandType[tuple[int | None, int | None, bool], bool] = CommandType()
    """`keys_max`, `bytes_max` and `evicts`."""
    evict: CommandType[tuple[()], bool] = CommandType()
    use: CommandType[tuple[dict[StoredKey, None]], None] = CommandType()
    expire: CommandType[tuple[StoredKey, Milliseconds], bool] = CommandType()

    dump: QueryType[tuple[StoredKey | None], Wire[DumpPage]] = QueryType(
        Need.READ, level=6, feature="an export"
    )
    compare: QueryType[tuple[Columns], bytes] = QueryType(Need.READ, level=6, feature="an import")
    stage: CommandType[tuple[bytes], None] = CommandType(level=6)
    restore: CommandType[tuple[Columns, str], bytes] = CommandType(level=6)


class SetCalls:
    """Implemented by `SetState`."""

    kind = "Set"
    contains: QueryType[tuple[StoredKey], bool] = QueryType(Need.READ)
    count: QueryType[tuple[()], int] = QueryType(Need.READ)
    scan: QueryType[tuple[str, StoredKey], Wire[ScanPage[StoredKey]]] = QueryType(Need.READ)

    add: CommandType[tuple[StoredKey], bool] = CommandType()
    discard: CommandType[tuple[StoredKey], bool] = CommandType()
    clear: CommandType[tuple[()], None] = CommandType()

    dump: QueryType[tuple[StoredKey | None], Wire[DumpPage]] = QueryType(
        Need.READ, level=6, feature="an export"
    )
    compare: QueryType[tuple[Columns], bytes] = QueryType(Need.READ, level=6, feature="an import")
    restore: CommandType[tuple[Columns, str], bytes] = CommandType(level=6)


class CounterCalls:
    """Implemented by `CounterState`."""

    kind = "Counter"
    get: QueryType[tuple[()], int] = QueryType(Need.READ)
    add: CommandType[tuple[int], int] = CommandType()

    dump: QueryType[tuple[None], Wire[DumpPage]] = QueryType(
        Need.READ, level=6, feature="an export"
    )
    compare: QueryType[tuple[Columns], bytes] = QueryType(Need.READ, level=6, feature="an import")
    restore: CommandType[tuple[Columns, str], bytes] = CommandType(level=6)


NewJob: TypeAlias = tuple[bytes, Milliseconds, int, Milliseconds, int]
"""The value, the delay, the attempts, the back-off and the priority."""
KeyedJob: TypeAlias = tuple[StoredKey, bytes, Milliseconds, int, Milliseconds, int]
"""A key, and the fields of a `NewJob`."""
JobRow: TypeAlias = tuple[JobId, bytes | None, int, str, *tuple[Any, ...]]
"""The first four fields of a `JobRecord`. Level 6 adds the fifth, and level 7 the key and the
idempotency key. A large value is left out. So is a large key, for which there is True."""
Deadline: TypeAlias = Milliseconds | None
"""For how long a consumer may hold a job, or None for as long as its session lasts."""
JobState: TypeAlias = Literal["ready", "delayed", "reserved", "dead", "blocked"]
JOB_STATES: Final[tuple[JobState, ...]] = get_args(JobState)
JobName: TypeAlias = tuple[JobId | None, StoredKey | None]
"""A job's ID and its key, of which exactly one is None."""


class JobHolder(NamedTuple):
    """The process that has reserved a job.

    Example:
        >>> jobs = await cluster.open("jobs", unisono.Queue[str])
        >>> job_id = await jobs.put("resize")
        >>> async with jobs.reserve():
        ...     print((await jobs.get(job_id)).holder)
        JobHolder(client=..., host=..., pid=...)
    """

    client: str
    """The name in its credentials, ``unix:USER``, or `(embedded)` in a member's own process."""
    host: str
    """The IP address from which it has connected, or else the name of its member's host."""
    pid: int
    """Its process ID on `host`. Over TCP, this is what the client has reported."""


class JobRecord(NamedTuple):
    """All that is known about a job.

    Times are in seconds since the epoch, and 0 if they are unknown.
    """

    id: int
    value: bytes
    attempt: int
    error: str
    is_last_attempt: bool
    state: JobState
    key: StoredKey | None
    priority: int
    attempts: int
    backoff_ms: int
    interruptions: int
    crashes: int
    created_at: int
    due_at: int
    started_at: int
    failed_at: int
    timer_ms: int | None
    """What is left of its delay, of its deadline if it is reserved, or of its retention."""
    holder: tuple[str, str, int] | None
    """The fields of a `JobHolder`."""
    successor: int | None
    idempotency_key: bytes = b""
    """The 16 bytes of a UUID, from level 7."""

    @classmethod
    def from_wire(cls, row: Sequence[Any]) -> JobRecord:
        """Undo `to_wire`, and ignore the fields that a later release has added."""
        return cls(*row[: len(cls._fields)])

    def to_wire(self) -> JobRecord:
        """Return the fields as a list. Clients of 0.7.0 would not accept the last one."""
        return cast("JobRecord", [*self] if self.idempotency_key else [*self[:-1]])


JobPage: TypeAlias = tuple[list[JobRecord], int | None]
"""Some jobs, and the start of the next page if there is one."""


class QueueCalls:
    """Implemented by `QueueState`, and in `server.queries.objects` if they span queues."""

    kind = "Queue"
    count: QueryType[tuple[bool], int] = QueryType(Need.READ)
    """Whether to include the reserved jobs."""
    value: QueryType[tuple[LeaseId, TicketNumber], bytes | None] = QueryType(Need.READ)
    waiting: QueryType[tuple[int], JobPage] = QueryType(Need.READ)
    reserved: QueryType[tuple[int], JobPage] = QueryType(Need.READ)
    failed: QueryType[tuple[int], JobPage] = QueryType(Need.READ)
    get: QueryType[JobName, JobRecord | None] = QueryType(Need.READ, level=6)
    list_: QueryType[tuple[int, str | None], JobPage] = QueryType(Need.READ, level=6)
    find_ready: QueryType[tuple[bytes, ...], int | None] = QueryType(Need.WRITE)
    wait: QueryType[tuple[bytes, ...], int] = QueryType(Need.WRITE)
    wait_alone: QueryType[tuple[bytes, ...], int] = QueryType(Need.WRITE)

    put: CommandType[NewJob, JobId] = CommandType()
    follow_up: CommandType[NewJob, JobId] = CommandType()
    put_with_key: CommandType[KeyedJob, tuple[JobId, bool]] = CommandType(level=5)
    follow_up_with_key: CommandType[KeyedJob, tuple[JobId, bool]] = CommandType(level=5)
    replace: CommandType[KeyedJob, tuple[JobId, bool]] = CommandType(level=6)
    follow_up_and_replace: CommandType[KeyedJob, tuple[JobId, bool]] = CommandType(level=6)
    set_limits: CommandType[tuple[int | None, int | None], None] = CommandType()
    """`jobs_max` and `bytes_max`."""
    set_limits_and_retention: CommandType[tuple[int | None, int | None, Milliseconds], None] = (
        CommandType(level=7)
    )
    retry: CommandType[tuple[JobId], bool] = CommandType()
    discard: CommandType[tuple[JobId], bool] = CommandType()
    discard_with_receipt: CommandType[tuple[JobId, LeaseId], bool] = CommandType(level=7)
    bury: CommandType[tuple[JobId, bytes], bool] = CommandType(level=7)
    cancel: CommandType[JobName, bool] = CommandType(level=6)
    take_back: CommandType[JobName, bool] = CommandType(level=6)
    purge: CommandType[tuple[bool, JobId | None], tuple[int, JobId | None]] = CommandType()
    """Whether to delete failed jobs instead of waiting ones, and the `last` job to delete."""
    reserve: CommandType[tuple[TicketNumber, Deadline], JobRow | None] = CommandType()
    discard_and_reserve: CommandType[tuple[JobId, TicketNumber, Deadline], JobRow | None] = (
        CommandType(level=6)
    )
    prefetch: CommandType[tuple[list[JobId], list[TicketNumber], Deadline], list[JobRow]] = (
        CommandType(level=6)
    )
    begin: CommandType[tuple[TicketNumber, Deadline], None] = CommandType(level=6)
    take: CommandType[tuple[list[TicketNumber], Deadline], list[JobRow]] = CommandType()
    release: CommandType[tuple[TicketNumber, Milliseconds, bytes, bool], None] = CommandType()
    """`ticket`, `delay_ms`, `error` and `keeps_place`."""
    fail: CommandType[tuple[TicketNumber, bytes, bool], None] = CommandType()
    """`ticket`, `error` and `is_interrupted`."""
    reschedule: CommandType[tuple[TicketNumber, bytes, Milliseconds | None], None] = CommandType(
        level=6
    )
    postpone: CommandType[tuple[TicketNumber, bytes], None] = CommandType()

    dump: QueryType[tuple[int | None], Wire[DumpPage]] = QueryType(
        Need.READ, level=6, feature="an export"
    )
    compare: QueryType[tuple[Columns], bytes] = QueryType(Need.READ, level=6, feature="an import")
    imports: QueryType[tuple[()], tuple[bytes, int]] = QueryType(
        Need.READ, level=6, feature="an import"
    )
    stage: CommandType[tuple[bytes], None] = CommandType(level=6)
    restore: CommandType[tuple[Columns, str, bytes, bytes], bytes] = CommandType(level=6)
    """`columns`, `policy`, `old_marks` and `marks`."""


# The same commands without the arguments that have defaults, which keeps the log small.
PUT_VALUE = cast("CommandType[tuple[StoredKey, bytes], int | None]", DictCalls.put)
BEGIN_DELETION = cast("CommandType[tuple[str], Wire[Deleted]]", DictCalls.delete_prefix)
RELEASE_UNTOUCHED = cast("CommandType[tuple[TicketNumber], None]", QueueCalls.release)

StepResult: TypeAlias = int | tuple[int, bool]
"""A revision, whether a job was deleted, or a job's ID and, if it has a key, whether it is new."""


class Step(NamedTuple):
    """One command of a transaction. Members decode it with `transactions.split_steps`."""

    kind: str
    name: bytes
    """The type and the name of the object."""
    command: str
    arguments: list[object]


def make_step(call: CommandType[A, object], name: bytes, arguments: A) -> Step:
    """Return the step of a transaction that applies a command to the object `name`."""
    return Step(call.kind, name, call.name, [*arguments])


class TransactionCalls:
    """Implemented in `state.transactions`. The permissions apply to the names in the steps."""

    kind = "transactions"
    probe: QueryType[tuple[()], None] = QueryType(Need.ANYONE, level=6)
    commit: CommandType[tuple[list[Wire[Step]]], list[list[StepResult]]] = CommandType(level=6)
    commit_in_turn: CommandType[
        tuple[list[Wire[Step]], dict[bytes, list[object]], list[object]],
        tuple[list[list[StepResult]], tuple[int, bytes, StoredKey, int, int, bool] | None],
    ] = CommandType(level=7)
    """Also takes each `KeyAccess` and a `TurnRequest`. Returns results, or a `CommitRefusal`."""


# -- The tables of the catalog ---------------------------------------------------------------------

HolderRow: TypeAlias = tuple[int, bytes, int, int, bool, str, str]
"""A `LockHolder` whose value has not been decoded."""
LockRow: TypeAlias = tuple[bytes, int, bool, list[HolderRow], int]
"""A lock's name, its permits, whether it is shared, its holders and its number of waiters."""


class LockCalls:
    """Implemented by `LockTable` and in `server.queries.locks`."""

    kind = "locks"
    grant: QueryType[tuple[int, int], int] = QueryType(Need.WRITE)
    passed: QueryType[tuple[int, int], bool] = QueryType(Need.WRITE)
    holders: QueryType[tuple[()], list[HolderRow]] = QueryType(Need.READ)
    watch: QueryType[tuple[list[int] | None], tuple[list[int], list[HolderRow]]] = QueryType(
        Need.READ
    )
    list_: QueryType[tuple[bytes], tuple[list[LockRow], bytes | None]] = QueryType(Need.ANYONE)

    enter: CommandType[tuple[TicketNumber, int, bool, bytes, bool], FencingToken | None] = (
        CommandType()
    )
    """`number`, `permits`, `is_shared`, `value` and `waits`."""
    arrive: CommandType[tuple[TicketNumber, int], bool] = CommandType()
    """`number`, and the `count` of parties that opens the barrier."""
    leave: CommandType[tuple[TicketNumber], None] = CommandType()
    break_: CommandType[tuple[bool], bool] = CommandType(Need.ADMIN)
    """Whether to remove the holders, instead of telling them to stop."""


class TurnCalls:
    """Implemented by `TurnTable` and in `server.queries.turns`. They reveal no name or key."""

    kind = "turns"
    wait: QueryType[tuple[int, int], int] = QueryType(Need.ANYONE, level=7)

    leave: CommandType[tuple[TicketNumber], None] = CommandType(Need.ANYONE, level=7)
    dissolve: CommandType[tuple[TicketNumber, int], None] = CommandType(Need.ANYONE, level=7)
    """The caller's ticket, and the `serial` of the head of its line."""


class LeaseCalls:
    """Implemented by `Lessor`, which checks who owns a lease, and in `server.queries.locks`."""

    kind = "leases"
    get: QueryType[tuple[LeaseId], float | None] = QueryType(Need.ANYONE)
    ended: QueryType[tuple[LeaseId], None] = QueryType(Need.ANYONE)
    sync: QueryType[tuple[()], None] = QueryType(Need.ANYONE)

    grant: CommandType[tuple[float], LeaseId] = CommandType(Need.ANYONE)
    renew: CommandType[tuple[LeaseId], float] = CommandType(Need.ANYONE)
    revoke: CommandType[tuple[LeaseId], bool] = CommandType(Need.ANYONE)
    close: CommandType[tuple[()], None] = CommandType(Need.ANYONE)


class ObjectCalls:
    """Implemented by `Catalog`."""

    kind = "objects"
    delete: CommandType[tuple[()], bool] = CommandType()


class AdminCalls:
    """Implemented in `server.queries`. `store` has the methods of `replication.admin.REQUESTS`."""

    kind = "admin"
    store: QueryType[tuple[str, tuple[object, ...], float | None], bytes] = QueryType(Need.ANYONE)
    ring: QueryType[tuple[bool], bytes] = QueryType(Need.ANYONE)
    overview: QueryType[tuple[()], bytes] = QueryType(Need.ANYONE)
