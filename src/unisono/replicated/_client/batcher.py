"""Batches a replica's read barriers and commands.

Commands submitted in the same event loop iteration are sent together. While the maximum number of
batches is in flight, the next batch keeps growing.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future as ThreadFuture
from functools import partial
from threading import get_ident
from typing import Any, Final, TypeAlias

from unisono._base.errors import (
    ClusterError,
    CommitUnknown,
    CsError,
    Diverged,
    UsageError,
)
from unisono._os.entropy import random_bytes
from unisono._os.wall_clock import wall_time
from unisono.replicated._client.command_future import CommandFuture
from unisono.replicated._client.session import Session
from unisono.replicated._limits import (
    BATCHES_IN_FLIGHT_MAX,
    COMMANDS_PER_BATCH_MAX,
    COMMANDS_WAITING_MAX,
)
from unisono.replicated._state.calls import Call, Deferred
from unisono.replicated._state.command_batch import CommandBatch, Run
from unisono.replicated._state.command_machine import CommandMachine
from unisono.replicated._state.operations import Batch, encode_operation
from unisono.replicated._state.outcomes import Failure
from unisono.replicated._state.plain_values import ATOMS, copy_plain, encode

Futures: TypeAlias = "list[asyncio.Future[Any]]"

SEED_BYTES: Final = 7
_OTHER_LOOP: Final = (
    "the object belongs to another event loop: from other threads, use "
    "`asyncio.run_coroutine_threadsafe()` with the loop that opened it"
)


class Batcher:
    """The queue of one object's commands and read barriers."""

    def __init__(self, session: Session, name: bytes, machine: CommandMachine[Any]) -> None:
        self.error: BaseException | None = None
        """The reason why calls are rejected, if they are."""
        self._session = session
        self._name = name
        self._machine = machine
        self._loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._batches: deque[CommandBatch] = deque()
        """Batches that have not been sent yet."""
        self._count = 0
        """The number of commands in those batches, except for the open one."""
        self._open: CommandBatch | None = None
        """The last of those batches, if it accepts more commands."""
        self._barriers: Futures = []
        """Read barriers, which complete when the next batch commits."""
        self._in_flight: dict[int, tuple[Futures, Futures]] = {}
        """The commands and barriers that have been sent, by batch number."""
        self._received = 0
        self._expects_crowd = False
        """Whether the last batch had several callers, whose next commands should stay together."""
        self._is_flush_scheduled = False

    @property
    def is_idle(self) -> bool:
        """Whether all commands have completed."""
        return not (self._batches or self._in_flight)

    def submit(self, name: str, arguments: tuple[Any, ...]) -> Call[Any]:
        """Queue a command and return a future for its result.

        Raises:
            ClusterError: With code QUEUE_FULL, if too many commands are queued.
            UsageError: If an argument cannot be serialised.
        """
        batch = self._open
        if batch is None or self.error is not None or get_ident() != self._thread:
            return self._start_batch(name, arguments)
        future: Any = CommandFuture(loop=self._loop)
        if batch.add(name, arguments, future):
            self._close_batch()
        return future  # type: ignore[no-any-return]  # a coroutine by protocol, not by descent

    def _start_batch(self, name: str, arguments: tuple[Any, ...]) -> Call[Any]:
        if self.error is not None:
            raise self.error.with_traceback(None)
        if get_ident() != self._thread:  # cheaper than get_running_loop()
            return submit_from_thread(self._loop, self.submit, name, arguments)
        if self._count >= COMMANDS_WAITING_MAX:
            message = (
                f"too many queued commands (maximum {COMMANDS_WAITING_MAX}): await some "
                "before sending more"
            )
            raise ClusterError(CsError.QUEUE_FULL, message)
        batch = CommandBatch(min(COMMANDS_PER_BATCH_MAX, COMMANDS_WAITING_MAX - self._count))
        future: Any = CommandFuture(loop=self._loop)
        is_full = batch.add(name, arguments, future)
        self._batches.append(batch)
        self._open = batch
        if is_full:
            self._close_batch()
        if not self._is_flush_scheduled:
            if len(self._batches) == 1 and not (self._in_flight or self._expects_crowd):
                self._flush()  # send now; later commands in this iteration are batched
            else:
                self._schedule_flush()
        return future  # type: ignore[no-any-return]  # a coroutine by protocol, not by descent

    def _close_batch(self) -> None:
        if self._open is not None:
            self._count += len(self._open.waiting)
            self._open = None

    async def barrier(self) -> None:
        """Wait until the replica has executed everything that was committed before this call."""
        if self.error is not None:
            raise self.error.with_traceback(None)
        if asyncio.get_running_loop() is not self._loop:
            raise UsageError(_OTHER_LOOP)
        future = self._loop.create_future()
        self._barriers.append(future)
        self._schedule_flush()
        await future

    async def drain(self) -> None:
        """Wait until the commands that have been submitted so far have completed."""
        while not self.is_idle:
            await self.barrier()

    def reject(self, error: BaseException) -> None:
        """Fail all pending calls, and further ones until `error` is reset."""
        self.error = error
        outcome = error
        if not isinstance(error, Diverged):
            outcome = CommitUnknown(f"the command may or may not have been committed: {error}")
        for commands, barriers in self._in_flight.values():
            fail_all(commands, outcome)
            fail_all(barriers, error)
        for futures in (self._barriers, *(batch.waiting for batch in self._batches)):
            fail_all(futures, error)
        self._in_flight.clear()
        self._batches.clear()
        self._barriers, self._count, self._open = [], 0, None

    def _schedule_flush(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Send queued batches up to the in-flight limit. One is sent even if the log is busy."""
        self._is_flush_scheduled = False
        while (self._batches or self._barriers) and len(self._in_flight) < BATCHES_IN_FLIGHT_MAX:
            if self._session.is_stopping or (self._in_flight and self._session.is_full):
                return
            barriers, self._barriers = self._barriers, []
            batch = self._batches.popleft() if self._batches else CommandBatch()
            if batch is self._open:
                self._close_batch()
            self._count -= len(batch.waiting)
            try:
                self._send(batch.runs, batch.waiting, barriers)
            except ClusterError:  # too large: isolate the offending command
                self._send_individually(batch)
                self._barriers += barriers

    def _send_individually(self, batch: CommandBatch) -> None:
        for runs, future in batch.divide():
            try:
                self._send(runs, [future], [])
            except ClusterError as error:
                fail_all([future], error)

    def _send(self, runs: list[Run], commands: Futures, barriers: Futures) -> None:
        number = next(self._session.batch_numbers)
        on_done = partial(self._on_done, number)
        if runs:
            version, seed = self._machine.cls._version, int.from_bytes(random_bytes(SEED_BYTES))
            data = encode(runs)
            batch = Batch(self._name, version, number, self._received, wall_time(), seed, data)
            self._session.submit((encode_operation(batch),), on_done)
        self._in_flight[number] = commands, barriers
        if not runs:
            self._session.read(on_done)

    def _on_done(self, number: int, unknown: CommitUnknown | None) -> None:
        """Resolve the futures of a batch that has been executed or whose outcome is unknown."""
        if self._session.is_stopping or number not in self._in_flight:
            return  # `reject` reports the reason
        commands, barriers = self._in_flight.pop(number)
        results, self._expects_crowd = None, len(commands) > 1
        if commands and unknown is None:
            self._received = number
            try:
                results = self._machine.results.get(self._session.client, number)
            except CommitUnknown as expired:
                unknown = expired
        if unknown is not None:
            fail_all(commands, unknown)
            self._barriers += barriers  # a read can simply be repeated
        else:
            for future in barriers if results is not None else (*barriers, *commands):
                if not future.done():
                    future.set_result(None)
            if results is not None:
                _finish_all(commands, results)
        if self._batches or self._barriers:
            self._schedule_flush()


def submit_from_thread(
    loop: asyncio.AbstractEventLoop,
    submit: Callable[[str, tuple[Any, ...]], Call[Any]],
    name: str,
    arguments: tuple[Any, ...],
) -> Call[Any]:
    """Pass a command to the object's loop. Any loop can await the result."""
    arguments = tuple(map(copy_plain, arguments))

    async def run() -> Any:
        return await submit(name, arguments)

    if loop.is_closed():
        raise UsageError("the event loop that opened the object has been closed")
    return Deferred(_wait_for_thread, asyncio.run_coroutine_threadsafe(run(), loop))


async def _wait_for_thread(future: ThreadFuture[Any]) -> Any:
    return await asyncio.wrap_future(future)


def _finish_all(futures: Futures, results: list[Any]) -> None:
    for future, result in zip(futures, results, strict=False):
        if future.done():
            continue
        if type(result) in ATOMS:
            future.set_result(result)
        elif type(result) is Failure:
            raise_in(future, result.error)
        else:  # copy it: the state machine keeps the original for state transfers
            future.set_result(copy_plain(result))


def raise_in(future: asyncio.Future[Any], error: Exception) -> None:
    """Fail `future` with an exception raised by application code."""
    if isinstance(error, StopIteration):  # coroutines cannot raise it (PEP 479)
        error = RuntimeError(f"user code raised {error!r}")
    future.set_exception(error)


def fail_all(futures: Futures, error: BaseException) -> None:
    """Fail futures with a replication error, without a warning if they are never awaited."""
    for future in futures:
        if not future.done():
            future.set_exception(error)
            future.exception()
