"""Replicated objects: classes whose commands run in all copies, in the same order.

Interface:   `Replicated`, the base class; `command`, the decorator; `Change`, a command that ran.
Invariants:  a command gets time, random numbers and its writer with its arguments; an object that
             is not open takes no command.
See also:    `command_machine` runs the commands; `unisono.replicated._aio.objects` sends them.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import wraps
from itertools import islice
from random import Random
from typing import Any, ClassVar, Concatenate, Final, ParamSpec, Protocol, Self, TypeVar, cast

from unisono._base.errors import UsageError
from unisono._base.event import event
from unisono._base.ids import SECOND
from unisono.replicated._core.plain_values import ATOMS, copy_plain
from unisono.replicated._core.state import Member
from unisono.replicated._core.tracked_values import ABSENT, Journal

S = TypeVar("S", bound="Replicated")
P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C", bound=Callable[..., Awaitable[None]])

COMMAND_ATTRIBUTE: Final = "_unisono_command"
"""Of a method: the function that runs in all copies."""
TOGETHER_ATTRIBUTE: Final = "_unisono_together"
"""Of a command: the function that runs instead of many calls behind each other."""
ITEMS_SHOWN_MAX: Final = 10
_NOT_OPEN: Final = "open it first: `await node.replicated(name, {})`"


@event
class Change:
    """A command that has run, with its arguments, its result and who wrote it.

    `command` is `"copied"` when the whole object was replaced by another copy's.
    """

    command: str
    arguments: tuple[Any, ...] = ()
    result: Any = None
    writer: Member | None = None


@event
class CommandContext:
    """What comes with a command besides its arguments."""

    writer: Member
    writer_name: str
    """Differs between two replicas, even if one process has both after each other."""
    time_ns: int
    seed: int


class Driver(Protocol):
    """What an open object needs of its program."""

    @property
    def is_synced(self) -> bool:
        """Whether commands are carried out now."""

    def submit(self, name: str, arguments: tuple[Any, ...]) -> Awaitable[Any]:
        """Send a command."""

    async def catch_up(self) -> None:
        """Until this copy has all that was confirmed before the call, and nothing uncertain."""

    async def wait_until(self, condition: Callable[[], Any]) -> Any:
        """Until `condition()` is true here; its value."""

    def changes(self) -> AsyncIterator[Change]:
        """The commands that run from here on."""


class Link:
    """What belongs to an object, but not to its state."""

    __slots__ = ("context", "driver", "journal", "random")

    def __init__(self) -> None:
        self.journal = Journal()
        self.driver: Driver | None = None
        self.context: CommandContext | None = None
        self.random: Random | None = None


def command(
    function: Callable[Concatenate[S, P], R],
) -> Callable[Concatenate[S, P], Awaitable[R]]:
    """A method that changes the object: it runs in all copies, in the same order.

    It may use the object and its arguments, `self.now`, `self.random` and `self.writer`, and
    nothing else that could differ between processes: no clock, no files, no `hash()` of a string,
    no order of a set. Calling it returns an awaitable, which gives what the method returned. What
    it raises is raised by the call alone, and then nothing has changed. If the call is cancelled,
    the method can run nevertheless.
    """
    name = function.__name__
    parameters = inspect.signature(function).parameters.values()
    if inspect.iscoroutinefunction(function):
        raise UsageError(f"{name}: a command cannot wait: write `def`, not `async def`")
    if any(each.kind in (each.KEYWORD_ONLY, each.VAR_KEYWORD) for each in parameters):
        raise UsageError(f"{name}: a command has no parameters that are keywords only")

    @wraps(function)
    def submit(self: S, *arguments: P.args, **named: P.kwargs) -> Awaitable[R]:
        link = self._link
        if link.context is not None:
            what = "a command cannot wait for another one: move what both do into a method without"
            raise UsageError(f"{name}: {what} @command")
        if link.driver is None:
            raise UsageError(_NOT_OPEN.format(type(self).__name__))
        if named:
            bound = inspect.signature(function).bind(self, *arguments, **named)
            bound.apply_defaults()
            return link.driver.submit(name, bound.args[1:])
        return link.driver.submit(name, arguments)

    setattr(submit, COMMAND_ATTRIBUTE, function)
    return cast("Callable[Concatenate[S, P], Awaitable[R]]", submit)


def together(function: Callable[..., None]) -> Callable[[C], C]:
    """Before `@command`: `function` does what many calls do, with a list for each parameter.

    Such a command returns nothing. If `function` raises, the calls run one by one.
    """

    def mark(submit: C) -> C:
        setattr(submit, TOGETHER_ATTRIBUTE, function)
        return submit

    return mark


class Replicated:
    """An object with equal copies in several processes.

    Write a class with attributes of plain values (None, bool, int, float, str, bytes, and list,
    tuple and dict of these) and with methods that change them, marked by `@command`. Other methods
    read the local copy. `__init__` takes no arguments. Open it by `node.replicated(name, Class)`.

    All processes must run the same class; one with other code is refused. If two versions of your
    code may work together, say so with a number: `class Stock(Replicated, version=2)`. Then only
    the number has to be equal.

    For `writes="always"`, define `merge(self, other)`: it takes what another partition has changed.
    """

    __slots__ = ("__dict__", "__weakref__", "_link")
    _version: ClassVar[int | None] = None
    _link: Link

    def __init_subclass__(cls, *, version: int | None = None, **named: Any) -> None:
        super().__init_subclass__(**named)
        cls._version = version

    def __new__(cls, *_arguments: Any, **_named: Any) -> Self:
        """The attributes that `__init__` gives it are the first change."""
        self = super().__new__(cls)
        link = Link()
        link.journal.open()
        object.__setattr__(self, "_link", link)
        return self

    def __setattr__(self, name: str, value: Any) -> None:
        if name in _RESERVED:
            raise UsageError(f"{name}: every replicated object has this; choose another name")
        if type(name) is not str:  # of a StrEnum, for example
            name = str.__str__(name)
        journal, fields = self._link.journal, self.__dict__
        journal.undo.append((fields, name, fields.get(name, ABSENT)))
        new = value
        if type(value) not in ATOMS:
            new = journal.adopt(value, None)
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

    # -- in a command ------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """In a command: seconds since 1970 by the clock of who wrote it, the same in all copies."""
        return self._context.time_ns / SECOND

    @property
    def random(self) -> Random:
        """In a command: random numbers, the same in all copies. Anybody in the group knows them."""
        context, link = self._context, self._link
        if link.random is None:
            link.random = Random(context.seed)  # shared, so never a secret
        return link.random

    @property
    def writer(self) -> Member:
        """In a command: node and process that wrote it."""
        return self._context.writer

    @property
    def _context(self) -> CommandContext:
        if self._link.context is None:
            raise UsageError("only in a command: it comes with each of them")
        return self._link.context

    def _on_members(self, names: frozenset[str]) -> None:
        """Only replicas with these names are there from here on; runs as a command does."""

    # -- for programs ------------------------------------------------------------------------------

    @property
    def is_synced(self) -> bool:
        """Whether this copy is in step, with quorum: commands are carried out, not only kept."""
        return self._driver.is_synced

    async def latest(self) -> Self:
        """This object, as soon as it has everything that was confirmed before the call.

        What you read without an `await` in between is linearizable:
        `(await stock.latest()).count("apple")`. Other reads are local: they take no time, and can
        be a moment behind the other copies.
        """
        await self._driver.catch_up()
        return self

    async def until(self, condition: Callable[[], R]) -> R:
        """Wait until `condition()` is true of the local copy; returns its value."""
        found: R = await self._driver.wait_until(condition)
        return found

    def changes(self) -> AsyncIterator[Change]:
        """Every command that runs from now on and does not raise: `async for change in ...`."""
        return self._driver.changes()

    @property
    def _driver(self) -> Driver:
        if self._link.driver is None:
            raise UsageError(_NOT_OPEN.format(type(self).__name__))
        return self._link.driver


def _shorten(value: Any) -> str:
    """For people: the first items of a container, which can have millions."""
    left = len(value) - ITEMS_SHOWN_MAX if isinstance(value, dict | list) else 0
    if left <= 0:
        return repr(value)
    is_dict = isinstance(value, dict)
    some = dict(islice(value.items(), ITEMS_SHOWN_MAX)) if is_dict else value[:ITEMS_SHOWN_MAX]
    return f"{some!r} and {left} more"


_RESERVED: Final = frozenset(
    name
    for name, value in vars(Replicated).items()
    if isinstance(value, property) or callable(value)
) | {"_link", "_version"}
