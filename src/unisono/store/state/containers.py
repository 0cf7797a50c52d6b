"""The source of those containers of the state that grow with its data."""

from contextvars import ContextVar
from typing import Any, Final, TypeVar

from unisono.store.state.heap import Blocks, Directory, new_block

T = TypeVar("T")


class Containers:
    """Creates containers in memory."""

    def new_blocks(self, first: T) -> list[T]:
        """Return a list of blocks. Change each one before looking up a block of any list again."""
        return Blocks([first])

    def new_dict(self) -> dict[Any, Any]:
        """Return a mapping of numbers or bytes to numbers or bytes."""
        return {}

    def new_directory(self) -> dict[bytes, Any]:
        """Return a mapping of names to running objects."""
        return Directory()

    def new_history(self) -> list[bytes]:
        """Return a list for the events of watches, on which no command depends."""
        return new_block([])


containers: Final = ContextVar("unisono_containers", default=Containers())  # noqa: B039  # it has no state
"""Only the tools that read files offline change it."""
