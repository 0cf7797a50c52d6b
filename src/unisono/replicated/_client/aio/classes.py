"""Proxies and mirrors for objects of an application's own classes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from math import inf
from threading import get_ident
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakKeyDictionary

from unisono._base.errors import UnisonoError, UsageError
from unisono.replicated._client.batcher import raise_in, submit_from_thread
from unisono.replicated._client.class_calls import (
    KIND,
    Caller,
    check_class,
    create_proxy,
    describe_lost_result,
)
from unisono.replicated._client.command_future import CommandFuture
from unisono.replicated._client.deadlines import current_deadline
from unisono.replicated._client.mirror_calls import MirrorCalls
from unisono.replicated._client.mirrors import Freshness, Mirror, call_deadline, derive_class
from unisono.replicated._client.objects import OpenObject, OpenObjects
from unisono.replicated._client.remote.mirror import MirrorSession
from unisono.replicated._state.calls import Call
from unisono.replicated._state.class_tickets import Ticket
from unisono.replicated._state.program import describe_program
from unisono.replicated._state.replicated_object import Replicated

if TYPE_CHECKING:
    from unisono.replicated._client.aio.session import Session
    from unisono.replicated._client.handle import Handle
    from unisono.replicated._client.objects import HostingMember

S = TypeVar("S")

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


class _MirrorCaller(Caller):
    """Sends commands, and takes their results from a mirror's replica."""

    def __init__(
        self, session: Session, name: str, replica: Handle[Any], *, is_embedded: bool
    ) -> None:
        super().__init__(session, name, replica.machine.cls, is_embedded=is_embedded)
        self._replica = replica
        self._calls = MirrorCalls(session.core.writer, replica.machine)
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._waiting: tuple[object, asyncio.Task[None]] | None = None
        """The latest wait for the replica, which the calls of one batch share."""

    def command(self, name: str, arguments: tuple[Any, ...]) -> Call[Any]:
        if get_ident() != self._thread:
            return submit_from_thread(self._loop, self.command, name, arguments)
        result: Any = _Result(loop=self._loop)
        self._calls.begin(result)
        try:
            result.source = self.request_ticket(name, arguments)
        except BaseException:
            self._calls.end(result)
            raise
        result.source.add_done_callback(partial(self._on_ticket, result))
        return result  # type: ignore[no-any-return]  # a coroutine by protocol, not by descent

    def _on_ticket(self, result: _Result, sent: asyncio.Future[Ticket]) -> None:
        if sent.cancelled() or sent.exception() or self._replica.can_redeem(sent.result()):
            self._settle(result, sent)
        else:
            waiting = self._wait_for(self._replica, sent.result())
            waiting.add_done_callback(partial(self._settle, result))

    def _wait_for(self, replica: Handle[Any], ticket: Ticket) -> asyncio.Task[None]:
        key = ticket.lineage, ticket.position, current_deadline()
        if self._waiting is None or self._waiting[0] != key:
            self._waiting = key, asyncio.create_task(reach(self._session, replica, ticket))
        return self._waiting[1]

    def _settle(self, result: _Result, awaited: asyncio.Future[Any]) -> None:
        try:
            awaited.result()
            value = self._calls.take(result.source.result())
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
        finally:
            self._calls.end(result)


async def reach(session: Session, replica: Handle[Any], ticket: Ticket) -> None:
    """Wait until a mirror has executed a call."""
    try:
        async with call_deadline(session, session.timeout):
            await replica.wait_until(partial(replica.can_redeem, ticket))
    except UnisonoError as error:
        raise describe_lost_result(error) from None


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
        member.hosts.keep(name.encode(), kind)
    proxy: S = create_proxy(name, kind, Caller(session, name, kind, is_embedded=member is not None))
    return proxy


async def open_mirror(
    session: Session,
    name: str,
    cls: type[S],
    member: HostingMember | None = None,
    *,
    max_staleness: float | None = 5.0,
    verify_replay: bool = True,
) -> S:
    """Return a local replica once it is current. That of an embedded `member` is also a host."""
    max_staleness = inf if max_staleness is None else max_staleness
    kind = check_class(cls)
    _check_staleness(max_staleness)
    acquire = partial(_follow, session) if member is None else member.hosts.acquire
    opened = await _load(
        session, name, partial(acquire, name.encode(), kind, verify_replay=verify_replay)
    )
    freshness = Freshness(session, name, opened, max_staleness)
    caller = _MirrorCaller(session, name, freshness.handle, is_embedded=member is not None)
    freshness.handle.submit = caller.command
    try:
        await freshness.start()
    except BaseException:
        await freshness.close()
        raise
    mirror: S = derive_class(Mirror, freshness.target.__class__)(freshness)
    return mirror


def _check_staleness(max_staleness: object) -> None:
    if not (isinstance(max_staleness, int | float) and max_staleness >= STALENESS_SECONDS_MIN):
        raise UsageError(
            f"max_staleness must be at least {STALENESS_SECONDS_MIN} seconds, got {max_staleness!r}"
        )


async def _follow(
    session: Session, name: bytes, cls: type[Replicated], *, verify_replay: bool
) -> OpenObject:
    async def start() -> MirrorSession:
        mirror = MirrorSession(session, name.decode())
        mirror.is_read_only = not is_writable
        return mirror

    is_writable = await session.read(KIND, name, "writable", waits=True)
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
