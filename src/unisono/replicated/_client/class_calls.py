"""Calls to an object of an application's class, as both the asyncio and the blocking API make them.

Not every member can run such a class, so the result that a session remembers for a command is only
a `Ticket`, which locates the call in the object's history. Any replica of the object can redeem it.
A member that hosts the object does so for a proxy, whose commands are therefore ordinary ones.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, wraps
from typing import Any, Final, NoReturn, cast, get_origin

from msgspec.structs import replace

from unisono._base.errors import CommitUnknown, Diverged, UnisonoError, UsageError
from unisono.replicated._client.remote.requests import Destination, encode_name
from unisono.replicated._limits import (
    BATCHES_IN_FLIGHT_MAX,
    CLIENT_COMMANDS_PER_BATCH_MAX,
    COMMANDS_PER_BATCH_MAX,
)
from unisono.replicated._state.class_tickets import decode_ticket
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
_SMALL_TYPES: Final = frozenset({type(None), bool, float})


def find_window(*, is_embedded: bool) -> int:
    """Return the number of unanswered proxy commands for which a member holds the results."""
    return BATCHES_IN_FLIGHT_MAX * _find_batch_max(is_embedded=is_embedded)


def _find_batch_max(*, is_embedded: bool) -> int:
    return COMMANDS_PER_BATCH_MAX if is_embedded else CLIENT_COMMANDS_PER_BATCH_MAX


class Caller:
    """Sends calls to one object, through a session of either API."""

    def __init__(
        self, session: Any, name: str, cls: type[Replicated], *, is_embedded: bool = False
    ) -> None:
        self._session, self._name, self._cls = session, name, cls
        batch_max = _find_batch_max(is_embedded=is_embedded)
        to = Destination(KIND, encode_name(name), batch_max=batch_max, version=cls._version)
        self._to_mirror = to
        self._to_host = replace(to, kind=HOSTED_KIND, window=find_window(is_embedded=is_embedded))
        self._prefix = f"{cls._stored_name}."

    def command(self, name: str, arguments: tuple[Any, ...]) -> Any:
        """Let a host run a command."""
        return self._session.write(self._to_host, self._prefix + name, arguments, decode_outcome)

    def query(self, name: str, arguments: tuple[Any, ...]) -> Any:
        """Let a host run a query."""
        call = self._cls._stored_name, self._cls._version, name, *arguments
        return self._session.read(KIND, self._name, "query", call, decode_outcome)

    def request_ticket(self, name: str, arguments: tuple[Any, ...]) -> Any:
        """Commit a mirror's command. Its result is a `Ticket`."""
        return self._session.write(self._to_mirror, self._prefix + name, arguments, decode_ticket)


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


def encode_result(value: Any) -> Any:
    """Encode a return value, unless it is tiny. Raises UsageError if it is not a plain value."""
    if type(value) in _SMALL_TYPES or (type(value) is int and abs(value) < 2**63):
        return value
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


def decode_outcome(data: Any) -> Any:
    """Return the value, or raise the exception as the nearest class that is already imported."""
    if type(data) is not bytes:
        return data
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
