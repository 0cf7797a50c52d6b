"""Blocking proxies for objects of an application's own classes.

A proxy works in the calling thread. Only a mirror needs an event loop: see `class_mirror`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Self, TypeAlias, TypeVar

from unisono.replicated._client.class_calls import (
    KIND,
    Caller,
    check_class,
    create_proxy,
)
from unisono.replicated._state import replicated_object
from unisono.replicated._state.program import describe_program

if TYPE_CHECKING:
    from unisono._os.loop_thread import LoopThread
    from unisono.replicated._client.aio.session import Session as AsyncSession
    from unisono.replicated._client.objects import HostingMember
    from unisono.replicated._client.sync.session import Session

    Background: TypeAlias = Callable[[], tuple[LoopThread, AsyncSession, HostingMember | None]]

R = TypeVar("R")
S = TypeVar("S")


class Replicated(replicated_object.Replicated):
    """A base class for replicated objects that are opened with the blocking API.

    At run time it is equivalent to `unisono.Replicated`. Type checkers see its commands and queries
    as methods that return their results. They still see an `async def` method as asynchronous,
    although a mirror waits for it.

    Example:
        >>> class Tickets(blocking.Replicated):
        ...     sold = 0
        ...
        ...     @blocking.command
        ...     def sell(self, count: int) -> int:
        ...         self.sold += count
        ...         return self.sold
        >>> cluster.open("tickets", Tickets).sell(4)
        4
    """

    __slots__ = ()

    if TYPE_CHECKING:

        def _has_blocking_commands(self) -> None: ...
        def __enter__(self) -> Self: ...
        def __exit__(self, *error: object) -> None: ...
        def latest(self) -> Self: ...  # type: ignore[override]  # the mirror waits
        def until(self, condition: Callable[[], R]) -> R: ...  # type: ignore[override]  # the mirror waits
        def changes(self) -> Iterator[replicated_object.Change]: ...  # type: ignore[override]  # the mirror waits
        def close_mirror(self) -> None: ...  # type: ignore[override]  # the mirror waits


def open_class(
    session: Session,
    name: str,
    cls: type[S],
    background: Background | None = None,
    *,
    verify_replay: bool = True,
) -> S:
    """Return a proxy for a hosted object. A member in the `background` hosts it from now on."""
    kind = check_class(cls)
    if background is None:
        session.read(KIND, name, "open", (describe_program(kind),))
    else:
        from unisono.replicated._client.aio import classes  # lazy: avoids loading asyncio

        loop, twin, member = background()
        loop.run(partial(classes.open_class, twin, name, kind, member, verify_replay=verify_replay))
    proxy: S = create_proxy(name, kind, Caller(session, name, kind))
    return proxy


def open_mirror(
    session: Session,
    name: str,
    cls: type[S],
    background: Background,
    *,
    max_staleness: float | None = 5.0,
    verify_replay: bool = True,
) -> S:
    """Return a local replica, which the `background` keeps up to date."""
    from unisono.replicated._client.sync.class_mirror import Binding  # lazy: avoids loading asyncio

    options = {"max_staleness": max_staleness, "verify_replay": verify_replay}
    binding = Binding(session, name, cls, background, options)
    mirror: S = binding.mirror
    return mirror
