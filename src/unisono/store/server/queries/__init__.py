"""The queries that a member answers, by the kind of their target.

A handler gets a `Query` and the client's arguments, which are plain values but otherwise untrusted.
It runs after a read barrier, must not change the catalog, and returns a bounded plain value.
For a long poll it returns a coroutine instead, which is cancelled if the client leaves. Whatever it
raises is raised in the client.

Each handler declares the permission that it `needs`. One that does not is for administrators only.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from enum import Enum, auto
from functools import cache
from importlib import import_module
from pkgutil import iter_modules
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from msgspec import Struct

from unisono._base.errors import UsageError
from unisono.replication.levels import RAISE_ADVICE
from unisono.store.server.watches import Release, release_all
from unisono.store.wire.permissions import show_name

if TYPE_CHECKING:
    from unisono.store.server.clients import Principal
    from unisono.store.server.member import Member
    from unisono.store.state.catalog import Catalog

F = TypeVar("F", bound=Callable[..., Any])


class Need(Enum):
    """The permission without which a query is refused."""

    ANYONE = auto()
    """None. The handler must reveal only names that the client `may_read`, and change nothing."""
    READ = auto()
    """This and the next two apply to the name in the request."""
    WRITE = auto()
    ADMIN = auto()
    CLUSTER = auto()
    """Administration of all names. Like `ADMIN`, it is logged."""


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

    def require_level(self, level: int, what: str) -> None:
        """Raise UsageError below a format level, where a failover could reach an older member."""
        if self.catalog.level < level:
            problem = f"needs format level {level}, but the cluster uses level {self.catalog.level}"
            raise UsageError(f"{what} {problem}: {RAISE_ADVICE}")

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

    function: Callable[..., Any]
    needs_majority: bool
    needs: Need


_HANDLERS: Final[dict[tuple[str, str], Handler]] = {}


def answers(
    kind: str, method: str, *, needs: Need = Need.CLUSTER, needs_majority: bool = True
) -> Callable[[F], F]:
    """Register a handler. Unless it `needs_majority`, local clients skip the read barrier."""

    def register(function: F) -> F:
        _HANDLERS[kind, method] = Handler(function, needs_majority, needs)
        return function

    return register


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
        raise UsageError(f"the member has no query {kind}.{method}: check its release") from None
