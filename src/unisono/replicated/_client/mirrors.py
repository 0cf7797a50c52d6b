"""A local replica as the application sees it: every read first checks that it is recent enough."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import lru_cache, partial
from math import inf
from types import FunctionType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from unisono._base.errors import Unavailable, UnisonoError, UsageError
from unisono.replicated._client import deadlines, fences
from unisono.replicated._client.class_calls import KIND
from unisono.replicated._client.objects import OpenObject
from unisono.replicated._client.remote.mirror import RETRY_SECONDS, MirrorSession
from unisono.replicated._client.session import CLOSED
from unisono.replicated._state.plain_values import copy_plain
from unisono.replicated._state.replicated_object import (
    COMMAND_ATTRIBUTE,
    QUERY_ATTRIBUTE,
    Replicated,
)

if TYPE_CHECKING:
    from unisono.replicated._client.aio.session import Session

T = TypeVar("T")

CONFIRMATIONS_PER_PERIOD: Final = 4
"""How often a mirror confirms that it is current during `max_staleness`."""
GRANTS_REMEMBERED_MAX: Final = 4_096
_NOT_FORWARDED: Final = frozenset(
    {"__init__", "__del__", "__getattr__", "__getattribute__", "__setattr__", "__delattr__"}
)


@asynccontextmanager
async def call_deadline(session: Session, default: float | None) -> AsyncIterator[None]:
    """Raise Unavailable when the enclosing `timeout` block, or else `default`, runs out."""
    seconds = default if deadlines.current_deadline() is None else deadlines.seconds_left()
    scope = asyncio.timeout(seconds)
    try:
        async with scope:
            yield
    except TimeoutError:
        if not scope.expired():
            raise
        reason = session.explain_unavailability() or "the local replica is still waiting"
        raise Unavailable(f"timed out after {seconds:.3g} s: {reason}") from None


class Freshness:
    """One user's claim on a replica, and the rules for reading it."""

    def __init__(
        self, session: Session, name: str, opened: OpenObject, max_staleness: float
    ) -> None:
        self.handle = opened.ready.result()
        self.target: Any = self.handle.machine.object
        self.session = session
        self.fenced_session: object = session
        """The session through which the reader takes locks. That of a blocking mirror differs."""
        self._name = name
        self._opened: OpenObject | None = opened
        self._max_staleness = max_staleness
        self._expires_at = -inf
        self._grants: dict[int, None] = {}
        """The fencing tokens after whose grants the replica has caught up."""
        self._is_testing = False
        """Whether a condition of `until` is running, in a context that is not its caller's."""
        self._loop = asyncio.get_running_loop()
        self._refresher: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Catch up, and keep confirming that the replica is current."""
        await self.catch_up()
        if self._opened is not None and self._max_staleness < inf:
            context = deadlines.context_without_deadline()
            self._refresher = asyncio.create_task(self._refresh(), context=context)
            self._opened.task.add_done_callback(self._stop_refreshing)

    def _stop_refreshing(self, _task: object = None) -> None:
        if self._refresher is not None:
            self._refresher.cancel()

    async def close(self) -> None:
        """Give up the claim. This is idempotent."""
        opened, self._opened = self._opened, None
        if opened is not None:
            self._stop_refreshing()
            opened.task.remove_done_callback(self._stop_refreshing)
            await opened.release()

    # -- checks ------------------------------------------------------------------------------------

    @property
    def is_synced(self) -> bool:
        """Whether the replica is healthy, and its member has a majority."""
        is_connected = self.session.is_synced
        return is_connected and self._opened is not None and self.handle.is_synced

    def list_new_grants(self) -> list[int]:
        """Return the tokens of the caller's locks that may be more recent than the replica."""
        held = fences.current()
        if not held or self._is_testing:
            return []
        own = fences.select(held, self.fenced_session, self.session.cluster_id)
        return [each.token for each in own if each.token not in self._grants]

    def check_open(self) -> None:
        """Raise the reason why the replica has failed or is closed."""
        self.handle.raise_if_failed()
        if self._opened is None:
            raise UsageError(CLOSED)

    def check(self) -> None:
        """Raise unless the caller may read the replica now."""
        self.check_open()
        if self.session.now() > self._expires_at and not self._is_testing:
            reason = self.session.explain_unavailability() or "it has not caught up yet"
            raise Unavailable(
                f"the mirror of {self._name!r} may be more than {self._max_staleness:g} s out of "
                f"date: {reason}"
            )
        if self.list_new_grants():
            raise UsageError(
                f"the mirror of {self._name!r} may predate the lock that is held: "
                "`await mirror.latest()` after acquiring it"
            )

    # -- waiting -----------------------------------------------------------------------------------

    async def catch_up(self) -> None:
        """Wait until the replica has applied and verified all commands committed so far."""
        self.check_open()
        if asyncio.get_running_loop() is not self._loop:
            raise UsageError("the mirror belongs to another event loop: use the one that opened it")
        grants = self.list_new_grants()
        async with call_deadline(self.session, self.session.timeout):
            await self._confirm()
            await self.handle.verify()
        self._grants.update(dict.fromkeys(grants))
        while len(self._grants) > GRANTS_REMEMBERED_MAX:
            del self._grants[next(iter(self._grants))]

    async def _confirm(self) -> None:
        """Catch up. The replica is then as recent as the request, however late the reply is."""
        source, now = self.handle.session, self.session.now
        while True:
            expires_at = now() + self._max_staleness
            lineage, changes = await self.session.read(KIND, self._name, "mark", waits=True)
            if isinstance(source, MirrorSession):
                if (
                    not changes
                ):  # the source creates a lost object again, and fails if it is deleted
                    self.check_open()
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                await source.reach(lineage, changes)
            self._expires_at = max(self._expires_at, expires_at)
            if now() < self._expires_at:
                self.handle.on_applied()
                return

    async def _refresh(self) -> None:
        interval = self._max_staleness / CONFIRMATIONS_PER_PERIOD
        while True:
            await asyncio.sleep(interval)
            with suppress(UnisonoError):  # reads raise if this goes on for too long
                await self._confirm()

    async def wait_until(self, condition: Callable[[], T]) -> T:
        """Wait until `condition()` is true while the replica is recent enough."""

        def test() -> Any:
            self.check_open()
            self._is_testing = True
            try:
                return self.session.now() <= self._expires_at and condition()
            finally:
                self._is_testing = False

        if self.list_new_grants():
            await self.catch_up()
        async with call_deadline(self.session, None):
            found: T = await self.handle.wait_until(test)
        return found

    async def query(self, name: str, /, *arguments: Any, **keywords: Any) -> Any:
        """Run a query on the replica once that is current."""
        await self.catch_up()
        return copy_plain(getattr(self.target, name)(*arguments, **keywords))


class Mirror:
    """Stands for a replicated object, whose attributes and methods it forwards."""

    _unisono: Freshness

    def __init__(self, freshness: Freshness) -> None:
        vars(self)["_unisono"] = freshness

    def __getattr__(self, name: str) -> Any:
        if name == "_unisono":  # not initialised, as during copy.copy()
            raise AttributeError(name)
        freshness = self._unisono
        method = getattr(type(freshness.target), name, None)
        if type(method) is not FunctionType:
            freshness.check()
            return getattr(freshness.target, name)
        if hasattr(method, QUERY_ATTRIBUTE):
            return partial(freshness.query, name)
        check = freshness.check_open if hasattr(method, COMMAND_ATTRIBUTE) else freshness.check
        bound = vars(self)[name] = partial(_call, check, getattr(freshness.target, name))
        return bound

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._unisono.target, name, value)  # it raises an error that explains the problem

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._unisono.close()

    def __repr__(self) -> str:
        return repr(self._unisono.target)

    @property
    def is_synced(self) -> bool:
        """See `Replicated.is_synced`."""
        return self._unisono.is_synced

    async def latest(self) -> Self:
        """See `Replicated.latest`."""
        await self._unisono.catch_up()
        return self

    async def until(self, condition: Callable[[], T]) -> T:
        """See `Replicated.until`."""
        return await self._unisono.wait_until(condition)

    async def close_mirror(self) -> None:
        """See `Replicated.close_mirror`."""
        await self._unisono.close()


def _call(
    check: Callable[[], None], method: Callable[..., Any], /, *arguments: Any, **keywords: Any
) -> Any:
    check()
    return method(*arguments, **keywords)


@lru_cache(maxsize=1024)
def derive_class(base: type, cls: type) -> type[Any]:
    """Return a subclass that forwards special methods too, which Python looks up on the type."""

    def forward(name: str) -> Callable[..., Any]:
        return lambda self, *arguments, **keywords: self.__getattr__(name)(*arguments, **keywords)

    names = {
        name
        for each in cls.__mro__
        if each is not Replicated
        for name, value in vars(each).items()
        if name.startswith("__") and isinstance(value, FunctionType) and name != "__repr__"
    }
    methods = {name: forward(name) for name in names - _NOT_FORWARDED}
    return type(cls.__name__, (base,), {"__doc__": cls.__doc__} | methods)
