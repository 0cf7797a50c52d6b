"""The source of those containers of the state that grow with its data."""

from collections.abc import Iterable, Iterator, MutableMapping
from contextvars import ContextVar
from typing import Final, Protocol, TypeVar, overload

from unisono.store.state.heap import Blocks, Directory, new_block

T = TypeVar("T")
K = TypeVar("K", bound=int | bytes)
V = TypeVar("V", bound=int | bytes)


class BlockList(Protocol[T]):
    """As much of a list as the tables use."""

    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[T]: ...
    @overload
    def __getitem__(self, index: int, /) -> T: ...
    @overload
    def __getitem__(self, index: slice, /) -> list[T]: ...
    @overload
    def __setitem__(self, index: int, value: T, /) -> None: ...
    @overload
    def __setitem__(self, index: slice, value: Iterable[T], /) -> None: ...
    def __delitem__(self, index: int, /) -> None: ...


class Containers:
    """Creates containers in memory."""

    def new_blocks(self, first: T) -> BlockList[T]:
        """Return a list of blocks. Change each one before looking up a block of any list again."""
        return Blocks([first])

    def new_dict(self) -> MutableMapping[K, V]:
        """Return a mapping of numbers or bytes to numbers or bytes."""
        return {}

    def new_directory(self) -> MutableMapping[bytes, T]:
        """Return a mapping of names to running objects."""
        return Directory()

    def new_history(self) -> list[bytes]:
        """Return a list for the events of watches, on which no command depends."""
        return new_block([])


containers: Final = ContextVar("unisono_containers", default=Containers())  # noqa: B039  # it has no state
"""Only the tools that read files offline change it."""
