"""asyncio under the shared source: one socket that the loop watches.

See:         `unisono.ais._client.sync.backend` offers the same names to the generated twin.
"""

from __future__ import annotations

import asyncio
import socket
import warnings
import weakref
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Final, Protocol, TypeVar

from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._client.aio.waiters import Waiters, now
from unisono._client.aio.watch import call
from unisono._client.discovery import connect_ais
from unisono._linux import forks
from unisono.ais._client.core import Core
from unisono.ais._limits import AIS_REQUEST_WINDOW

__all__ = ["Connection", "Turn", "now", "open_connection", "sleep"]

sleep = asyncio.sleep
Turn = asyncio.Lock
READ_BYTES: Final = 1 << 18
_T = TypeVar("_T")


class Stream(Protocol):
    """What a connection does with its socket, which never blocks; the loop can watch it."""

    def fileno(self) -> int:
        """Negative when it is closed."""
        ...

    def recv(self, size: int, /) -> bytes:
        """What is there; nothing at the end. BlockingIOError, OSError."""
        ...

    def send(self, data: bytearray, flags: int, /) -> int:
        """Send what finds space. BlockingIOError, OSError."""
        ...

    def close(self) -> None:
        """Close it."""
        ...


opener: Final[ContextVar[Callable[[Path | None], Awaitable[Stream]] | None]] = ContextVar(
    "unisono_ais_opener", default=None
)
"""Connects instead of the kernel, where daemons are simulated. Errors of `connect_ais`."""


class Connection:
    """A connection to the AIS daemon."""

    def __init__(self, stream: Stream) -> None:
        self.core = Core()
        self.turns = asyncio.Semaphore(AIS_REQUEST_WINDOW)
        """For requests that are answered soon: the daemon takes only so many."""
        self._stream = stream
        self._waiters = Waiters()
        self._answers: dict[int, asyncio.Future[bool]] = {}
        """Who waits for which answer."""
        self._deadlines: dict[int, float] = {}
        """Until when, if not for ever."""
        self._alarm: asyncio.TimerHandle | None = None
        """At the first of these, or before: one timer for all costs less than one for each."""
        self._watches_space = False
        self._will_send = False
        self._reference = weakref.ref(self)
        self._waiters.loop.add_reader(stream, call, self._reference, Connection._on_readable)
        forks.watch(self)

    def __del__(self) -> None:
        """Nobody can use it any more: what the program has locked must not stay locked."""
        stream, loop = self._stream, self._waiters.loop
        if stream.fileno() < 0:
            return

        def end() -> None:
            loop.remove_reader(stream)
            loop.remove_writer(stream)
            stream.close()

        if loop.is_closed():
            stream.close()
        else:
            loop.call_soon_threadsafe(end)  # this may be any thread
        warnings.warn("an AIS session was never closed: use `async with`", ResourceWarning, 2)

    def disown(self) -> None:
        """This process was forked: the loop and what it watches are its parent's."""
        self.core.fail(ConnectionLost("This process was forked: connect again"), is_over=True)
        self._stream.close()

    def order(self, do: Callable[[], _T]) -> _T:
        """Let the core do something, alone with it; what comes of it is sent in this turn."""
        done = do()
        if self.core.output and not self._will_send:
            self._will_send = True
            self._waiters.loop.call_soon(self._send)
        return done

    async def flush(self, deadline: float | None = None) -> None:
        """Wait until the daemon has taken most of it. ClusterError TIMEOUT."""
        while len(self.core.output) > CLIENT_UNSENT_BYTES_MAX:
            await self._waiters.wait(deadline)

    async def answer(self, number: int, deadline: float | None) -> None:
        """Until the core has the answer, or the connection is lost. ClusterError TIMEOUT."""
        if self.core.has_answer(number) or self.core.lost is not None:
            return
        future = self._answers[number] = self._waiters.loop.create_future()
        _awaited.add(self)
        if deadline is not None:
            self._deadlines[number] = deadline
            if self._alarm is None or deadline < self._alarm.when():
                self._set_alarm(deadline)
        try:
            in_time = await future
        finally:
            self._answers.pop(number, None)
            self._deadlines.pop(number, None)
            if not self._deadlines:
                self._set_alarm(None)
            if not self._answers:
                _awaited.discard(self)
        if not in_time:
            raise ClusterError(CsError.TIMEOUT)

    def _set_alarm(self, time: float | None) -> None:
        if self._alarm is not None:
            self._alarm.cancel()
        do = self._reference, Connection._on_time
        self._alarm = None if time is None else self._waiters.loop.call_at(time, call, *do)

    def _on_time(self) -> None:
        assert self._alarm is not None
        end = self._alarm.when()
        for number in [each for each, deadline in self._deadlines.items() if deadline <= end]:
            del self._deadlines[number]
            _resolve(self._answers[number], False)
        self._set_alarm(min(self._deadlines.values(), default=None))

    async def progress(self, seen: int, deadline: float | None) -> None:
        """Until the core's version may differ from `seen`. ClusterError TIMEOUT."""
        if self.core.version == seen:
            await self._waiters.wait(deadline)

    def close(self) -> None:
        """End the connection, and with it all that the program has through it."""
        self.core.fail(ConnectionLost("This connection is closed"), is_over=True)
        self._end()

    def _on_readable(self) -> None:
        try:
            self.core.receive(self._stream.recv(READ_BYTES))
        except BlockingIOError:
            return
        except OSError:
            self.core.receive(b"")
        for number in self.core.answered:
            if future := self._answers.get(number):
                _resolve(future, True)
        self.core.answered.clear()
        self._send()  # what the core confirms or gives back
        self._waiters.wake()

    def _send(self) -> None:
        self._will_send = False
        if self._stream.fileno() < 0:
            return
        output = self.core.output
        try:
            while output:
                del output[: self._stream.send(output, socket.MSG_NOSIGNAL)]
        except BlockingIOError:
            pass
        except OSError:
            self._read_rest()
        if self.core.lost is not None:
            self._end()
        elif bool(output) != self._watches_space:
            self._watch_space(bool(output))

    def _read_rest(self) -> None:
        """The daemon has gone, and may have said why."""
        try:
            while self.core.lost is None:
                self.core.receive(self._stream.recv(READ_BYTES))
        except OSError:
            self.core.receive(b"")

    def _watch_space(self, wanted: bool) -> None:
        self._watches_space = wanted
        if wanted:
            do = Connection._on_writable
            self._waiters.loop.add_writer(self._stream, call, self._reference, do)
        else:
            self._waiters.loop.remove_writer(self._stream)

    def _on_writable(self) -> None:
        self._send()
        self._waiters.wake()

    def _end(self) -> None:
        if self._stream.fileno() >= 0:
            self._watch_space(False)
            self._waiters.loop.remove_reader(self._stream)
            self._stream.close()
        for future in self._answers.values():
            _resolve(future, True)
        self._waiters.wake()


_awaited: Final[set[Connection]] = set()
"""Who waits is kept, though nobody else may know the task."""


def _resolve(future: asyncio.Future[bool], in_time: bool) -> None:
    if not future.done():
        future.set_result(in_time)


async def open_connection(directory: Path | None, deadline: float) -> Connection:
    """Connect; waits while the daemon has no time for new programs. Errors of `connect_stream`."""
    while True:
        try:
            connect = opener.get()
            return Connection(await connect(directory) if connect else connect_ais(directory))
        except ClusterError as reason:
            if reason.code is not CsError.TRY_AGAIN or now() > deadline:
                raise
        await sleep(0.05)
