"""Blocking proxies for objects of an application's own classes.

A proxy works in the calling thread. Only a mirror needs an event loop: see `class_mirror`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeAlias, TypeVar

from unisono._base.errors import UnisonoError
from unisono.replicated._client.class_calls import (
    HOSTED_KIND,
    KIND,
    check_class,
    create_proxy,
    decode_outcome,
    describe_lost_result,
    find_channel,
)
from unisono.replicated._state import replicated_object
from unisono.replicated._state.class_tickets import Ticket
from unisono.replicated._state.program import describe_program

if TYPE_CHECKING:
    from unisono._os.loop_thread import LoopThread
    from unisono.replicated._client.aio.classes import Writes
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


class BlockingCaller:
    """Sends calls, and waits for their results."""

    def __init__(
        self, session: Session, name: str, cls: type[replicated_object.Replicated]
    ) -> None:
        self.redeem: Callable[[Ticket], Any] = self._redeem
        """Returns the result of a committed call, or raises its exception."""
        self.kind = HOSTED_KIND
        self._session = session
        self._channel = find_channel(session, name)
        self._cls = cls

    def query(self, name: str, arguments: tuple[Any, ...]) -> Any:
        """Return the result of a query."""
        return self._channel.query(self._session, self._cls, name, arguments)

    def command(self, name: str, arguments: tuple[Any, ...]) -> Any:
        """Return the result of a command."""
        number = self._channel.begin()
        try:
            ticket = self._channel.send(self._session, self.kind, self._cls, name, arguments)
            return self.redeem(ticket)
        finally:
            self._channel.end(number)

    def _redeem(self, ticket: Ticket) -> Any:
        try:
            outcome = ticket.outcome or self._channel.fetch(self._session, ticket)
        except UnisonoError as error:
            raise describe_lost_result(error) from None
        return decode_outcome(outcome)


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
    proxy: S = create_proxy(name, kind, BlockingCaller(session, name, kind))
    return proxy


def open_mirror(
    session: Session,
    name: str,
    cls: type[S],
    background: Background,
    *,
    max_staleness: float | None = 5.0,
    writes: Writes = "majority",
    verify_replay: bool = True,
) -> S:
    """Return a local replica, which the `background` keeps up to date."""
    from unisono.replicated._client.sync.class_mirror import Binding  # lazy: avoids loading asyncio

    options = {"max_staleness": max_staleness, "writes": writes, "verify_replay": verify_replay}
    binding = Binding(session, name, cls, background, options)
    if writes == "majority":
        caller = BlockingCaller(session, name, check_class(cls))
        caller.kind, caller.redeem = KIND, binding.redeem
        binding.commands = create_proxy(name, check_class(cls), caller)
    mirror: S = binding.mirror
    return mirror
