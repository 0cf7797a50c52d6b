"""Calls to an object of an application's class, as both the asyncio and the blocking API make them.

Not every member can run such a class, so the result that a session remembers for a command is only
a `Ticket`, which locates the call in the object's history. Any replica of the object can redeem it.
A member that hosts the object does so before it replies.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, wraps
from itertools import count
from typing import Any, Final, NoReturn, Protocol, cast, get_origin
from weakref import WeakKeyDictionary

from unisono._base.errors import CommitUnknown, Diverged, UnisonoError, UsageError
from unisono.replicated._limits import CLIENT_COMMANDS_PER_BATCH_MAX
from unisono.replicated._state.class_tickets import Ticket, decode_ticket
from unisono.replicated._state.plain_values import ATOMS, decode_unchecked, encode, pack
from unisono.replicated._state.replicated_object import (
    COMMAND_ATTRIBUTE,
    QUERY_ATTRIBUTE,
    Replicated,
    create_flattener,
)

KIND: Final = "class"
HOSTED_KIND: Final = "hosted"
"""The kind of a proxy's writes, which only a member that hosts the object accepts."""
_NO_RESULT: Final = encode([None, None, None])


class Channel:
    """Sends one session's calls to one object, and tells the replicas which results to discard."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.batch_max = CLIENT_COMMANDS_PER_BATCH_MAX
        self._numbers = count()
        self._position = 0
        self._pending: dict[int, int] = {}
        """For each unfinished call, oldest first, an earlier position plus its lineage."""

    def begin(self) -> int:
        """Return the number of a new call, which must be passed to `end`."""
        number = next(self._numbers)
        self._pending[number] = self._position
        return number

    def send(
        self,
        session: Any,
        kind: str,
        cls: type[Replicated],
        command: str,
        arguments: tuple[Any, ...],
    ) -> Any:
        """Send a call that has begun through a session of either API. Its result is a `Ticket`."""
        try:
            collected = next(iter(self._pending.values()))
        except RuntimeError:  # another thread has changed the dict
            collected = 0
        call = cls._stored_name, cls._version, collected, command, *arguments
        window = 2 * self.batch_max if kind == HOSTED_KIND else 0  # members buffer 64 MiB
        return session.command(
            kind, self.name, "call", call, self._on_ticket, batch_max=self.batch_max, window=window
        )

    def _on_ticket(self, data: bytes) -> Ticket:
        ticket = decode_ticket(data)
        self._position = ticket.lineage + ticket.position
        return ticket

    def end(self, number: int) -> None:
        """Record that a call's result is no longer needed."""
        self._pending.pop(number, None)

    def fetch(self, session: Any, ticket: Ticket) -> Any:
        """Ask a host for the outcome of a ticket that came without one."""
        return session.read(KIND, self.name, "result", ticket[:-1])

    def query(
        self, session: Any, cls: type[Replicated], query: str, arguments: tuple[Any, ...]
    ) -> Any:
        """Let a host run a query."""
        call = cls._stored_name, cls._version, query, *arguments
        return session.read(KIND, self.name, "query", call, decode_outcome)


_channels: Final[WeakKeyDictionary[object, dict[str, Channel]]] = WeakKeyDictionary()


def find_channel(session: object, name: str) -> Channel:
    """Return the channel that all of a session's proxies and mirrors of an object share."""
    return _channels.setdefault(session, {}).setdefault(name, Channel(name))


def describe_lost_result(error: Exception) -> Exception:
    """Return the error for a command that has been committed, but whose ticket was of no use."""
    if isinstance(error, CommitUnknown | Diverged):
        return error
    return CommitUnknown(f"the command was committed, but its result is not available: {error}")


def check_class(declared: object) -> type[Replicated]:
    """Return a replicated class without its type arguments. Raises UsageError for anything else."""
    cls = get_origin(declared) or declared
    if not (isinstance(cls, type) and issubclass(cls, Replicated)):
        raise UsageError(f"expected a subclass of unisono.Replicated, got {declared!r}")
    return cls


# -- outcomes --------------------------------------------------------------------------------------


def encode_result(value: Any) -> bytes:
    """Encode a return value. Raises UsageError if it is not a plain value."""
    if value is None:
        return _NO_RESULT
    return encode([None, value if type(value) in ATOMS else pack(value), None])


def encode_error(error: Exception) -> bytes:
    """Encode an exception with its base classes and its plain attributes."""
    classes = [[each.__module__, each.__qualname__] for each in type(error).__mro__]
    attributes = {}
    for name, value in vars(error).items():
        with suppress(UsageError):
            attributes[name] = pack(value)
    try:
        arguments = pack([*error.args])
    except UsageError:
        arguments = [str(error)]
    return encode([classes, arguments, attributes])


def decode_outcome(data: bytes) -> Any:
    """Return the value, or raise the exception as the nearest class that is already imported."""
    if data == _NO_RESULT:
        return None
    classes, value, attributes = decode_unchecked(data)
    if classes is None:
        return value
    for module, name in classes:
        found: Any = sys.modules.get(module)
        for part in name.split("."):
            found = getattr(found, "__dict__", {}).get(part)
        if found is not Exception and (error := _rebuild(found, value)) is not None:
            vars(error).update(attributes)
            raise error
    raise UnisonoError(f"{classes[0][1]}: {', '.join(map(str, value))}")


def _rebuild(cls: Any, arguments: list[Any]) -> Exception | None:
    if not (isinstance(cls, type) and issubclass(cls, Exception)):
        return None
    try:  # an application's `__init__` need not accept its own `args`
        error = cls(*arguments) if cls.__module__ == "builtins" else cls.__new__(cls)
    except (TypeError, ValueError):
        return None
    error.args = tuple(arguments)
    if isinstance(error, StopIteration):  # coroutines cannot raise it (PEP 479)
        return RuntimeError(f"user code raised {error!r}")
    return error


# -- proxies ---------------------------------------------------------------------------------------


class Caller(Protocol):
    """Sends calls and obtains their results, in either API."""

    def command(self, name: str, arguments: tuple[Any, ...]) -> Any: ...
    def query(self, name: str, arguments: tuple[Any, ...]) -> Any: ...


class Proxy:
    """The commands and queries of a hosted object. It holds no data and needs no closing."""

    _unisono_caller: Caller
    _unisono_name: str

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"{type(self).__name__}.{name} is not a command or a query: mark a method with @query, "
            "or use `cluster.mirror` to read a local replica"
        )

    def __setattr__(self, name: str, value: object) -> NoReturn:
        raise UsageError(f"cannot set {type(self).__name__}.{name} outside a command")

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._unisono_name!r}>"


def create_proxy(name: str, cls: type[Replicated], caller: Caller) -> Any:
    """Return an object with the commands and queries of `cls`."""
    proxy = _proxy_class(cast("Any", cls))()
    vars(proxy).update(_unisono_caller=caller, _unisono_name=name)
    return proxy


@lru_cache(maxsize=1024)
def _proxy_class(cls: type[Replicated]) -> type[Proxy]:
    methods: dict[str, Any] = {"__doc__": cls.__doc__}
    for name in dir(cls):
        method = getattr(cls, name, None)
        if function := getattr(method, COMMAND_ATTRIBUTE, None):
            methods[name] = _forward("command", name, function)
        elif method is not None and hasattr(method, QUERY_ATTRIBUTE):
            methods[name] = _forward("query", name, method)
    return type(cls.__name__, (Proxy,), methods)


def _forward(role: str, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    flatten = create_flattener(function)

    @wraps(function)
    def call(self: Proxy, /, *arguments: Any, **keywords: Any) -> Any:
        return getattr(self._unisono_caller, role)(name, flatten(arguments, keywords))

    return call
