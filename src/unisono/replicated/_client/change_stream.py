"""The iterator behind `Replicated.changes`."""

import asyncio
from collections import deque
from typing import Self

from unisono._base.errors import UsageError
from unisono.replicated._limits import CHANGES_UNREAD_MAX
from unisono.replicated._state.replicated_object import Change


class ChangeStream:
    """A bounded queue of applied commands, read with `async for`."""

    def __init__(self) -> None:
        self._unread: deque[Change] = deque()
        self._wake = asyncio.Event()
        self._error: BaseException | None = None

    def add(self, changes: list[Change]) -> None:
        """Queue `changes`, or end the iteration with an error if the reader is too far behind."""
        if self._error is not None:
            return  # never deliver changes after a gap
        if len(self._unread) < CHANGES_UNREAD_MAX:
            self._unread += changes
        else:
            message = f"more than {CHANGES_UNREAD_MAX} changes are unread"
            self._error = UsageError(f"{message}: consume them faster, or read the object directly")
        self._wake.set()

    def end(self, error: BaseException) -> None:
        """Raise `error` in the reader once it has consumed the queued changes."""
        self._error = self._error or error
        self._wake.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not self._unread:
            if self._error is not None:
                raise self._error
            self._wake.clear()
            await self._wake.wait()
        return self._unread.popleft()
