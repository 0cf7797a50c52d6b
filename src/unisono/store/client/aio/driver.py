"""Runs the core of a client on the event loops that call it.

The connections belong to the process. Each loop that has made a call watches them, and whichever
notices an event first runs the step, under a mutex. So no loop depends on another one, and a single
loop needs no thread. While the client holds something, a thread stands by, and takes the steps that
the loops have missed because they are blocked or gone.

The streams to an embedded or simulated member exist on only one loop, which does all their I/O.
"""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
import weakref
from asyncio import AbstractEventLoop, _get_running_loop
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

from unisono._base.errors import UsageError
from unisono._base.holds import RENEWALS_PER_LEASE
from unisono._os import forks, leaks, native
from unisono._os.socket_driver import RawSocket, Socket, WatchedSocket
from unisono.store.client.aio.primitives import Call, CommandFuture, Deferred
from unisono.store.client.fences import context_without_deadline
from unisono.store.client.remote.channel import Channel
from unisono.store.client.remote.dial import Dial, Dialer, Steps, Wait, dialer
from unisono.store.client.remote.driver import (
    READ_BYTES,
    TIMER_SECONDS_MIN,
    BaseDriver,
    PolledTransport,
    T,
    Ts,
)
from unisono.store.client.remote.requests import ClientQuery, Command, Condition, Convert, R

if TYPE_CHECKING:
    from typing_extensions import TypeIs

STANDBY_POLL_SECONDS: Final = 0.05
LATENESS_SECONDS_MAX: Final = 0.5
"""How late the loops may be before the thread stands in. It is less for a short lease."""
_STOPPED: Final = "the event loop of the member in this process is not running"
_FORKED: Final = "the event loop belongs to the parent process: start a new one after fork()"


class _ReadBuffer(threading.local):
    """One buffer for all connections of a thread, since each read is copied out at once."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(READ_BYTES))


_read_buffer: Final = _ReadBuffer()


class _LoopPoller:
    """One loop's watch on a client. The loop refers to it weakly while the client is idle."""

    def __init__(self, driver: Driver, loop: AbstractEventLoop) -> None:
        self.loop, self.context = loop, context_without_deadline()
        self.watched: dict[PolledTransport, tuple[Wait, Socket]] = {}
        self.due = inf
        self.is_weak = self.is_alerted = self.is_receiving = self.is_parked = False
        self._driver, self._process = driver, forks.current()
        self._timer: asyncio.TimerHandle | None = None

    def __del__(self) -> None:
        if self._process.is_ancestor():  # the collector may have kept it from being disowned
            for _, stream in self.watched.values():
                stream.disown()
            return
        if self.is_parked:  # its loop is gone, but other loops still use the connections
            return
        for _, stream in self.watched.values():
            warning = "a connection between a client and a member was never closed"
            leaks.close_leaked(warning, self.loop, (), stream.close)

    def alert(self) -> None:
        """Take a step in the next iteration of the loop. Any thread may call this."""
        if not self.is_alerted:
            self.is_alerted, loop = True, self.loop
            schedule = loop.call_soon if loop is _get_running_loop() else loop.call_soon_threadsafe
            with suppress(RuntimeError):  # the loop is closed
                schedule(self._on_alert, context=self.context)

    def watch(self, transport: PolledTransport) -> None:
        """Bring the loop's registration of a connection up to date."""
        previous, stream = self.watched.get(transport, (Wait(None), None))
        if (wait := transport.wait) == previous:
            return
        if stream is not None and previous.stream is not wait.stream:
            stream.watch_readable(None)
            stream.watch_writable(None)
            del self.watched[transport]
        if (raw := wait.stream) is None:
            return
        on_ready = partial(_on_ready, weakref.ref(self), weakref.ref(transport))
        if stream is None or previous.stream is not raw:
            stream = raw if _is_watchable(raw) else WatchedSocket(raw)
            self.context.copy().run(stream.watch_readable, on_ready)
        if wait.is_writing or previous.is_writing:
            self.context.copy().run(stream.watch_writable, on_ready if wait.is_writing else None)
        self.watched[transport] = wait, stream

    def set_timer(self, due: float) -> None:
        """Schedule the next step."""
        if self._timer is not None:
            self._timer.cancel()
        core = self._driver._core
        self.due, self.is_weak = due, core.is_idle
        if due < inf:
            weak = partial(leaks.call, weakref.ref(self), _LoopPoller._on_timer)
            seconds = max(due - core.now(), TIMER_SECONDS_MIN)
            callback = weak if self.is_weak else self._on_timer
            self._timer = self.loop.call_later(seconds, callback, context=self.context)

    def _on_alert(self) -> None:
        self.is_alerted = False
        if self.is_parked:
            self._driver.bind()
        self._driver.step(bool)

    def _on_timer(self) -> None:
        self.due, self._driver._is_unattended = inf, False
        self._driver.step(self._driver._poll)


def _is_watchable(stream: RawSocket | Socket) -> TypeIs[Socket]:
    return hasattr(stream, "watch_readable")


def _on_ready(poller: weakref.ref[_LoopPoller], transport: weakref.ref[PolledTransport]) -> None:
    if (watcher := poller()) and (ready := transport()):
        watcher._driver._on_ready(watcher, ready)


class _Standby:
    """The one thread that stands by for all clients of the process."""

    def __init__(self) -> None:
        self.disown()
        forks.watch(self, is_lasting=True)

    def disown(self) -> None:
        self.drivers: set[Driver] = set()
        self._mutex, self._is_running = native.new_rlock(), False

    def add(self, driver: Driver) -> None:
        with self._mutex, suppress(RuntimeError):  # no thread is available; the next step retries
            if not (self._is_running or sys.is_finalizing()):
                native.start_thread(self._run, "unisono-keeper")
                self._is_running = True
            self.drivers.add(driver)

    def _run(self) -> None:
        while self._is_needed():
            native.original("time", "sleep")(STANDBY_POLL_SECONDS)
            for driver in self.drivers.copy():
                try:
                    driver._stand_in()
                except Exception:  # noqa: BLE001  # it must not cost the other clients their leases
                    sys.excepthook(*sys.exc_info())

    def _is_needed(self) -> bool:
        with self._mutex:
            self._is_running = bool(self.drivers)
            return self._is_running


_standby: Final = _Standby()


def send_queued_calls() -> None:
    """Send what the clients that hold something have left for the next turn of their loops.

    Call this in a thread that runs none of those loops.
    """
    for driver in _standby.drivers.copy():
        driver.step(bool)


class Driver(BaseDriver):
    """Sends a lone call at once, and the further calls of a loop iteration together."""

    _is_dormant = False
    _parents_loops: tuple[AbstractEventLoop | None, ...] = ()

    def _reset(self) -> None:
        super()._reset()
        self._pollers: dict[AbstractEventLoop | None, _LoopPoller] = {}
        self._last_loop: AbstractEventLoop | None = None
        self._parked = weakref.WeakValueDictionary[int, _LoopPoller]()
        """The pollers of stopped loops, by the ID of the loop."""
        self._transports: dict[PolledTransport, Wait] = {}
        """What each was waiting for when the pollers were last told."""
        self._outdated: set[_LoopPoller] = set()
        self._local_dial: Dial | None = None
        """Opens the streams that exist on only one loop. There is then only one poller."""
        self._dials: dict[PolledTransport, asyncio.Task[None]] = {}
        self._has_real_sockets = self._is_unattended = self._has_standby = False

    def disown(self) -> None:
        """Start over in a forked child, which must leave the parent's loops alone."""
        self._parents_loops += (*self._pollers, *[each.loop for each in self._parked.values()])
        for transport in self._transports:
            transport.close()
            for stream in transport.opened:
                getattr(stream, "disown", stream.close)()
        super().disown()

    # -- loops -------------------------------------------------------------------------------------

    def bind(self) -> None:
        """Let the caller's loop watch the connections, unless they belong to another one."""
        loop = asyncio.get_running_loop()
        with self.mutex:
            if loop in self._parents_loops:
                raise UsageError(_FORKED)
            self._drop_closed_loops()
            if not (self._pollers or self._parked):
                if self._local_dial:
                    self._core.repair()
                self._core.channel.refresh()
                self._local_dial = dialer.get() if isinstance(self._dial, Dialer) else self._dial
                self._has_real_sockets = self._local_dial is None
            elif self._local_dial or loop in self._pollers:
                if not any(each.loop.is_running() for each in self._pollers.values()):
                    raise UsageError(_STOPPED)
                return
            self._park_stopped_loops()
            poller = self._parked.pop(id(loop), None) or _LoopPoller(self, loop)
            self._pollers[loop], poller.is_parked, self._last_loop = poller, False, loop
            self._outdated.add(poller)

    def _park_stopped_loops(self) -> None:
        """Let the collector close the loops that the application drops without closing them."""
        for poller in [each for each in self._pollers.values() if not each.loop.is_running()]:
            self._outdated.discard(self._pollers.pop(poller.loop))
            self._parked[id(poller.loop)], poller.is_parked = poller, True
            poller.alert()  # the loop now keeps it, and binds it when it runs again

    def _drop_closed_loops(self) -> None:
        for poller in [each for each in self._pollers.values() if each.loop.is_closed()]:
            poller.watched.clear()
            self._outdated.discard(self._pollers.pop(poller.loop))

    def _stand_in(self) -> None:
        """Take a step in the thread, from when the loops are late until one of them runs again."""
        core = self._core
        if (lateness := core.now() - core.due) > 0 and not self._is_unattended:
            intervals = [each.seconds / RENEWALS_PER_LEASE for each in core.keeper.leases.copy()]
            self._is_unattended = lateness > min([LATENESS_SECONDS_MAX, *intervals])
        if self._is_unattended:
            self.step(self._poll)

    # -- calls -------------------------------------------------------------------------------------

    def _call(
        self,
        request: Command | ClientQuery | Condition,
        convert: Convert[R, T],
        *,
        is_new: bool = True,
    ) -> Call[R | T]:
        """Return a future for a request on the caller's loop, and submit it if it `is_new`."""
        if getattr(loop := self._last_loop, "_thread_id", None) != native.thread_id():
            loop = _get_running_loop()  # a system call before Python 3.12
        if loop is None:
            return self._call_without_loop(request, convert)
        if loop not in self._pollers and not request.is_done:
            try:
                self.bind()
            except UsageError:
                request.is_done = True
                raise
        future: CommandFuture[R, T]
        future, poller = CommandFuture(loop=loop), self._pollers.get(loop)
        future.call, future.convert, future.poller = request, convert, poller
        if type(request) is ClientQuery and request.waits:
            withdraw = partial(self.step, self._core.withdraw, request)
            future.add_done_callback(lambda _: withdraw())
        with self._mutex:
            request.notify = future.notify
            if request.is_done:  # the future has missed the outcome
                request.is_done = False
                request.finish(request.result, request.error)
            elif not is_new:
                self.step(bool)
            elif poller and poller.is_alerted:
                self._core.submit(request)
            else:
                self._begin_batch(request, poller)
        return future

    def _call_without_loop(
        self, request: Command | ClientQuery | Condition, convert: Convert[R, T]
    ) -> Call[R | T]:
        """Serve a plain thread, or a caller like `asyncio.run(items.get(key))`."""
        with self._mutex:
            running = [each for each in self._pollers.values() if each.loop.is_running()]
            if running:
                self.step(self._core.submit, request)
                running[0].alert()
            elif any(each and each.is_running() for each in self._parents_loops):
                raise UsageError(_FORKED)

        async def wait() -> R | T:
            if request.notify is not None:
                raise RuntimeError("cannot await the same call twice")
            if _get_running_loop() is None:  # `_call` would submit the request once more
                raise UsageError("a call can be awaited only in an asyncio event loop")
            return await self._call(request, convert, is_new=not running)

        return Deferred(wait) if running else wait()  # the latter warns if it is never awaited

    def _submit(self, request: Command) -> None:
        """Accept a request without waiting for it."""
        with self.mutex:
            self._begin_batch(request, self._pollers.get(_get_running_loop()))

    def _begin_batch(
        self, request: Command | ClientQuery | Condition, poller: _LoopPoller | None
    ) -> None:
        """Send a lone request, but leave time for others to join one of a crowd."""
        core = self._core
        others = core.count_backlog() if type(request) is ClientQuery else core.writer.queue
        is_crowded = others or core.writer.sent or core.writer.expects_crowd
        if poller and is_crowded and type(request) is not Condition:
            poller.alert()
        core.submit(request)
        self._end_step(poller)

    # -- steps -------------------------------------------------------------------------------------

    def step(self, action: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Run something that changes the core, and do the I/O that follows. This never waits."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        with self._mutex:
            result = action(*arguments)
            self._end_step(self._pollers.get(_get_running_loop()))
        if self._core.warnings:
            self._log_warnings()
        return result

    def _end_step(self, poller: _LoopPoller | None) -> None:
        """Do the I/O. `poller` is that of the running loop, which takes a system call to find."""
        core = self._core
        if poller is None and not self._has_real_sockets:
            for each in self._pollers.values():
                each.alert()
            return
        if not (poller and poller.is_alerted and not core.keeper.callbacks):  # a batch is open
            core.advance(core.now())
            self._flush()
            if self._outdated:
                self._update_pollers(poller)
            if poller is None:  # the loops set the timer for a thread that has none
                for each in self._pollers.values():
                    if core.due < each.due:
                        each.alert()
            elif core.due < poller.due or (poller.is_weak and not core.is_idle):
                poller.set_timer(min(core.due, poller.due))
            if core.keeper.callbacks:
                self._run_callbacks()
        if self._has_standby != (core.has_background_work or core.keeper.due < inf):
            self._update_standby()

    def _flush(self) -> None:
        for transport, known in [*self._transports.items()]:
            if transport.channel.output and not transport.is_closed:
                transport.flush()
            if transport.wait is not known:
                self._transports[transport] = transport.wait
                self._outdated.update(self._pollers.values())
            if transport.is_closed:
                self._discard(transport)

    def _update_pollers(self, own: _LoopPoller | None) -> None:
        if own in self._outdated and own is not None:
            self._outdated.remove(own)
            for transport in self._transports:
                own.watch(transport)
                if (due := self._core.now() + transport.wait.seconds) < own.due:
                    own.set_timer(due)
        for poller in self._outdated:
            poller.alert()

    def _update_standby(self) -> None:
        if self._has_standby:
            _standby.drivers.discard(self)
            self._has_standby = self._is_unattended = False
        elif self._local_dial:  # the member is blocked whenever its loop is
            self._has_standby = True
        else:
            _standby.add(self)
            self._has_standby = self in _standby.drivers

    # -- connections -------------------------------------------------------------------------------

    def _connect(self, channel: Channel) -> PolledTransport:
        if self._local_dial is None:
            assert isinstance(self._dial, Dialer)
            sockets: list[socket.socket] = []
            steps = self._dial.connect(*channel.target, sockets, renews=channel.renews)
            transport = PolledTransport(channel, steps, sockets)
        else:
            opened: list[Socket] = []
            transport = PolledTransport(channel, _wait_for_stream(opened), opened)
            transport.wait, (poller,) = Wait(None), self._pollers.values()
            work = self._open_locally(self._local_dial, transport, opened)
            self._dials[transport] = poller.loop.create_task(work, context=poller.context.copy())
            self._dials[transport].add_done_callback(lambda _: self._dials.pop(transport, None))
        self._transports[transport] = Wait(None)
        return transport

    async def _open_locally(
        self, dial: Dial, transport: PolledTransport, opened: list[Socket]
    ) -> None:
        try:
            opened.append(await dial(transport.channel.target.address))
        except Exception as error:  # noqa: BLE001  # the channel retries it, or passes it on
            self.step(self._fail, transport, error)
        else:
            self.step(self._receive, transport)

    def _poll(self) -> None:
        """Continue the connections for which no loop will get an event."""
        for transport in [*self._transports]:
            if transport.wait.seconds < inf or self._is_unattended:
                self._receive(transport)

    def _on_ready(self, poller: _LoopPoller, transport: PolledTransport) -> None:
        if not forks.IS_CHECKED[0]:
            forks.check()
        with self._mutex:
            try:
                poller.is_receiving = True
                has_event = self._receive(transport)
            finally:
                poller.is_receiving = False
            if not (has_event or transport.stream is None or transport.is_closed):
                transport.channel.on_input(b"")  # a part of a TLS record shows that it is alive
            self._end_step(self._pollers.get(poller.loop))
        if self._core.warnings:
            self._log_warnings()

    def _receive(self, transport: PolledTransport) -> bool:
        try:
            return not transport.is_closed and transport.receive(_read_buffer.view)
        except Exception as error:
            if transport.stream is not None:
                raise
            self._fail(transport, error)
            return True

    def _fail(self, transport: PolledTransport, error: Exception) -> None:
        if not transport.is_closed:
            transport.channel.on_failure(error)

    def _discard(self, transport: PolledTransport) -> None:
        """Close the sockets once no loop watches them, or it would watch a reused descriptor."""
        self._drop_closed_loops()
        if own := self._pollers.get(_get_running_loop()):
            own.watch(transport)
        if (task := self._dials.get(transport)) and not task.get_loop().is_closed():
            task.cancel()
        pollers = *self._pollers.values(), *self._parked.values()
        if all(transport not in each.watched or each.loop.is_closed() for each in pollers):
            del self._transports[transport]
            for stream in transport.opened:
                stream.close()

    async def _shut_down(self) -> None:
        with self.mutex:
            if poller := self._pollers.get(loop := _get_running_loop()):
                poller.is_alerted = False
            self.step(self._core.close)
            if poller:
                poller.set_timer(inf)
        if dials := [each for each in self._dials.values() if each.get_loop() is loop]:
            await asyncio.wait(dials)


def _wait_for_stream(opened: list[Socket]) -> Steps[Socket]:
    while not opened:
        yield Wait(None)
    return opened[0]
