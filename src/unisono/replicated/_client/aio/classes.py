"""Proxies and mirrors for objects of an application's own classes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from math import inf
from threading import get_ident
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias, TypeVar
from weakref import WeakKeyDictionary

from unisono._base.errors import UnisonoError, UsageError
from unisono.replicated._client.batcher import raise_in, submit_from_thread
from unisono.replicated._client.class_calls import (
    HOSTED_KIND,
    KIND,
    check_class,
    create_proxy,
    decode_outcome,
    describe_lost_result,
    find_channel,
)
from unisono.replicated._client.command_future import CommandFuture
from unisono.replicated._client.deadlines import current_deadline
from unisono.replicated._client.merged_types import find_view
from unisono.replicated._client.mirrors import Freshness, Mirror, call_deadline, derive_class
from unisono.replicated._client.objects import OpenObject, OpenObjects
from unisono.replicated._client.remote.mirror import MirrorSession
from unisono.replicated._limits import COMMANDS_PER_BATCH_MAX
from unisono.replicated._state.calls import Call
from unisono.replicated._state.class_tickets import Ticket
from unisono.replicated._state.outcomes import Failure
from unisono.replicated._state.plain_values import copy_plain
from unisono.replicated._state.program import describe_program
from unisono.replicated._state.replicated_object import Replicated

if TYPE_CHECKING:
    from unisono.replicated._client.aio.session import Session
    from unisono.replicated._client.handle import Handle
    from unisono.replicated._client.objects import HostingMember

S = TypeVar("S")
Writes: TypeAlias = Literal["majority", "always"]

PROBE_SECONDS: Final = 1.0
"""How often a replica that is loading checks that the cluster is still available."""
STALENESS_SECONDS_MIN: Final = 0.1
_mirrored: Final[WeakKeyDictionary[Session, OpenObjects]] = WeakKeyDictionary()


class _Result(CommandFuture):
    """The result of a command. Cancelling it withdraws the command, unless that has been sent."""

    source: asyncio.Future[Any]

    def cancel(self, msg: Any = None) -> bool:
        self.source.cancel(msg)
        return super().cancel(msg)


class _Caller:
    """Sends calls, and gets their results from a member or from a mirror's replica."""

    def __init__(
        self, session: Session, name: str, cls: type[Replicated], replica: Handle[Any] | None = None
    ) -> None:
        self._session = session
        self._channel = find_channel(session, name)
        self._cls = cls
        self._replica = replica
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._waiting: tuple[object, asyncio.Task[None]] | None = None
        """The latest wait for the replica, which the calls of one batch share."""

    def query(self, name: str, arguments: tuple[Any, ...]) -> Call[Any]:
        call: Call[Any] = self._channel.query(self._session, self._cls, name, arguments)
        return call

    def command(self, name: str, arguments: tuple[Any, ...]) -> Call[Any]:
        if get_ident() != self._thread:
            return submit_from_thread(self._loop, self.command, name, arguments)
        channel, kind = self._channel, HOSTED_KIND if self._replica is None else KIND
        number = channel.begin()
        try:
            sent = channel.send(self._session, kind, self._cls, name, arguments)
        except BaseException:
            channel.end(number)
            raise
        result: Any = _Result(loop=self._loop)
        result.source = asyncio.ensure_future(sent)
        result.source.add_done_callback(partial(self._on_ticket, result, number))
        return result  # type: ignore[no-any-return]  # a coroutine by protocol, not by descent

    def _on_ticket(self, result: _Result, number: int, sent: asyncio.Future[Ticket]) -> None:
        settle, replica = partial(self._settle, result, number), self._replica
        if sent.cancelled() or sent.exception() or result.done():
            settle(sent.result)
        elif replica is not None and replica.can_redeem(sent.result()):
            settle(partial(_take_result, replica, sent.result()))
        elif replica is not None:
            take = partial(_take_when_reached, replica, sent.result())
            waiting = self._wait_for(replica, sent.result())
            waiting.add_done_callback(lambda task: settle(partial(take, task)))
        elif sent.result().outcome:
            settle(partial(decode_outcome, sent.result().outcome))
        else:
            result.source = asyncio.create_task(self._fetch(sent.result()))
            result.source.add_done_callback(lambda task: settle(task.result))

    def _wait_for(self, replica: Handle[Any], ticket: Ticket) -> asyncio.Task[None]:
        key = ticket.lineage, ticket.position, current_deadline()
        if self._waiting is None or self._waiting[0] != key:
            self._waiting = key, asyncio.create_task(_reach(self._session, replica, ticket))
        return self._waiting[1]

    async def _fetch(self, ticket: Ticket) -> Any:
        try:
            outcome = await self._channel.fetch(self._session, ticket)
        except UnisonoError as error:
            raise describe_lost_result(error) from None
        return decode_outcome(outcome)

    def _settle(self, result: _Result, number: int, get: Callable[[], Any]) -> None:
        self._channel.end(number)
        try:
            value = get()
        except asyncio.CancelledError:
            result.cancel()
        except Exception as error:  # noqa: BLE001  # re-raised in the caller
            if not result.done():
                raise_in(result, error)
                if isinstance(error, UnisonoError):
                    result.exception()  # no warning if the call is never awaited
        else:
            if not result.done():
                result.set_result(value)


async def redeem(session: Session, replica: Handle[Any], ticket: Ticket) -> Any:
    """Wait until a mirror has executed a call, and return its result or raise its exception."""
    await _reach(session, replica, ticket)
    return _take_result(replica, ticket)


async def _reach(session: Session, replica: Handle[Any], ticket: Ticket) -> None:
    try:
        async with call_deadline(session, session.timeout):
            await replica.wait_until(partial(replica.can_redeem, ticket))
    except UnisonoError as error:
        raise describe_lost_result(error) from None


def _take_when_reached(replica: Handle[Any], ticket: Ticket, waiting: asyncio.Task[None]) -> Any:
    waiting.result()
    return _take_result(replica, ticket)


def _take_result(replica: Handle[Any], ticket: Ticket) -> Any:
    result = replica.redeem(ticket)
    if type(result) is Failure:
        raise result.error
    return copy_plain(result)


async def open_class(
    session: Session,
    name: str,
    cls: type[S],
    member: HostingMember | None = None,
    *,
    verify_replay: bool = True,
) -> S:
    """Return a proxy for a hosted object. An embedded `member` hosts it from now on."""
    kind = check_class(cls)
    if member is None:
        await session.read(KIND, name, "open", (describe_program(kind),))
    else:
        acquire = partial(member.hosts.acquire, name.encode(), kind, verify_replay=verify_replay)
        await _load(session, name, acquire)
        find_channel(session, name).batch_max = COMMANDS_PER_BATCH_MAX
        member.hosts.keep(name.encode(), kind)
    proxy: S = create_proxy(name, kind, _Caller(session, name, kind))
    return proxy


async def open_mirror(
    session: Session,
    name: str,
    cls: type[S],
    member: HostingMember | None = None,
    *,
    max_staleness: float | None = 5.0,
    writes: Writes = "majority",
    verify_replay: bool = True,
) -> S:
    """Return a local replica once it is current. That of an embedded `member` is also a host."""
    max_staleness = inf if max_staleness is None else max_staleness
    view = find_view(cls)
    kind = check_class(cls if view is None else view.state_class)
    _check_options(kind, max_staleness, writes, is_builtin=view is not None)
    if writes == "always":
        opened = await _open_mergeable(session, name, kind, member, verify_replay=verify_replay)
    else:
        acquire = partial(_follow, session) if member is None else member.hosts.acquire
        opened = await _load(
            session, name, partial(acquire, name.encode(), kind, verify_replay=verify_replay)
        )
    freshness = Freshness(session, name, opened, max_staleness)
    if view is not None:
        freshness.target = view(freshness.target, cls)
    elif writes == "majority":
        if member is not None:
            find_channel(session, name).batch_max = COMMANDS_PER_BATCH_MAX
        freshness.handle.submit = _Caller(session, name, kind, freshness.handle).command
    try:
        await freshness.start()
    except BaseException:
        await freshness.close()
        raise
    mirror: S = derive_class(Mirror, freshness.target.__class__)(freshness)
    return mirror


def _check_options(cls: type, max_staleness: object, writes: str, *, is_builtin: bool) -> None:
    if writes not in ("majority", "always"):
        raise UsageError(f"writes must be 'majority' or 'always', got {writes!r}")
    if not (isinstance(max_staleness, int | float) and max_staleness >= STALENESS_SECONDS_MIN):
        raise UsageError(
            f"max_staleness must be at least {STALENESS_SECONDS_MIN} seconds, got {max_staleness!r}"
        )
    if writes == "always" and not hasattr(cls, "merge"):
        message = "merge(self, other), which reconciles partitions"
        raise UsageError(f"writes='always' requires {cls.__name__} to define {message}")
    if writes == "majority" and is_builtin:
        raise UsageError("a Set or Counter has a mirror only with writes='always': use `open`")


async def _open_mergeable(
    session: Session,
    name: str,
    cls: type[Replicated],
    member: HostingMember | None,
    *,
    verify_replay: bool,
) -> OpenObject:
    if member is None:
        raise UsageError("writes='always' needs a member in this process: use unisono.embedded()")
    key = name.encode()
    start = partial(member.open_mergeable, key, cls, verify_replay=verify_replay)
    async with call_deadline(session, None):
        return await member.hosts.mergeable.acquire(key, cls, start, verify_replay=verify_replay)


async def _follow(
    session: Session, name: bytes, cls: type[Replicated], *, verify_replay: bool
) -> OpenObject:
    async def start() -> MirrorSession:
        return MirrorSession(session, name.decode())

    objects = _mirrored.setdefault(session, OpenObjects())
    opened = await objects.acquire(name, cls, start, verify_replay=verify_replay)
    source = opened.ready.result().session
    assert isinstance(source, MirrorSession)
    source.needs_history = False
    return opened


async def _load(
    session: Session, name: str, acquire: Callable[[], Coroutine[Any, Any, OpenObject]]
) -> OpenObject:
    """Start a replica. That may outlast the default deadline, provided that the cluster answers."""
    await session.read(KIND, name, "mark")
    loading = asyncio.create_task(acquire())
    try:
        async with call_deadline(session, None):
            while not (await asyncio.wait([loading], timeout=PROBE_SECONDS))[0]:
                await session.read(KIND, name, "mark")
    except BaseException:
        loading.cancel()
        await asyncio.wait([loading])
        if not (loading.cancelled() or loading.exception()):
            await loading.result().release()
        raise
    return loading.result()


async def close_classes(session: Session) -> None:
    """Close the mirrors that follow objects through `session`."""
    if objects := _mirrored.pop(session, None):
        await objects.close()
