"""Runs the core of a client on an event loop, to which it binds at the first call."""

from __future__ import annotations

import asyncio
import socket
import threading
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import Context
from functools import partial
from math import inf
from threading import get_ident
from typing import Any, Final

from unisono._base.errors import UsageError
from unisono._base.limits import KIB
from unisono._os import forks, leaks
from unisono._os.watched_socket import Socket
from unisono.replicated._client.aio.dial import Dialer
from unisono.replicated._client.aio.primitives import Call, CommandFuture, Deferred
from unisono.replicated._client.deadlines import context_without_deadline
from unisono.replicated._client.remote.channel import Channel
from unisono.replicated._client.remote.core import ClientCore
from unisono.replicated._client.remote.driver import (
    TIMER_SECONDS_MIN,
    BaseDriver,
    T,
    Ts,
)
from unisono.replicated._client.remote.requests import ClientQuery, Command, Condition

READ_BYTES: Final = 64 * KIB
SEND_FLAGS: Final = getattr(socket, "MSG_NOSIGNAL", 0)


class _ReadBuffer(threading.local):
    """One buffer for all connections of an event loop, since each read is copied out at once."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(READ_BYTES))


_read_buffer: Final = _ReadBuffer()


class LoopStream:
    """A stream of bytes, with a queue for the output that the socket does not take.

    Only `close` calls the owner back directly, so a failed write never re-enters its caller.
    Whatever the peer wrote before it left is delivered, even if a write detects the loss first.
    """

    is_open = False
    """True until `on_closed` is called."""

    def __init__(
        self,
        stream: Socket,
        on_input: Callable[[bytes], object],
        on_closed: Callable[[str], object],
        on_progress: Callable[[], object] = lambda: None,
    ) -> None:
        """Start reading. `on_progress` is called whenever a write that had blocked continues."""
        self._on_input, self._on_closed, self._on_progress = on_input, on_closed, on_progress
        self._loop, self._buffer = asyncio.get_running_loop(), _read_buffer.view
        self._process = forks.current()
        self._socket, self.is_open = stream, True
        self._queued: list[bytes] = []
        self._sending: bytes | memoryview = b""
        """TLS requires an interrupted write to be repeated with the same data."""
        stream.watch_readable(partial(leaks.call, weakref.ref(self), LoopStream._read))
        forks.watch(self)

    def __del__(self) -> None:
        if self.is_open and self._process.is_ancestor():
            self.disown()  # the collector may have removed it from the watch list
        elif self.is_open:
            warning = "a connection between a client and a member was never closed"
            leaks.close_leaked(warning, self._loop, (), self._socket.close)

    def send(self, data: bytes) -> None:
        """Write now, unless earlier output is still waiting."""
        if self._sending:
            self._queued.append(data)
        elif self.is_open:
            self._sending = data
            if not self._write():
                self._socket.watch_writable(self._on_writable)

    def close(self, reason: str) -> None:
        """Close the socket and call `on_closed`, unless that has already happened."""
        if self.is_open:
            self.is_open, self._sending, self._queued = False, b"", []
            self._socket.close()
            self._on_closed(reason)

    def disown(self) -> None:
        """Release the socket in a forked child without touching the parent's event loop."""
        self.is_open = False
        self._socket.disown()

    def _read(self) -> None:
        forks.check()
        try:
            count = self._socket.recv_into(self._buffer)
        except BlockingIOError:
            self._on_input(b"")  # a part of a TLS record also shows that the peer is alive
        except OSError as error:
            self.close(str(error))
        else:
            if count:
                self._on_input(self._buffer[:count].tobytes())
            else:
                self.close("the peer closed the connection")

    def _write(self) -> bool:
        """Return False if the socket is full."""
        try:
            while self._sending:
                count = self._socket.sendmsg([self._sending], (), SEND_FLAGS)
                if count < len(self._sending):
                    self._sending = memoryview(self._sending)[count:]
                else:
                    self._sending, self._queued = b"".join(self._queued), []
        except BlockingIOError:
            return False
        except OSError as error:
            self._loop.call_soon(self._finish, str(error))
        return True

    def _on_writable(self) -> None:
        forks.check()
        sending = self._sending
        if self._write():
            self._socket.watch_writable(None)
        if self._sending is not sending:
            self._on_progress()

    def _finish(self, reason: str) -> None:
        """Close after a failed write. The peer's last frames may say why."""
        forks.check()
        with suppress(OSError):
            while self.is_open and (count := self._socket.recv_into(self._buffer)):
                self._on_input(self._buffer[:count].tobytes())
        self.close(reason)


_OTHER_LOOP: Final = (
    "the connection belongs to another event loop: from other threads, use "
    "`asyncio.run_coroutine_threadsafe()` with the loop that opened it"
)
_FORKED: Final = "the event loop belongs to the parent process: start a new one after fork()"
_FOREIGN: Final = object()
"""Stands in for the future of a call that another thread has made."""


class _LoopTransport:
    """A `Transport`."""

    def __init__(self, driver: Driver, channel: Channel, dial: Any, context: Context) -> None:
        self._driver, self._channel = driver, channel
        self._link: LoopStream | None = None
        self._is_closed = False
        self.task = driver._loop.create_task(self._open(dial), context=context)

    async def _open(self, dial: Any) -> None:
        channel, target = self._channel, self._channel.target
        if isinstance(dial, Dialer):
            dial = partial(
                dial, turn=target.turn, renews=channel.renews, on_accepted=channel.on_accepted
            )
        try:
            stream = await dial(target.address)
        except Exception as error:  # noqa: BLE001  # the channel retries it, or passes it on
            self._report(self._channel.on_failure, error)
            return
        if self._is_closed:
            stream.close()
            return
        self._link = LoopStream(stream, self._on_input, self._on_closed, self._channel.on_progress)
        self._report(self._channel.on_connected)

    def _report(self, event: Callable[[*Ts], None], *arguments: *Ts) -> None:
        if not self._is_closed:
            self._driver.core.on_event(self._channel)
            self._driver.step(event, *arguments)

    def _on_input(self, data: bytes) -> None:
        self._driver.core.on_event(self._channel)
        self._driver.step(self._channel.on_input, data)

    def _on_closed(self, reason: str) -> None:
        self._report(self._channel.on_failure, OSError(reason))

    def flush(self) -> None:
        assert self._link is not None
        frames, self._channel.output = self._channel.output, []
        self._link.send(b"".join(frames))

    def close(self) -> None:
        self._is_closed = True
        if self._link is not None:
            self._link.close("the client has disconnected")
        elif not self.task.get_loop().is_closed():
            self.task.cancel()


class Driver(BaseDriver):
    """Sends a lone call at once, and the further calls of a loop iteration together."""

    mutex: AbstractContextManager[object] = nullcontext()
    """Excludes callbacks, which on an event loop takes nothing."""
    _is_dormant = False
    _loop: asyncio.AbstractEventLoop
    _parents_loop: asyncio.AbstractEventLoop | None = None

    def disown(self) -> None:
        """Start over in a forked child, which must leave the parent's loop alone."""
        if self._thread:
            self._parents_loop = self._loop
        super().disown()

    def _lacks_own_loop(self) -> bool:
        """Return True in a forked child that has not started an event loop."""
        if self._thread or self._parents_loop is None:
            return False
        return asyncio._get_running_loop() in (None, self._parents_loop)

    def _reset(self) -> None:
        super()._reset()
        self._thread = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = inf
        self._is_flush_scheduled = self._is_timer_weak = False
        self._dials: set[asyncio.Task[None]] = set()

    def bind(self) -> bool:
        """Adopt the caller's loop. Return False if the client still has another one."""
        forks.check()
        if self._thread and not self._loop.is_closed():
            return False
        if self._lacks_own_loop():
            raise UsageError(_FORKED)
        try:
            self._loop = asyncio.get_running_loop()
        except RuntimeError:
            raise UsageError("no event loop is running: use unisono.blocking instead") from None
        if self._thread:
            self.core.repair()
        self._thread, self._context = get_ident(), context_without_deadline()
        self._timer_due, self._is_flush_scheduled, self._dials = inf, False, set()
        return True

    def _create_waiter(self) -> Any:
        if (self._thread == get_ident() and self._loop.is_running()) or self.bind():
            return CommandFuture(loop=self._loop)
        return _FOREIGN

    def _call(self, request: Command | ClientQuery | Condition) -> Call[Any]:
        future: Any = request.waiter
        if future is _FOREIGN:
            return self._call_from_thread(request)
        if type(request) is ClientQuery and request.waits:
            future.add_done_callback(partial(self._withdraw, self.core, request))
        if self._is_flush_scheduled:
            self._core.submit(request)
        else:
            self._submit(request)
        return future  # type: ignore[no-any-return]  # a coroutine by protocol, not by descent

    def _withdraw(self, core: ClientCore, query: ClientQuery, _future: object) -> None:
        self.step(core.withdraw, query)

    def _submit(self, request: Command | ClientQuery | Condition) -> None:
        """Accept a request without waiting for it, and leave time for others to join its batch."""
        core = self.core
        others = core.backlog if isinstance(request, ClientQuery) else core.writer.queue
        is_crowded = others or core.writer.sent or core.writer.expects_crowd
        may_defer = is_crowded and not (self._is_flush_scheduled or isinstance(request, Condition))
        if may_defer and self._thread == get_ident() and self._loop.is_running():
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush, context=self._context)
        self.step(core.submit, request)

    def _call_from_thread(self, request: Command | ClientQuery | Condition) -> Call[Any]:
        """Pass a call to the client's loop. Any loop can await the result."""

        async def submit() -> Any:
            request.waiter = self._create_waiter()
            return await self._call(request)

        async def wait() -> Any:
            return await asyncio.wrap_future(outcome)

        if not self._loop.is_running():
            raise UsageError(_OTHER_LOOP)
        outcome = asyncio.run_coroutine_threadsafe(submit(), self._loop)
        return Deferred(wait)

    def step(self, action: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Run something that changes the core, and do the I/O that follows. This never waits."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        if self._thread != get_ident() or self._loop.is_closed():
            if self._thread and self._loop.is_closed() and asyncio._get_running_loop() is None:
                return action(*arguments)  # a finalizer; the next loop, if any, does the I/O
            if self._lacks_own_loop():
                return action(*arguments)  # the child is leaving its parent's blocks
            if not self.bind():
                raise UsageError(_OTHER_LOOP)
        result, core = action(*arguments), self._core
        if self._is_flush_scheduled and not core.keeper.callbacks and self._loop.is_running():
            return result  # sending now would split the batch
        core.advance()
        for channel in core.channels:
            if channel.output and channel.transport is not None:
                channel.transport.flush()
        if core.due < self._timer_due or (self._is_timer_weak and not core.is_idle):
            self._set_timer()
        if core.keeper.callbacks:
            self._run_callbacks()
        if core.warnings:
            self._log_warnings()
        return result

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        self.step(lambda: None)

    def _set_timer(self) -> None:
        """Schedule the next step. An idle client that has been dropped can still be collected."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due, self._is_timer_weak = self.core.due, self.core.is_idle
        weak = partial(leaks.call, weakref.ref(self), Driver._on_timer)
        seconds = max(self._timer_due - self.core.now(), TIMER_SECONDS_MIN)
        callback = weak if self._is_timer_weak else self._on_timer
        self._timer = self._loop.call_later(seconds, callback, context=self._context)

    def _on_timer(self) -> None:
        self._timer_due = inf
        self.step(lambda: None)

    def _connect(self, channel: Channel) -> _LoopTransport:
        connection = _LoopTransport(self, channel, self._dial, self._context.copy())
        self._dials.add(connection.task)
        connection.task.add_done_callback(self._dials.discard)
        return connection

    async def _shut_down(self) -> None:
        if asyncio._get_running_loop() is None:  # a forked child is leaving the parent's blocks
            self.core.close()
            return
        self.step(self.core.close)
        if self._timer is not None:
            self._timer.cancel()
        if self._dials:
            await asyncio.wait(self._dials)
