"""The replicas that a member or a client runs. Each is shared by all who open it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeAlias

from unisono._base.errors import UsageError
from unisono._os import forks
from unisono.replicated._client.batcher import fail_all
from unisono.replicated._client.deadlines import context_without_deadline
from unisono.replicated._client.handle import Handle
from unisono.replicated._client.session import CLOSED, Session
from unisono.replicated._state.replicated_object import Replicated

Source: TypeAlias = Session | Callable[[], Awaitable[Session]]
"""A session that outlives the object, or a function that starts one for the object alone."""


class OpenObject:
    """The life cycle of one `Handle`."""

    def __init__(
        self, name: bytes, cls: type[Replicated], source: Source, *, verify_replay: bool
    ) -> None:
        self.cls = cls
        self.users = 0
        self.ready: asyncio.Future[Handle[Any]] = asyncio.Future()
        self.ready.add_done_callback(asyncio.Future.exception)  # all users may have given up
        self.is_closing = False
        self._source = source
        self._handle: Handle[Any] | None = None
        self._is_inherited = False
        context = context_without_deadline()
        opening = self._open(name, verify_replay=verify_replay)
        self._opening = asyncio.create_task(opening, context=context)
        self.task = asyncio.create_task(self._run(), context=context)
        forks.watch(self)

    @property
    def has_ended(self) -> bool:
        """Whether the object has been closed or has failed for good."""
        return self.task.done() or (self._handle is not None and self._handle.ended.is_set())

    async def release(self) -> None:
        """Close the object, unless it has other users."""
        self.users -= 1
        if self.users <= 0:
            await self.close()

    async def close(self) -> None:
        """Close the object, after giving its pending commands a moment to complete."""
        if self._is_inherited:
            return
        if not self.is_closing:
            self.is_closing = True
            try:
                if self._handle is not None:
                    await self._handle.settle()
            finally:
                self._opening.cancel()
                if self._handle is not None:
                    self._handle.end()
        await asyncio.wait([self.task])

    def disown(self) -> None:
        """Leave the object to the parent in a forked child."""
        self._is_inherited = True
        if self._handle is not None:
            self._handle.disown()

    async def _open(self, name: bytes, *, verify_replay: bool) -> Handle[Any]:
        session = self._source if isinstance(self._source, Session) else await self._source()
        self._handle = handle = Handle(session, name, self.cls)
        handle.on_end = self._opening.cancel
        await handle.open(verify_replay=verify_replay)
        return handle

    async def _run(self) -> None:
        """Report the outcome of opening, and clean up when the handle has ended."""
        opening = self._opening
        error: BaseException | None = None
        try:
            await asyncio.wait([opening])
            error = None if opening.cancelled() else opening.exception()
            if not (opening.cancelled() or error or self.ready.done()):
                self.ready.set_result(opening.result())
                await opening.result().ended.wait()
        finally:
            opening.cancel()
            if self._handle is not None:
                self._handle.end(error)
                error = self._handle.error
                if self._handle.session is not self._source:
                    await self._handle.session.close()
            fail_all([self.ready], error or UsageError(CLOSED))


class OpenObjects:
    """A set of replicas, by name."""

    def __init__(self) -> None:
        self.by_name: dict[bytes, OpenObject] = {}
        self._is_closed = False

    async def acquire(
        self, name: bytes, cls: type[Replicated], source: Source, *, verify_replay: bool = True
    ) -> OpenObject:
        """Return a replica that is `ready`. It runs until each caller has released it."""
        while (found := self.by_name.get(name)) and (found.has_ended or found.is_closing):
            await found.close()
            self._discard(name, found)
        if self._is_closed:
            raise UsageError(CLOSED)
        opened = found or OpenObject(name, cls, source, verify_replay=verify_replay)
        if found is None:
            self.by_name[name] = opened
            opened.task.add_done_callback(lambda _: self._discard(name, opened))
        elif found.cls is not cls:
            raise UsageError(
                f"object {name.decode(errors='replace')!r} is already open in this process with "
                f"another class, {found.cls.__qualname__}: pass the same one"
            )
        opened.users += 1
        try:
            await asyncio.shield(opened.ready)
        except asyncio.CancelledError:
            await opened.release()
            raise
        return opened

    def _discard(self, name: bytes, opened: OpenObject) -> None:
        if self.by_name.get(name) is opened:
            del self.by_name[name]

    async def close(self) -> None:
        """Close all replicas, and refuse to open more."""
        self._is_closed = True
        await asyncio.gather(*(each.close() for each in self.by_name.values()))


class Hosting(Protocol):
    """A member's replicas. See `_server.hosts.Hosts`."""

    def keep(self, name: bytes, cls: type[Replicated]) -> None: ...
    async def acquire(
        self, name: bytes, cls: type[Replicated], *, verify_replay: bool
    ) -> OpenObject: ...


class HostingMember(Protocol):
    """What a client needs of a member in its own process."""

    @property
    def hosts(self) -> Hosting: ...
