"""Sends commands to the lock table, in order and in batches."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from unisono._base.errors import CommitUnknown
from unisono.replicated._client.session import Session
from unisono.replicated._limits import LOCK_COMMANDS_PER_BATCH_MAX
from unisono.replicated._state.lock_messages import Break, Command, Query
from unisono.replicated._state.operations import Locking, encode_operation

Callback: TypeAlias = Callable[[bool], object]
"""Is called after the notifications that a command causes, with False if its fate is unknown."""


class LockChannel:
    """Sends a command at once if none is in flight, and otherwise with those that follow it."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._loop = asyncio.get_running_loop()
        self._commands: list[Command] = []
        self._callbacks: list[Callback] = []
        self._in_flight = 0

    def send(self, command: Command, callback: Callback = lambda is_committed: None) -> None:
        """Queue a command. The callback is never called before this returns."""
        is_alone = type(command) is Break or type(command) is Query
        if is_alone:
            self._flush()
        self._commands.append(command)
        self._callbacks.append(callback)
        if is_alone or not self._in_flight or len(self._commands) == LOCK_COMMANDS_PER_BATCH_MAX:
            self._flush()
        elif len(self._commands) == 1:
            self._loop.call_soon(self._flush)

    async def commit(self, command: Command) -> None:
        """Send a command, and wait until it has been executed or its fate is unknown."""
        done = asyncio.Event()
        self.send(command, lambda is_committed: done.set())
        await done.wait()

    def _flush(self) -> None:
        if not self._commands:
            return
        operation = encode_operation(Locking(b"", self._commands))
        on_done = partial(self._on_done, self._callbacks)
        self._commands, self._callbacks = [], []
        self._in_flight += 1
        if self._session.is_stopping:
            self._loop.call_soon(on_done, CommitUnknown("the session has stopped"))
        else:
            self._session.submit((operation,), on_done)

    def _on_done(self, callbacks: list[Callback], unknown: CommitUnknown | None) -> None:
        self._in_flight -= 1
        for callback in callbacks:
            callback(unknown is None)
