"""The base class and decorators for replicated objects.

Commands run in every replica in the same order. To keep them deterministic, the time, the random
seed and the writer's identity are sent along with their arguments. `command_machine` executes
commands, and `unisono.replicated._client.class_calls` sends them.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import cached_property, wraps
from itertools import islice
from random import Random
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Concatenate,
    Final,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    cast,
)

from msgspec import Struct

from unisono._base.errors import QuotaExceeded, UsageError
from unisono._base.event import event
from unisono._base.ids import SECOND
from unisono.replicated._state.arguments import find_schemas, flatten_arguments
from unisono.replicated._state.calls import Call, Command
from unisono.replicated._state.leases import NO_LEASES, ObjectLeases
from unisono.replicated._state.plain_values import ATOMS, copy_plain
from unisono.replicated._state.structured import Schema
from unisono.replicated._state.tracked_values import ABSENT, Journal

if TYPE_CHECKING:
    from unisono.replicated._log.protocol.log import ViewRecord

S = TypeVar("S", bound="Replicated")
P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C", bound=Callable[..., Awaitable[Any]])

COMMAND_ATTRIBUTE: Final = "_unisono_command"
"""The attribute of a command wrapper that holds the undecorated function."""
QUERY_ATTRIBUTE: Final = "_unisono_query"
"""The attribute that marks a function as a query."""
TOGETHER_ATTRIBUTE: Final = "_unisono_together"
"""The attribute of a command wrapper that holds its bulk implementation."""
ITEMS_SHOWN_MAX: Final = 10
QUOTA_MESSAGE: Final = (
    "the cluster's memory quota is used up: delete data or objects, or raise it with "
    "`unisono admin quota`"
)
_NOT_OPEN: Final = "the object is not open: use `await cluster.open(name, {})`"


@event
class Change:
    """A command that has been applied, as yielded by `Replicated.changes`.

    Attributes:
        command: The method's name, or `"copied"` if a state transfer replaced the whole object.
        arguments: The command's positional arguments.
        result: The command's return value.
        writer: The node ID and process ID of the caller, or None for a state transfer.

    Example:
        >>> class Visits(unisono.Replicated):
        ...     total = 0
        ...
        ...     @unisono.command
        ...     def add(self, count):
        ...         self.total += count
        ...         return self.total
        >>> visits = await cluster.mirror("mirrored visits", Visits)
        >>> changes = visits.changes()
        >>> await visits.add(2)
        2
        >>> await anext(changes)
        Change(command='add', arguments=(2,), result=2, writer=...)
    """

    command: str
    arguments: tuple[Any, ...] = ()
    result: Any = None
    writer: tuple[int, int] | None = None


class CommandContext(Struct, gc=False):
    """The deterministic inputs that accompany a command's arguments."""

    writer: tuple[int, int]
    writer_name: str
    """The writer's client ID in hex, which is new each time its member starts."""
    time_ns: int
    seed: int
    index: int
    """The log index of the entry that is being executed."""
    token_base: int
    """The offset from log indexes to fencing tokens."""
    number: int = 0
    """The number of the batch, which increases with each one that the writer sends."""
    is_full: bool = False
    """Whether the memory quota was used up when the batch began."""
    lease: int = 0
    """The ID of the caller's session, or 0 if it has none."""
    leases: ObjectLeases = NO_LEASES
    """The lease table. Only built-in types may use it."""
    room_bytes: int | None = None
    """What was left of the memory quota when the batch began, if there is a quota."""
    creation_bytes: int = 0
    """What a built-in object that does not exist yet is charged once a command changes it."""
    keys_named: int = 0
    """The number of keys that the batch has passed to a `Dict` so far."""
    keys_swept: int = 0
    """The number of keys that it has removed without naming them."""


class Driver(Protocol):
    """The interface through which an open object reaches its replica group."""

    @property
    def is_synced(self) -> bool:
        """Whether the replica is in sync and quorate."""

    def submit(self, name: str, arguments: tuple[Any, ...]) -> Call[Any]:
        """Queue a command and return an awaitable for its result."""

    async def catch_up(self) -> None:
        """Wait until the replica has applied every command committed before this call."""

    async def wait_until(self, condition: Callable[[], Any]) -> Any:
        """Wait until `condition()` is true for the local replica, and return its value."""

    def changes(self) -> AsyncIterator[Change]:
        """Return an iterator over the commands applied from now on."""


class Link:
    """An object's runtime attachments, which are not part of its replicated state."""

    __slots__ = (
        "context",
        "driver",
        "indexes",
        "journal",
        "random",
    )

    def __init__(self) -> None:
        self.journal = Journal()
        self.driver: Driver | None = None
        self.context: CommandContext | None = None
        self.random: Random | None = None
        self.indexes: Any = None
        """What a `Dict` derives from its state. Its `load` method sees the items of an image."""


def command(
    function: Callable[Concatenate[S, P], R],
) -> Command[P, R]:
    """Mark a method as a command, which runs in every replica in the same order.

    A command must be deterministic. It may use the object, its arguments, `self.now`, `self.random`
    and `self.writer`, but not clocks, files, string hashes or set iteration order.

    Calling a command submits it and returns a coroutine for its return value. If the method raises,
    its changes are rolled back and only the caller sees the exception. A call that is cancelled
    after it has been sent may still be applied.

    Arguments and the result are plain values. An argument may also be a dataclass, a pydantic model
    or another record, or an enum member, if the parameter's annotation names its class.

    Args:
        function: A synchronous method without keyword-only parameters.

    Returns:
        A method that submits the command.

    Raises:
        UsageError: If `function` is a coroutine function or has keyword-only parameters.
    """
    name = function.__name__
    _check_method("command", function)
    flatten = create_flattener(function)

    @wraps(function)
    def submit(self: S, *arguments: Any, **kwargs: Any) -> Call[R]:
        link = self._link
        if link.context is not None:
            hint = "move the shared code into a method without @command"
            raise UsageError(f"cannot call command {name} from another command: {hint}")
        if link.driver is None:
            raise UsageError(_NOT_OPEN.format(type(self).__name__))
        return link.driver.submit(name, flatten(arguments, kwargs))

    setattr(submit, COMMAND_ATTRIBUTE, function)
    return cast("Command[P, R]", submit)


def query(function: Callable[Concatenate[S, P], R]) -> Command[P, R]:
    """Mark a read-only method as a query, which a member that hosts the class runs for its clients.

    A query is awaited like a command, and is linearizable, also on a mirror. It runs in only one
    replica, so it need not be deterministic. It cannot change the object. Its arguments and result
    follow the rules of `command`. The object's own methods call it directly, without `await`.

    Args:
        function: A synchronous method without keyword-only parameters.

    Returns:
        The marked method.

    Raises:
        UsageError: If `function` is a coroutine function or has keyword-only parameters.
    """
    _check_method("query", function)
    setattr(function, QUERY_ATTRIBUTE, True)
    return cast("Command[P, R]", function)


def _check_method(role: str, function: Callable[..., Any]) -> None:
    label = f"{role} {function.__name__}"
    parameters = inspect.signature(function).parameters.values()
    if inspect.iscoroutinefunction(function):
        raise UsageError(f"{label} cannot be a coroutine function: use `def`, not `async def`")
    if any(each.kind in (each.KEYWORD_ONLY, each.VAR_KEYWORD) for each in parameters):
        raise UsageError(f"{label} cannot have keyword-only parameters or **kwargs")
    if hasattr(function, COMMAND_ATTRIBUTE) or hasattr(function, QUERY_ATTRIBUTE):
        raise UsageError(f"{label} is marked twice: use either @command or @query")


def create_flattener(
    function: Callable[..., Any],
) -> Callable[[tuple[Any, ...], dict[str, Any]], tuple[Any, ...]]:
    """Return a function that puts a call's arguments into the form in which they are sent."""
    signature = inspect.signature(function)
    schemas: dict[int, Schema] | None = None  # the annotations may name classes defined later

    def flatten(arguments: tuple[Any, ...], keywords: dict[str, Any]) -> tuple[Any, ...]:
        nonlocal schemas
        if keywords:
            arguments = _to_positional(signature.bind(None, *arguments, **keywords))[1:]
        if schemas is None:
            schemas = find_schemas(function)
        return flatten_arguments(schemas, arguments) if schemas else arguments

    return flatten


def _to_positional(bound: inspect.BoundArguments) -> tuple[Any, ...]:
    """Return a call's arguments. Trailing defaults are omitted, since they need not be plain."""
    if not bound.kwargs:
        return bound.args
    last = next(reversed(bound.kwargs))
    bound.apply_defaults()
    return bound.args[: [*bound.signature.parameters].index(last) + 1]


def together(function: Callable[..., list[Any] | None]) -> Callable[[C], C]:
    """Attach a bulk implementation to a command. Apply above `@command`.

    `function` replaces a run of consecutive calls and receives one list per parameter. It returns
    their results, as plain values outside the object, or None if they have none. If it raises, the
    calls are executed individually.
    """

    def mark(submit: C) -> C:
        setattr(submit, TOGETHER_ATTRIBUTE, function)
        return submit

    return mark


class Replicated:
    """The base class for an application's own replicated objects.

    A subclass keeps its state in attributes that hold plain values: None, bool, int, float, str,
    bytes, dates and times, UUID, Decimal, and lists, tuples and dicts of these. Only methods marked
    with `command` may change them. `__init__` takes no arguments.

    `Cluster.open` returns a proxy for an object that the members host. It offers the commands, and
    the methods marked with `query`. `Cluster.mirror` keeps a replica in this process, and also
    offers the attributes, the other methods, and `latest`, `until`, `changes` and `close_mirror`.

    Processes can share an object if they agree on the class name, the declared version and the
    signatures of the commands that they have in common. A new command becomes available once every
    host and mirror of the object has it. To change a signature, stop all processes and raise
    the version, as in `class Stock(Replicated, version=2)`.

    Besides its own exceptions, any command can raise `UsageError` if an argument is not a plain
    value, `ClusterError` with code TOO_BIG or QUEUE_FULL, `QuotaExceeded`, `LeaseLost` inside a
    lock that has moved, `Unavailable` if it was not applied, and `CommitUnknown` if it may have
    been. A replica whose commands had other effects than elsewhere raises `Diverged`.

    Example:
        >>> class Seats(unisono.Replicated):
        ...     def __init__(self):
        ...         self.free = 10
        ...
        ...     @unisono.command
        ...     def book(self, count):
        ...         if count > self.free:
        ...             raise ValueError("sold out")
        ...         self.free -= count
        ...
        ...     @unisono.query
        ...     def count_free(self):
        ...         return self.free
        >>> seats = await cluster.open("seats", Seats)
        >>> await seats.book(4)
        >>> await seats.count_free()
        6
    """

    __slots__ = ("__dict__", "__weakref__", "_link")
    _version: ClassVar[int | None] = None
    _stored_name: ClassVar[str] = "Replicated"
    _link: Link

    def __init_subclass__(
        cls, *, version: int | None = None, stored_name: str = "", **kwargs: Any
    ) -> None:
        super().__init_subclass__(**kwargs)
        cls._version, cls._stored_name = version, stored_name or cls.__name__
        for name in dir(cls):
            if isinstance(inspect.getattr_static(cls, name, None), cached_property):
                raise UsageError(
                    f"{cls.__name__}.{name} would change the object outside a command: use "
                    "@property instead of @cached_property"
                )

    def __new__(cls, *_arguments: Any, **_kwargs: Any) -> Self:
        """Create the object with an open journal, so that `__init__` can set attributes."""
        self = super().__new__(cls)
        link = Link()
        link.journal.open()
        object.__setattr__(self, "_link", link)
        return self

    def __setattr__(self, name: str, value: Any) -> None:
        if name in _RESERVED:
            raise UsageError(f"attribute {name!r} is reserved by Replicated: choose another name")
        if type(name) is not str:  # a StrEnum member, for example
            name = str.__str__(name)
        journal, fields = self._link.journal, self.__dict__
        journal.undo.append((fields, name, fields.get(name, ABSENT)))
        new = value
        if type(value) not in ATOMS:
            new = journal.adopt(value, None, (name,))
            value = copy_plain(new)
        journal.trace += (name, value)
        fields[name] = new

    def __delattr__(self, name: str) -> None:
        journal, fields = self._link.journal, self.__dict__
        if name not in fields:
            raise AttributeError(name)
        journal.undo.append((fields, name, fields[name]))
        journal.trace.append(name)
        del fields[name]

    def __repr__(self) -> str:
        values = (f"{name.lstrip('_')}={_shorten(value)}" for name, value in vars(self).items())
        return f"{type(self).__name__}({', '.join(values)})"

    # -- inside commands ---------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """The caller's wall-clock time, in seconds since the epoch. Available only in commands."""
        return self._context.time_ns / SECOND

    @property
    def random(self) -> Random:
        """A random number generator seeded identically in all replicas. Available only in commands.

        Every member of the group knows the seed, so do not use it for secrets.
        """
        context, link = self._context, self._link
        if link.random is None:
            link.random = Random(context.seed)  # not for cryptographic use
        return link.random

    @property
    def writer(self) -> tuple[int, int]:
        """The node ID and process ID of the command's caller. Available only in commands."""
        return self._context.writer

    @property
    def _context(self) -> CommandContext:
        if self._link.context is None:
            raise UsageError("`now`, `random` and `writer` are available only inside a command")
        return self._link.context

    def _on_members(self, names: frozenset[str]) -> None:
        """Handle a membership change, like a command. `names` holds the remaining writers."""

    def _on_view(self, index: int, view: ViewRecord) -> None:
        """Handle a view record, before `_on_members`. Only built-in types receive this call."""

    def _start_after(self, number: int) -> None:
        """Make a new built-in object hand out only revisions and IDs above `number`."""

    def _find_last_number(self) -> int:  # for overrides
        """Return the highest revision or ID that a built-in object has handed out."""
        return 0

    def _list_leases(self) -> list[int]:  # for overrides
        """Return the leases for which `_has_lease` is true."""
        return []

    def _has_lease(self, lease: int) -> bool:  # for overrides
        """Return True if anything in a built-in object is attached to `lease`."""
        return False

    def _end_lease(self, lease: int, count_max: int) -> int:  # for overrides
        """Remove up to `count_max` holdings of an ended lease, and return how many there were."""
        return 0

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:  # for overrides
        """Return the approximate memory of a built-in type's attributes, in constant time."""
        return 0

    def _require_room(self, growth: int) -> None:
        """Raise QuotaExceeded if a built-in type is about to grow although the quota is used up."""
        if growth > 0 and self._context.is_full:
            raise QuotaExceeded(QUOTA_MESSAGE)

    # -- on a mirror -------------------------------------------------------------------------------

    @property
    def is_synced(self) -> bool:
        """Whether the replica is healthy, and its member has a majority."""
        return self._driver.is_synced

    async def latest(self) -> Self:
        """Wait until the local replica has applied every command committed before this call.

        A read that follows with no `await` in between is linearizable, as in `(await
        stock.latest())["apples"]`. Other reads are instant but may be stale.

        Returns:
            This object.

        Raises:
            Diverged: If one of those commands had other effects here than in the other replicas.
            Unavailable: If that cannot be confirmed before the deadline.
            UsageError: If the object is not open, or belongs to another event loop.
        """
        await self._driver.catch_up()
        return self

    async def until(self, condition: Callable[[], R]) -> R:
        """Wait until a condition holds for the local replica.

        Args:
            condition: Called immediately and again after each change. Its exceptions propagate to
                the caller.

        Returns:
            The first true value that `condition` returns.

        Raises:
            UsageError: If the object is not open, or is closed while waiting.
        """
        found: R = await self._driver.wait_until(condition)
        return found

    def changes(self) -> AsyncIterator[Change]:
        """Return an async iterator that yields a `Change` for each successful command from now on.

        Raises:
            UsageError: If the object is not open. The iterator raises it when the object is closed
                or more than 100,000 changes are unread.
        """
        return self._driver.changes()

    async def close_mirror(self) -> None:
        """Stop following the object, as leaving `async with mirror` or closing the cluster does.

        Raises:
            UsageError: If this is not the result of `Cluster.mirror`.
        """
        raise UsageError("only the result of `cluster.mirror` can be closed")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close_mirror()

    @property
    def _driver(self) -> Driver:
        if self._link.driver is None:
            raise UsageError(_NOT_OPEN.format(type(self).__name__))
        return self._link.driver


def _shorten(value: Any) -> str:
    """Return the repr of `value`, truncating large containers."""
    omitted = len(value) - ITEMS_SHOWN_MAX if isinstance(value, dict | list) else 0
    if omitted <= 0:
        return repr(value)
    is_dict = isinstance(value, dict)
    head = dict(islice(value.items(), ITEMS_SHOWN_MAX)) if is_dict else value[:ITEMS_SHOWN_MAX]
    return f"{head!r} and {omitted} more"


_RESERVED: Final = frozenset(
    name
    for name, value in vars(Replicated).items()
    if isinstance(value, property) or callable(value)
) | {"_link", "_version"}
