"""Opening and closing replicated objects."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from types import TracebackType
from typing import (
    TYPE_CHECKING,
    Any,
    Generic,
    Literal,
    Protocol,
    TypeAlias,
    TypeVar,
    get_args,
    get_origin,
)

from unisono._base.errors import UsageError
from unisono._os import forks
from unisono.replicated._client.batcher import fail_all
from unisono.replicated._client.handle import Handle
from unisono.replicated._client.session import CLOSED, Session
from unisono.replicated._log.events import Watch
from unisono.replicated._log.interfaces import OpenObject
from unisono.replicated._state.catalog import is_builtin
from unisono.replicated._state.replicated_object import Replicated
from unisono.replicated._state.values import UNTYPED, Codec

S = TypeVar("S", bound=Replicated)
Writes: TypeAlias = Literal["majority", "always"]


class ObjectHost(Protocol):
    """A node on which objects can be opened."""

    _objects: set[OpenObject]
    """The objects that are open on this node."""

    async def _shared_session(self) -> Session:
        """Return the session of the shared log, which is running but not necessarily in sync."""
        ...

    async def _mergeable_session(
        self, name: bytes, cls: type[Replicated], *, verify_replay: bool
    ) -> Session:
        """Start the session of a `writes="always"` object. The caller must close it."""
        ...


class ReplicatedContextManager(Generic[S]):
    """The result of `Node.replicated`: an awaitable that is also an async context manager.

    If awaited, the object stays open until its node is closed. With `async with`, it is closed at
    the end of the block, unless it has also been opened elsewhere and is still in use there.
    """

    def __init__(
        self,
        node: ObjectHost,
        name: str | bytes,
        cls: type[S],
        *,
        writes: Writes = "majority",
        watch: Watch | None = None,
        verify_replay: bool = True,
    ) -> None:
        declared, cls = cls, get_origin(cls) or cls
        _check_arguments(cls, writes)
        self._type_arguments = _find_type_arguments(declared)
        self._codecs = [Codec(each) for each in self._type_arguments] or [UNTYPED]
        self.name = name.encode() if isinstance(name, str) else name
        self.writer_name = ""
        """This process's client ID in hex, available once the object is open."""
        self.on_end: Callable[[], object] = lambda: None
        """Called when the object has been closed."""
        self._node = node
        self._cls = cls
        self._is_mergeable = writes == "always"
        self._watch = watch
        self._verify_replay = verify_replay
        self._handle: Handle[S] | None = None
        self._task: asyncio.Task[None] | None = None
        self._opening: asyncio.Task[S] | None = None
        self._ready: asyncio.Future[S] | None = None
        self._owner: ReplicatedContextManager[S] | None = None
        """The instance that has opened the object, for as long as this one is using it."""
        self._users = 0

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            message = "the object is not open; use `await node.replicated(...)` or `async with`"
            raise AttributeError(f"cannot access {name!r}: {message}")

    def __await__(self) -> Generator[Any, None, S]:
        return self._open().__await__()

    async def __aenter__(self) -> S:
        return await self._open()

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._release()

    @property
    def has_ended(self) -> bool:
        """Whether the object has been closed or has failed for good."""
        return self._handle is not None and self._handle.ended.is_set()

    async def close(self) -> None:
        """Close the object, after giving its pending commands a moment to complete."""
        if self._task is None or self._opening is None:
            return
        self._users = 0
        try:
            if self._handle is not None:
                await self._handle.settle()
        finally:
            self._opening.cancel()
            if self._handle is not None:
                self._handle.end()
        await asyncio.wait([self._task])

    def disown(self) -> None:
        """Detach from the object in a forked child, leaving it to the parent."""
        self._task = None
        if self._handle is not None:
            self._handle.disown()

    async def _open(self) -> S:
        if self._ready is not None:
            raise UsageError(f"cannot open {self.name!r} twice: call node.replicated() again")
        owner = self._owner = await self._find_owner() or self._start()
        owner._users += 1
        assert owner._ready is not None
        self._ready = owner._ready
        try:
            return await asyncio.shield(self._ready)
        except asyncio.CancelledError:
            await self._release()
            raise

    async def _release(self) -> None:
        owner, self._owner = self._owner, None
        if owner is not None:
            owner._users -= 1
            if owner._users <= 0:
                await owner.close()

    async def _find_owner(self) -> ReplicatedContextManager[S] | None:
        """Return the instance that has the object open, after waiting for one that is closing."""
        while other := next((each for each in self._node._objects if each.name == self.name), None):
            assert isinstance(other, ReplicatedContextManager)
            if other.has_ended or other._users <= 0:
                await other.close()
            elif other._settings == self._settings:
                return other
            else:
                raise UsageError(
                    f"object {self.name.decode(errors='replace')!r} is already open on this node "
                    "with another class, `writes` or `watch`: pass the same arguments"
                )
        return None

    @property
    def _settings(self) -> tuple[object, ...]:
        return self._cls, self._type_arguments, self._is_mergeable, self._watch

    def _start(self) -> ReplicatedContextManager[S]:
        self._ready = asyncio.get_running_loop().create_future()
        self._ready.add_done_callback(asyncio.Future.exception)  # all users may have given up
        self._opening = asyncio.create_task(self._create_handle())
        self._task = asyncio.create_task(self._run(self._opening, self._ready))
        forks.watch(self)
        self._node._objects.add(self)
        return self

    async def _create_handle(self) -> S:
        session = await self._open_session()
        self.writer_name = session.client.hex()
        self._handle = handle = Handle(session, self.name, self._cls, self._watch)
        opening = asyncio.current_task()
        assert opening is not None
        handle.on_end = opening.cancel
        opened: S = await handle.open(verify_replay=self._verify_replay)
        link = opened._link
        link.type_arguments = self._type_arguments
        link.key_codec, link.codec = self._codecs[0], self._codecs[-1]
        return opened

    async def _open_session(self) -> Session:
        if not self._is_mergeable:
            return await self._node._shared_session()
        return await self._node._mergeable_session(
            self.name, self._cls, verify_replay=self._verify_replay
        )

    async def _run(self, opening: asyncio.Task[S], ready: asyncio.Future[S]) -> None:
        """Report the outcome of opening, and clean up when the handle has ended."""
        error: BaseException | None = None
        try:
            await asyncio.wait([opening])
            error = None if opening.cancelled() else opening.exception()
            if not (opening.cancelled() or error or ready.done()):
                assert self._handle is not None
                ready.set_result(opening.result())
                await self._handle.ended.wait()
        finally:
            opening.cancel()
            if self._handle is not None:
                self._handle.end(error)
                error = self._handle.error
                if self._is_mergeable:
                    await self._handle.session.close()
            fail_all([ready], error or UsageError(CLOSED))
            self._node._objects.discard(self)
            self.on_end()


def _find_type_arguments(declared: Any) -> tuple[Any, ...]:
    """Return the type arguments of a built-in type, which may be a base class of `declared`."""
    cls = get_origin(declared) or declared
    bases = [base for each in cls.__mro__ for base in vars(each).get("__orig_bases__", ())]
    for each in (declared, *bases):
        if is_builtin(get_origin(each) or Replicated):
            return get_args(each)
    return ()


def _check_arguments(cls: object, writes: str) -> None:
    if not (isinstance(cls, type) and issubclass(cls, Replicated)):
        raise UsageError(f"expected a subclass of unisono.replicated.Replicated, got {cls!r}")
    if writes not in ("majority", "always"):
        raise UsageError(f"writes must be 'majority' or 'always', got {writes!r}")
    if writes == "always" and not hasattr(cls, "merge"):
        message = "merge(self, other), which reconciles partitions"
        raise UsageError(f"writes='always' requires {cls.__name__} to define {message}")
