"""The queries that a member answers, by the kind of their target.

A handler gets a `Query` and the client's arguments, which are plain values but otherwise untrusted.
It runs after a read barrier, must not change the catalog, and returns a bounded plain value.
For a long poll it returns a coroutine instead, which is cancelled if the client leaves. Whatever it
raises is raised in the client.

Its declaration in `wire.calls` has the permission and the format level that it needs.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from functools import cache, partial
from importlib import import_module
from pkgutil import iter_modules
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias, TypeVar, TypeVarTuple

from msgspec import Struct

from unisono._base.errors import UsageError
from unisono.replication.levels import RAISE_ADVICE
from unisono.store.server.watches import Release, release_all
from unisono.store.wire.calls import Declaration, Need, QueryType
from unisono.store.wire.payloads import describe_unknown_query
from unisono.store.wire.permissions import show_name

if TYPE_CHECKING:
    from unisono.store.server.clients import Principal
    from unisono.store.server.member import Member
    from unisono.store.state.catalog import Catalog

F = TypeVar("F", bound=Callable[..., object])
R = TypeVar("R")
Ts = TypeVarTuple("Ts")
Answer: TypeAlias = R | Awaitable[R]


class Query(Struct, eq=False):
    """The context of one request."""

    member: Member
    catalog: Catalog
    kind: str
    name: bytes
    client: Principal
    is_privileged: bool = False
    """Whether the client is in the member's own process."""
    release: Release = release_all
    topics: int = 1
    """For how many long polls the client is charged if the handler returns a coroutine."""

    def may_read(self, name: str | bytes) -> bool:
        """Return True if the client may learn of a name. The empty one stands for all names."""
        data = name.encode(errors="backslashreplace") if isinstance(name, str) else name
        return data.startswith(self.client.permissions.read)

    def require(self, need: Need, action: str, name: bytes | None = None) -> None:
        """Raise PermissionDenied, and log that, unless the client has a permission.

        It applies to `name`, or else to the name in the request. `action` follows "may not".
        """
        if need is Need.ANYONE:
            return
        level, target = need.name.lower(), self.name if name is None else name
        if need is Need.CLUSTER:
            level, target = "admin", b""
        if not target.startswith(getattr(self.client.permissions, level)):
            raise self.member.audit.deny(self.client, action, level, target or None)

    def administer(self, action: str, name: bytes | None = None) -> None:
        """Log an administrative action on a name, or else the cluster. Raises PermissionDenied."""
        self.require(Need.CLUSTER if name is None else Need.ADMIN, action, name)
        text = action if name is None else f"{action} {show_name(name)}"
        self.member.audit.record(self.client, text)

    async def changed(self, topic: Hashable = None, seconds: float | None = None) -> bool:
        """Wait until the object may have changed. Return False if `seconds` pass first.

        With a `topic`, wait for `Catalog.wake(topic)` instead. Views and state transfers end every
        wait, so the caller must check its condition in a loop. The wait depends on this client's
        connection, so a task that serves several clients must use `Member.changes` instead.
        """
        topic = self.name if topic is None else topic
        return await self.member.changes.wait(topic, seconds, self.release)

    async def take_turn(self) -> None:
        """Wait for the client's turn, as `changed` does. Call this after any other long wait."""
        waiter: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.release(OrderedDict.fromkeys([waiter]))
        await waiter


class Handler(NamedTuple):
    """A registered query."""

    function: Callable[..., object]
    needs_majority: bool
    needs: Need


_HANDLERS: Final[dict[tuple[str, str], Handler]] = {}


def answers(
    call: QueryType[tuple[*Ts], R], *, needs_majority: bool = True
) -> Callable[[Callable[[Query, *Ts], Answer[R]]], Callable[[Query, *Ts], Answer[R]]]:
    """Register a handler. Unless it `needs_majority`, local clients skip the read barrier."""
    return partial(register, call, needs_majority=needs_majority)


def register(call: Declaration, function: F, *, needs_majority: bool = True) -> F:
    """Do the work of `answers`, for a function whose types have been checked elsewhere."""
    guarded = partial(_require_level, call, function) if call.level else function
    _HANDLERS[call.kind, call.name] = Handler(guarded, needs_majority, call.needs)
    return function


def _require_level(
    call: Declaration, function: Callable[..., object], query: Query, *arguments: object
) -> object:
    if (level := query.catalog.level) < call.level:
        problem = f"needs format level {call.level}, but the cluster uses level {level}"
        raise UsageError(f"{call.feature or f'{call.kind}.{call.name}'} {problem}: {RAISE_ADVICE}")
    return function(query, *arguments)


@cache
def load_handlers() -> None:
    """Import the modules of this package, which register their handlers."""
    for module in iter_modules(__path__):
        import_module(f"{__name__}.{module.name}")


def find_handler(kind: str, method: str) -> Handler:
    """Return a query's handler. Raises UsageError if there is none."""
    try:
        return _HANDLERS[kind, method]
    except KeyError:
        raise UsageError(describe_unknown_query(kind, method)) from None
