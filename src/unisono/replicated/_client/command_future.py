"""The future for a command's result."""

import asyncio
from typing import Any


class CommandFuture(asyncio.Future[Any]):
    """A future that also implements the coroutine protocol, so that a task can run it.

    `await` and `gather` treat it as a future, and never call the methods below.
    """

    __slots__ = ()

    def send(self, _value: None, /) -> "CommandFuture":
        """Take one step of `Future.__await__`."""
        if self.done():
            raise StopIteration(self.result())
        self._asyncio_future_blocking = True
        return self

    def throw(self, error: Any, /, *_legacy: Any) -> Any:
        """Stop waiting for the result, and raise `error`."""
        self.cancel()
        raise error

    def close(self) -> None:
        """Stop waiting for the result."""
        self.cancel()
