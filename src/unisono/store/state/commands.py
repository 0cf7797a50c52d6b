"""How the state implements the calls that `wire.calls` declares, and how a member runs them.

A *command* is a method that every member executes in log order. A *query* is one that a single
member answers from its own state. A decorator ties each to its declaration, and has mypy compare
their types.

A client's write is a *batch* of commands for one object. It is encoded as *runs*: the name of a
command, its number of arguments (the *width*), and the arguments of all its calls in one flat list.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import chain
from typing import (
    ClassVar,
    Final,
    NamedTuple,
    NoReturn,
    TypeVar,
    TypeVarTuple,
    get_type_hints,
)

from msgspec import Struct

from unisono._base.errors import QuotaExceeded, UsageError, WireError
from unisono._base.local_errors import LOCAL_ERRORS
from unisono.replication.levels import RAISE_ADVICE
from unisono.store.state.lease_records import LeaseRecord
from unisono.store.state.leases import LeaseTable, ObjectLeases
from unisono.store.state.operations import Tick
from unisono.store.state.timers import Timers
from unisono.store.state.tracked_values import CLOSED_UNDO_LOG, Collection, Journal, Tracked
from unisono.store.wire.calls import CommandType, Declaration, LockCalls, Need, QueryType
from unisono.store.wire.import_rows import HEAD_BYTES, Valued, join_value
from unisono.store.wire.keys import StoredKey
from unisono.store.wire.payloads import Failure, Run, split_run, split_runs
from unisono.store.wire.plain_values import are_atom_types, decode, decode_unchecked, encode

S = TypeVar("S")
R = TypeVar("R")
Ts = TypeVarTuple("Ts")

QUOTA_MESSAGE: Final = (
    "the cluster's memory quota is used up: delete data or objects, or raise it with "
    "`unisono admin quota`"
)
NAME_CHARS_MAX: Final = 200
BATCH_GROWTH_BYTES_MAX: Final = 32 * 2**20
"""More than one batch can add to an object."""
_DECLARATION: Final = "_unisono_declaration"
"""The attribute in which a decorator leaves its `CommandSpec` or `QuerySpec`."""


# -- implementing commands and queries -------------------------------------------------------------


class CommandContext(Struct, gc=False):
    """The deterministic inputs that accompany a command's arguments."""

    index: int
    """The log index of the entry that is being executed."""
    token_base: int
    """The offset from log indexes to fencing tokens."""
    lease: int = 0
    """The ID of the caller's session, or 0 if it has none."""
    time: int = 0
    """The entry's `WallTime`, or 0 if it has none."""
    is_full: bool = False
    """Whether the memory quota was used up when the command began."""
    last_job: int = 0
    """The highest ID that any queue had given to a job before the batch."""
    creation_bytes: int = 0
    """What an object that does not exist yet is charged once a command changes it."""
    keys_named: int = 0
    """The number of keys that the batch has passed to a `Dict` so far."""
    keys_swept: int = 0
    """The number of keys that it has removed without naming them."""
    keys_evicted: int = 0
    """The number of keys that have made room for its writes."""
    refusal: str = QUOTA_MESSAGE
    """The error message for growth while `is_full` is set."""
    level: int = 0
    """The cluster's format level. It is 0 during a tick or the end of a lease."""
    is_rehearsal: bool = False
    """Whether the command runs only to see if it would succeed."""

    def require_room(self, growth: int) -> None:
        """Raise QuotaExceeded if the object is about to grow although the quota is used up."""
        if self.is_full and growth > 0:
            raise QuotaExceeded(self.refusal)


class CommandSpec(NamedTuple):
    """A method that `command` has marked."""

    function: Callable[..., object]
    call: Declaration
    bulk: Callable[..., Sequence[object]] | None


class QuerySpec(NamedTuple):
    """A method that `query` or `clock_query` has marked."""

    function: Callable[..., object]
    call: Declaration
    reads_clock: bool


class TableCommandSpec(NamedTuple):
    """A method that `table_command` has marked."""

    function: Callable[..., object]
    call: Declaration
    types: tuple[type, ...]


TABLE_COMMANDS: Final[dict[tuple[str, str], TableCommandSpec]] = {}
"""By kind and name."""


def command(
    call: CommandType[tuple[*Ts], R], *, bulk: Callable[..., Sequence[R]] | None = None
) -> Callable[[Callable[[S, *Ts], R]], Callable[[S, *Ts], R]]:
    """Mark a method of an object as a command.

    It must be deterministic, and must validate its arguments. If it raises, its changes are rolled
    back and the client gets the exception. One of the `LOCAL_ERRORS` stops the member instead.

    Args:
        call: Its declaration.
        bulk: A faster replacement for a run of consecutive calls. It receives one list per
            parameter, and returns their results. If it raises, the calls run individually.
    """
    assert call.needs is Need.WRITE, "the gateway authorizes a batch without decoding it"
    return partial(_mark, CommandSpec, call, bulk)


def query(
    call: QueryType[tuple[*Ts], R],
) -> Callable[[Callable[[S, *Ts], R]], Callable[[S, *Ts], R]]:
    """Mark a method of an object as a query, which runs after a read barrier.

    It must validate its arguments, change nothing, and return a plain value of bounded size.
    """
    return partial(_mark, QuerySpec, call, False)


def clock_query(
    call: QueryType[tuple[*Ts], R],
) -> Callable[[Callable[[S, float, *Ts], R]], Callable[[S, float, *Ts], R]]:
    """Mark a `query` that first takes the member's estimate of the logical clock, in ms."""
    return partial(_mark, QuerySpec, call, True)


def _mark(spec: Callable[..., object], call: Declaration, option: object, function: S) -> S:
    setattr(function, _DECLARATION, spec(function, call, option))
    return function


def table_command(
    call: CommandType[tuple[*Ts], R],
) -> Callable[
    [Callable[[S, LeaseRecord, bytes, *Ts], R]], Callable[[S, LeaseRecord, bytes, *Ts], R]
]:
    """Mark a command of the catalog's own tables, which first takes the session and the name.

    Its arguments are checked against its annotations, which must therefore be classes and never
    change. Nothing rolls it back, so it may raise only before its first change.
    """

    def register(
        function: Callable[[S, LeaseRecord, bytes, *Ts], R],
    ) -> Callable[[S, LeaseRecord, bytes, *Ts], R]:
        _session, _name, *types, _result = get_type_hints(function).values()
        TABLE_COMMANDS[call.kind, call.name] = TableCommandSpec(function, call, (*types,))
        return function

    return register


# -- running them ----------------------------------------------------------------------------------

_TICKETS: Final = range(2**63)


def find_table_command(
    kind: str, name: str, arguments: tuple[object, ...], level: int
) -> Callable[..., object]:
    """Return the method for a call. Raises UsageError, whose text is fixed: sessions store it."""
    spec = TABLE_COMMANDS.get((kind, name))
    if spec and spec.call.level > level:
        spec = None
    if kind == LockCalls.kind:
        if spec and (*map(type, arguments),) == spec.types and arguments[0] in _TICKETS:
            return spec.function
        raise UsageError(f"malformed lock command {name!r:.40}")
    if spec and len(arguments) == len(spec.types) and all(map(isinstance, arguments, spec.types)):
        return spec.function
    raise UsageError(f"malformed {kind.removesuffix('s')} command {name[:40]!a}")


class ObjectState(Tracked):
    """One replica of an object. Each built-in type is a subclass."""

    __slots__ = ("_context", "_parts", "leases", "timers")
    kind: ClassVar[str]
    """The name of the type, as clients and snapshots state it."""
    commands: ClassVar[dict[str, CommandSpec]] = {}
    queries: ClassVar[dict[str, QuerySpec]] = {}
    _context: CommandContext
    _staged = b""
    """The head of a value that is being imported. It is in the image only in the meantime."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        specs = [getattr(each, _DECLARATION, None) for each in vars(cls).values()]
        cls.commands = cls.commands | {s.call.name: s for s in specs if type(s) is CommandSpec}
        cls.queries = cls.queries | {s.call.name: s for s in specs if type(s) is QuerySpec}

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        """Create an empty object, whose changes and timers are numbered above `floor`."""
        super().__init__(Journal())
        self.leases = ObjectLeases(leases)
        self.timers: Timers[StoredKey] | Timers[int] | None = None
        self._parts: tuple[Tracked, ...] = ()
        """The objects that hold the rest of its state, and share its journal."""

    @classmethod
    def list_commands(cls, level: int) -> list[str]:
        """Return the names of the commands at `level`. There are none if the type is newer."""
        return sorted(name for name, spec in cls.commands.items() if spec.call.level <= level)

    def run_commands(
        self, context: CommandContext, runs: Iterable[Run], level: int, room_bytes: int
    ) -> list[object]:
        """Execute commands, and return a result or a `Failure` for each.

        Args:
            context: The inputs of the commands.
            runs: The calls.
            level: The cluster's format level.
            room_bytes: What is left of the memory quota.
        """
        results: list[object] = []
        context.level = level
        object.__setattr__(self, "_context", context)  # it needs no undo record
        if room_bytes < BATCH_GROWTH_BYTES_MAX:
            runs = self._split_near_quota(runs, room_bytes)
        journal = self._journal
        journal.undo = []
        try:
            for name, width, flat in runs:
                spec = self.commands.get(name)
                if spec is None or spec.call.level > level:  # each call's error repeats the name
                    spec = CommandSpec(partial(_refuse, name[:NAME_CHARS_MAX]), CommandType(), None)
                if len(flat) == width > 0:  # the usual case, a single call
                    calls: Iterable[Sequence[object]] = (flat,)
                else:
                    bulk_results = self._run_in_bulk(spec, width, flat)
                    if bulk_results is not None:
                        results += bulk_results
                        continue
                    calls = split_run(width, flat)
                for arguments in calls:
                    try:
                        results.append(spec.function(self, *arguments))
                    except LOCAL_ERRORS:
                        raise  # the other members execute the command
                    except Exception as error:  # noqa: BLE001  # re-raised in the caller
                        results.append(self._roll_back(error))
                    journal.undo.clear()
        finally:
            journal.undo = CLOSED_UNDO_LOG
        return results

    def rehearse(self, context: CommandContext, check: Callable[[], object]) -> None:
        """Call a function that runs commands, and undo all of them whether or not it raises.

        This also restores the counters that have no undo records.
        """
        object.__setattr__(self, "_context", context)
        saved = [(fields, fields.copy()) for fields in map(vars, self.parts)]
        self._journal.undo = []
        try:
            check()
        except LOCAL_ERRORS:
            self._journal.undo.clear()  # undoing half a change could raise an error that hides this
            raise
        finally:
            self._journal.roll_back()
            self._journal.undo = CLOSED_UNDO_LOG
            self.leases.marked.clear()
            for fields, values in saved:
                fields.update(values)

    def _split_near_quota(self, runs: Iterable[Run], room_bytes: int) -> Iterator[Run]:
        """Yield a run for each command, and check the quota as if it had been sent alone."""
        context = self._context
        size_max = self.measure() + room_bytes
        empty = [*self.snapshot()] if context.creation_bytes else None
        for name, arguments in split_runs(runs):
            context.is_full = self.measure() >= size_max
            yield name, len(arguments), [*arguments] or [None]
            if context.creation_bytes and [*self.snapshot()] != empty:
                size_max -= context.creation_bytes  # from here on, the object exists
                context.creation_bytes = 0

    def _run_in_bulk(
        self, spec: CommandSpec, width: int, flat: list[object]
    ) -> Sequence[object] | None:
        """Run many calls as one and return their results, or None if they have to run singly."""
        if spec.bulk is None or not 0 < width < len(flat):
            return None
        try:
            results = spec.bulk(self, *(flat[column::width] for column in range(width)))
        except LOCAL_ERRORS:
            raise  # it may have interrupted a change that cannot be undone
        except Exception:  # noqa: BLE001  # the individual call raises it again
            self._journal.roll_back()
            return None
        self._journal.undo.clear()
        return results

    def _roll_back(self, error: Exception) -> Failure:
        self._journal.roll_back()
        # The frames would keep the whole batch in memory.
        error.__traceback__ = None
        error.__context__ = None
        error.__cause__ = None
        return Failure(error)

    def _stage(self, head: bytes) -> None:
        """Keep the first bytes of a value that is too large for one request, until `_unstage`."""
        if type(head) is not bytes or len(head) != HEAD_BYTES:
            raise UsageError("the rows of the import are malformed")
        self._context.require_room(HEAD_BYTES)
        vars(self)["_staged"] = head

    def _unstage(self, rows: list[Valued]) -> list[Valued]:
        """Return the rows of an import with their whole values. Raises UsageError."""
        if not any(row.digest for row in rows):
            return rows
        return [*map(partial(join_value, vars(self).pop("_staged", b"")), rows)]

    # -- changes that no client asks for -----------------------------------------------------------

    @contextmanager
    def _changing(self, index: int, token_base: int, time: int = 0) -> Iterator[None]:
        """Allow changes, as a command could make them. Nothing rolls them back."""
        self._context = CommandContext(index, token_base, time=time)
        self._journal.undo = []
        try:
            yield
        finally:
            self._journal.undo = CLOSED_UNDO_LOG

    def tick(self, tick: Tick, member: bytes, index: int, token_base: int) -> None:
        """Advance the clock of an object that has `timers`, and handle those that run out."""
        assert self.timers is not None
        with self._changing(index, token_base, tick.time_ns // 10**9):
            self._advance_timers(tick, member.hex(), token_base + index)

    def end_lease(
        self, lease: int, count_max: int, index: int, token_base: int, time: int = 0
    ) -> int:
        """Remove up to `count_max` holdings of an ended lease, and return how many there were."""
        with self._changing(index, token_base, time):
            return self._remove_holdings(lease, count_max)

    # -- what a type overrides ---------------------------------------------------------------------

    @abstractmethod
    def export(self) -> object:
        """Return the contents as plain values, or an iterator over them."""

    def measure(self) -> int:
        """Return the approximate memory of the contents, in constant time."""
        return 0

    def check_invariants(self) -> None:
        """Assert that the sizes and indexes agree with the contents, also after a rollback."""

    def find_last_number(self) -> int:
        """Return the highest revision or timer serial, which the floor has to exceed."""
        return 0

    def list_leases(self) -> list[int]:
        """Return the leases for which `has_lease` is true."""
        return []

    def has_lease(self, lease: int) -> bool:
        """Return True if anything in the object is attached to `lease`."""
        return False

    def _remove_holdings(self, lease: int, count_max: int) -> int:
        return 0

    def _advance_timers(self, tick: Tick, member: str, tick_id: int) -> None:
        """Call `Timers.advance`, and replace or cancel each of the timers that have run out."""
        raise NotImplementedError

    # -- images ------------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return an image of the object as of this call, even if it changes afterwards.

        The first record has the attributes of each part. The pages of their tables follow.
        """
        images = [each.snapshot(*label) for label, each in self.list_collections()]
        return chain([encode(self.list_fields())], *images)

    @property
    def parts(self) -> tuple[Tracked, ...]:
        """The object itself, and those that hold the rest of its state."""
        return self, *self._parts

    def list_fields(self) -> list[dict[str, object]]:
        """Return the attributes of each part that are not collections."""
        return [
            {name: each for name, each in fields.items() if not isinstance(each, Collection)}
            for fields in map(vars, self.parts)
        ]

    def list_collections(self) -> list[tuple[tuple[int, str], Collection]]:
        """Return the collections that are not empty, each with its part's number and its name."""
        return [
            ((part, name), each)
            for part, fields in enumerate(map(vars, self.parts))
            for name, each in fields.items()
            if isinstance(each, Collection) and each
        ]

    def load(self) -> "ImageLoader":
        """Return a loader that puts an image into this object, which must be new."""
        return ImageLoader(self.parts)


class ImageLoader:
    """Loads the result of `ObjectState.snapshot` record by record."""

    def __init__(self, parts: tuple[Tracked, ...]) -> None:
        self._parts = parts
        self._has_head = False

    def add(self, record: bytes) -> None:
        """Load the next record. Raises WireError if it is malformed."""
        try:
            if self._has_head:
                self._add_page(*decode_unchecked(record))
            else:
                self._add_head(decode(record))
        except (ValueError, TypeError, LookupError, AttributeError, UsageError) as error:
            raise WireError(f"malformed object image: {error!r}") from error

    def _add_head(self, head: list[dict[str, object]]) -> None:
        # Attributes that the image's release did not have keep their values from `__init__`.
        self._has_head = True
        for part, values in zip(self._parts, head, strict=True):
            if not are_atom_types(map(type, values.values())):
                raise TypeError("an attribute is not an atom")
            vars(part).update(values)

    def _add_page(self, part: int, name: str, entries: object, *fields: object) -> None:
        if type(entries) is not list or {*map(type, entries)} != {bytes}:
            raise TypeError("the entries are not a list of bytes")
        vars(self._parts[part])[name].load(entries, *fields)
        self._parts[part].index_loaded(name, entries)


def _refuse(name: str, *_arguments: object) -> NoReturn:
    """Raise the same error as a release that lacks the command, since sessions store it."""
    raise UsageError(f"command {name} is not available in all replicas yet: {RAISE_ADVICE}")
