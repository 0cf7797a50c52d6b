"""Runs the core of a client in the threads or greenlets that call it.

One waiting caller, the leader, polls the connection for all of them. While the client holds
something, a thread of the operating system polls the connection for renewals. Any of them may run
a step, under a mutex that is never held while waiting, so a leader that is kept from running only
delays the others.
"""

from __future__ import annotations

import atexit
import select
import socket
import sys
import threading
import weakref
from abc import abstractmethod
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from operator import call
from typing import Final, Literal, NoReturn, Protocol, TypeAlias, overload

from unisono._base.errors import UsageError
from unisono._base.limits import KIB
from unisono._os import forks, native
from unisono.store.client.fences import timeout
from unisono.store.client.remote.channel import TICK_SECONDS, Channel
from unisono.store.client.remote.dial import Dialer, Wait
from unisono.store.client.remote.driver import READ_BYTES, BaseDriver, PolledTransport, T, Ts
from unisono.store.client.remote.requests import (
    ClientQuery,
    Command,
    Condition,
    Convert,
    Outcome,
    PendingCall,
    R,
)

WAIT_SECONDS_MAX: Final = 1.0
"""How soon a waiter notices that its wake-up was lost to a signal handler's exception."""
UNREAD_SECONDS_MAX: Final = 0.005
"""The pause after which a caller checks whether the member has left before it sends anything."""
EXIT_SECONDS_MAX: Final = 3.0
"""How long an exiting process waits for each client that it has not closed."""
_READ: Final = getattr(select, "POLLIN", 1)
_READ_WRITE: Final = _READ | getattr(select, "POLLOUT", 4)
_NATIVE_POLL: Final = hasattr(select, "poll") and native.original("select", "poll")
_Select: TypeAlias = Callable[[list[int], list[int], list[int], float], object]


def _list_waits(*channels: Channel) -> list[Wait]:
    return [each.transport.wait for each in channels if each.transport is not None]


class _Alarm:
    """Lets other threads end a thread's wait for sockets."""

    def __init__(self, opened: list[socket.socket]) -> None:
        self.until = -inf
        """When the wait will end at the latest, or minus infinity if it has."""
        self.is_rung = False
        for end in socket.socketpair():
            opened.append(native.original("socket", "socket")(fileno=end.detach()))
            opened[-1].setblocking(False)
        self.reader, self._writer = opened[-2:]

    def ring(self) -> None:
        if self.until > -inf:
            self.is_rung = True
            with suppress(OSError):
                self._writer.send(b"\0")
            self.until = -inf

    def silence(self) -> None:
        with suppress(BlockingIOError):
            self.reader.recv(KIB)
        self.is_rung = False


class _Find(Protocol):
    """Returns a function of the `select` module."""

    @overload
    def __call__(self, name: Literal["poll"], /) -> Callable[[], select.poll]: ...
    @overload
    def __call__(self, name: Literal["select"], /) -> _Select: ...


class _Poller:
    """A fixed set of sockets, for which one thread at a time can wait."""

    def __init__(self, alarm: _Alarm, waits: list[Wait], find: _Find) -> None:
        self.alarm, self.waits = alarm, waits
        self.seconds = min([WAIT_SECONDS_MAX, *[each.seconds for each in waits]])
        """The longest that a wait may take."""
        poll = find("poll")() if hasattr(select, "poll") else _SelectPoll(find("select"))
        for stream, is_writing, _ in (Wait(alarm.reader), *waits):
            if stream is not None:
                assert hasattr(stream, "fileno")  # the other streams need an event loop
                poll.register(stream.fileno(), _READ_WRITE if is_writing else _READ)
        self.poll: Callable[[float], object] = poll.poll
        """Waits for some milliseconds, or until a socket is ready."""


class _SelectPoll:
    """As much of `select.poll` as a `_Poller` needs, for the platforms that lack it."""

    def __init__(self, wait: _Select) -> None:
        self._wait = wait
        self._events: dict[int, int] = {}
        self.register = self._events.__setitem__

    def poll(self, milliseconds: float) -> None:
        writing = [each for each, events in self._events.items() if events == _READ_WRITE]
        self._wait([*self._events], writing, writing, milliseconds / 1000)


class Driver(BaseDriver):
    """A thread-safe driver that needs no thread of its own for plain reads and writes."""

    _dial: Dialer

    @abstractmethod
    def close(self) -> None:
        """End the session."""

    before_call: Callable[[], None] | None = None
    """May raise to refuse a call that could never be answered."""

    def _reset(self) -> None:
        super()._reset()
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._connections: tuple[PolledTransport, ...] = ()
        self._sockets: dict[int, list[socket.socket]] = {0: []}
        """Those of the pollers, and those of each connection by its `id`."""
        self._leader: Outcome | None = None
        self._leading_thread = 0
        self._followers: dict[Outcome, native.Wakeup | None] = {}
        """The other calls that are waiting, and how to wake each unless that has been done."""
        self._polled: dict[object, _Poller] = {}
        """What the thread and each leader are polling, even one that has been replaced. Those
        sockets must stay open, or gevent aborts the process."""
        self._front: _Poller | None = None
        self._back: _Alarm | None = None
        self._keeper: object = None
        """Identifies the background thread, if there is one."""
        self._fresh_until = self._led_at = -inf
        self._is_stepping = self._needs_repair = False
        self._exiting_thread = 0
        weakref.finalize(self, _close_all, self._sockets).atexit = False
        _drivers.add(self)

    def disown(self) -> None:
        """Close a forked child's copies of the sockets, and start over."""
        _close_all(self._sockets)
        super().disown()

    @property
    def _is_dormant(self) -> bool:
        """Whether no thread has been following the connection, so that its state is out of date."""
        is_unattended = self._leader is None and self._keeper is None
        return is_unattended and self.core.now() - self._fresh_until > TICK_SECONDS

    def _connect(self, channel: Channel) -> PolledTransport:
        opened: list[socket.socket] = []
        steps = self._dial.connect(*channel.target, opened, renews=channel.renews)
        connection = PolledTransport(channel, steps, opened)
        self._sockets[id(connection)] = opened
        self._connections += (connection,)
        return connection

    # -- steps -------------------------------------------------------------------------------------

    def step(self, action: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Run something that changes the core, and do the I/O that follows. This never waits."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        with self._mutex:
            if self._is_stepping:  # a finalizer or a signal handler is releasing something
                self._core.keeper.callbacks.append(partial(self.step, action, *arguments))
                return None  # type: ignore[return-value]  # such actions have no result
            return self._step(call, partial(action, *arguments))

    @overload
    def _step(self, action: Callable[[R], T], argument: R) -> T: ...
    @overload
    def _step(self, action: None, argument: object) -> None: ...
    def _step(self, action: Callable[[R], T] | None, argument: R) -> T | None:
        """Take a step under the mutex. Without an action, handle what has arrived."""
        core = self._core
        try:
            self._is_stepping = True
            if action is None or (now := core.now()) > self._fresh_until:
                if action is not None or self._needs_repair:
                    self._catch_up()
                for each in self._connections:
                    is_ours = each.channel is core.channel or not self._is_keeper_reading()
                    if is_ours and not each.is_closed:
                        each.receive(self._buffer)
                self._fresh_until = (now := core.now()) + UNREAD_SECONDS_MAX
            result = None if action is None else action(argument)
            core.advance(now)
            for each in self._connections:
                if each.is_closed:
                    self._discard(each)
                elif each.channel.output:
                    each.flush()
            self._is_stepping = False
        except BaseException:
            self._is_stepping, self._needs_repair, self._fresh_until = False, True, -inf
            raise
        if core.keeper.callbacks:
            self._run_callbacks()
        if self._polled or core.has_background_work:
            self._alert_pollers()
        return result

    def _catch_up(self) -> None:
        """Discard what an aborted step or a long pause has made unreliable."""
        if self._needs_repair:
            for each in self._connections:
                each.close()
            self._core.repair()
            self._needs_repair = False
        elif self._is_dormant:
            self._core.channel.refresh()

    def _is_keeper_reading(self) -> bool:
        """Return True if the other connections can be left to the thread.

        It may be late, so they are read before any timer or lease is found to have run out.
        """
        return self._keeper in self._polled and self._core.now() < self._core.due

    def _discard(self, connection: PolledTransport) -> None:
        polled = [wait.stream for each in self._polled.values() for wait in each.waits]
        if not any(each in polled for each in connection.opened):
            for stream in connection.opened:
                stream.close()
            self._sockets.pop(id(connection), None)
            self._connections = tuple([x for x in self._connections if x is not connection])

    def _alert_pollers(self) -> None:
        """Wake the pollers whose plans are out of date, and start the thread if it is needed."""
        core, leader = self._core, self._leader
        if leader and (front := self._polled.get(leader)):
            is_over = leader.is_done or core.due < front.alarm.until
            if is_over or front.waits != _list_waits(core.channel):
                front.alarm.ring()
        if self._keeper is None:
            if core.has_background_work and not sys.is_finalizing():
                token = object()
                with suppress(RuntimeError):  # no thread is available; the next step tries again
                    native.start_thread(partial(self._keep, token), "unisono-keeper")
                    self._keeper = token
        elif (back := self._polled.get(self._keeper)) and (
            core.due < back.alarm.until or back.waits != self._plan_keeper()
        ):
            back.alarm.ring()

    # -- callers -----------------------------------------------------------------------------------

    def _submit(self, request: Command) -> None:
        """Accept a request without waiting for it."""
        self.step(self.core.submit, request)

    def _call(self, request: Command | ClientQuery | Condition, convert: Convert[R, T]) -> R | T:
        """Send a request, and then wait and receive until it has an outcome."""
        if self.before_call is not None:
            self.before_call()
        if self._mutex._is_owned():  # type: ignore[attr-defined]  # missing from the stubs
            raise UsageError(
                "cannot wait for the cluster in a signal handler or callback that has interrupted "
                "the same connection: set a flag or raise an exception instead"
            )
        core = self._core
        action: Callable[[Command | ClientQuery | Condition], None] | None = core.submit
        try:
            while True:
                with self._mutex:
                    if (poller := self._polled.pop(request, None)) and poller.alarm.is_rung:
                        poller.alarm.silence()
                    if not request.is_done:
                        self._step(action, request)
                    if request.is_done:
                        self._leave(request)
                        break
                    wait, limit = self._plan_wait(request)
                action = None
                try:
                    wait(limit)
                except (OSError, ValueError):
                    if self.core is core:  # otherwise, a fork has closed the sockets
                        raise
                if core.warnings:
                    self._log_warnings()
                if not forks.IS_CHECKED[0]:  # a signal handler may have forked
                    forks.check()
                if self._core is not core:
                    raise UsageError("the call belongs to the parent process")
        except BaseException:
            request.is_done = True
            with self.mutex:
                self._polled.pop(request, None)
                self._leave(request)
            raise
        if core.warnings:
            self._log_warnings()
        if request.error is not None:
            self._raise(request.error)
        return request.result if convert is None else convert(request.result)

    def _raise(self, error: Exception) -> NoReturn:
        if self._exiting_thread not in {0, native.thread_id()}:
            raise SystemExit  # ends a daemon thread without a traceback
        raise error

    def _plan_wait(self, request: PendingCall) -> tuple[Callable[[float], object], float]:
        """Make the caller the leader or a follower. Return a function that waits, and its limit."""
        core, front = self._core, self._front
        now = core.now()
        if self._polled and self._has_other_leader(now):
            request.notify = self._wake
            wakeup = self._followers[request] = native.Wakeup()
            seconds = max(request.deadline - now, UNREAD_SECONDS_MAX)
            return wakeup.wait, min(seconds, WAIT_SECONDS_MAX)
        transport = core.channel.transport
        waits = [] if transport is None else [transport.wait]
        if (
            front is None
            or front.waits != waits
            or (self._polled and front in self._polled.values())
            or getattr(select, "poll", None) is not _NATIVE_POLL  # gevent's is tied to a thread
        ):
            alarm = front.alarm if front else _Alarm(self._sockets[0])
            front = self._front = _Poller(alarm, waits, _find_cooperative)
        self._leader, self._leading_thread, self._led_at = request, threading.get_ident(), now
        self._polled[request], front.alarm.until = front, core.due
        if not 0.0 <= (seconds := core.due - now) <= front.seconds:
            seconds = max(0.0, min(seconds, front.seconds))
        return front.poll, seconds * 1000.0

    def _has_other_leader(self, now: float) -> bool:
        if self._leader is None or self._leader.is_done:
            return False
        # In the leader's own thread, the caller is a signal handler that has interrupted it.
        is_late = now - self._led_at > 2 * WAIT_SECONDS_MAX
        return not is_late and self._leading_thread != threading.get_ident()

    def _wake(self, follower: Outcome) -> None:
        if wakeup := self._followers.get(follower):
            self._followers[follower] = None
            wakeup.send()

    def _leave(self, request: PendingCall) -> None:
        if self._leader is request:
            self._leader = None
        if self._followers:
            self._followers.pop(request, None)
            waiting = (each for each in self._followers if not each.is_done)
            if self._leader is None and (successor := next(waiting, None)):
                self._wake(successor)
        if type(request) is ClientQuery and request.waits:
            self._step(self._core.withdraw, request)
        if self._core.is_closed:
            self._release_sockets()

    # -- the background thread ---------------------------------------------------------------------

    def _plan_keeper(self) -> list[Wait]:
        """Return what the thread polls. It leaves the callers' connection to them if it can."""
        core = self._core
        if self._leader is None and core.needs_attention:
            return _list_waits(*core.channels)
        return _list_waits(core.keeper.channel, core.scout.channel)

    def _keep(self, token: object) -> None:
        try:
            while plan := self._step_keeper(token):
                if self._core.warnings:
                    self._log_warnings()
                plan()
        finally:
            with self.mutex:
                self._polled.pop(token, None)
                if self._keeper is token:
                    self._keeper = None

    def _step_keeper(self, token: object) -> Callable[[], object] | None:
        with self.mutex:
            if self._keeper is not token:
                return None
            core = self._core
            self._back = alarm = self._back or _Alarm(self._sockets[0])
            self._polled.pop(token, None)
            if alarm.is_rung:
                alarm.silence()
            self._step(None, None)
            if not core.has_background_work:
                self._keeper = None
                if core.is_closed:
                    self._release_sockets()
                return None
            back = self._polled[token] = _Poller(alarm, self._plan_keeper(), _find_blocking)
            alarm.until = min(core.due, core.now() + TICK_SECONDS)
            return partial(back.poll, 1000 * max(0, min(alarm.until - core.now(), back.seconds)))

    # -- closing -----------------------------------------------------------------------------------

    def _shut_down(self) -> None:
        self.step(self._close_core)

    def _close_core(self) -> None:
        self.core.close()
        if self._back is not None:
            self._back.ring()
        self._release_sockets()

    def _release_sockets(self) -> None:
        """Close all sockets, if the caller is the last to use a closed client."""
        if self._leader is None and self._keeper is None and not self._polled:
            _close_all(self._sockets)


def _close_all(sockets: dict[int, list[socket.socket]]) -> None:
    for group in [*sockets.values()]:
        for stream in group:
            stream.close()


_find_cooperative: Final = partial(getattr, select)
_find_blocking: Final = partial(native.original, "select")
_drivers: Final[weakref.WeakSet[Driver]] = weakref.WeakSet()


@atexit.register
def _say_goodbye() -> None:
    """End the sessions as the interpreter exits, so that no other client waits for their leases."""
    for driver in [*_drivers]:
        driver._exiting_thread = native.thread_id()
        with timeout(EXIT_SECONDS_MAX):
            driver.close()
