"""The base class that makes type checkers see a user-defined class as its blocking proxy."""

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Self, TypeVar

from unisono.replicated._state import replicated_object
from unisono.replicated._state.replicated_object import Change

R = TypeVar("R")


class Replicated(replicated_object.Replicated):
    """A base class for replicated objects that are opened with the blocking API.

    At run time it is equivalent to `unisono.replicated.Replicated`. Type checkers see its commands
    as methods that return their results, and the proxy as an instance of the class. They still see
    an `async def` method as asynchronous, although the proxy waits for it.

    Example:
        >>> class Tickets(blocking.Replicated):
        ...     sold = 0
        ...
        ...     @replicated.command
        ...     def sell(self, count: int) -> int:
        ...         self.sold += count
        ...         return self.sold
        >>> node.replicated("tickets", Tickets).sell(4)
        4
    """

    __slots__ = ()

    if TYPE_CHECKING:

        def _has_blocking_commands(self) -> None: ...
        def __enter__(self) -> Self: ...
        def __exit__(self, *error: object) -> None: ...
        def latest(self) -> Self: ...  # type: ignore[override]  # the proxy waits
        def until(self, condition: Callable[[], R]) -> R: ...  # type: ignore[override]  # the proxy waits
        def changes(self) -> Iterator[Change]: ...  # type: ignore[override]  # the proxy waits
