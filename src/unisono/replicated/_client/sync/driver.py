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
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import ceil, inf
from typing import Any, Final, NoReturn

from msgspec import Struct

from unisono._base.errors import UsageError
from unisono._base.limits import KIB
from unisono._os import forks, native
from unisono.replicated._client.deadlines import timeout
from unisono.replicated._client.remote.channel import TICK_SECONDS, Channel
from unisono.replicated._client.remote.dial import Wait
from unisono.replicated._client.remote.driver import BaseDriver, T, Ts
from unisono.replicated._client.remote.requests import ClientQuery, Command, Condition
from unisono.replicated._client.remote.transport import READ_BYTES, PolledTransport
from unisono.replicated._client.sync.dial import start_dial

WAIT_SECONDS_MAX: Final = 1.0
"""How soon a waiter notices that its wake-up was lost to a signal handler's exception."""
UNREAD_SECONDS_MAX: Final = 0.005
"""The pause after which a caller checks whether the member has left before it sends anything."""
EXIT_SECONDS_MAX: Final = 3.0
"""How long an exiting process waits for each client that it has not closed."""
_READ: Final = getattr(select, "POLLIN", 1)
_READ_WRITE: Final = _READ | getattr(select, "POLLOUT", 4)


def _list_waits(channel: Channel) -> list[Wait]:
    connection = channel.transport
    return (
        [connection.wait]
        if type(connection) is PolledTransport and not connection.is_closed
        else []
    )


class _Poller:
    """A thread's wait for sockets, which other threads can end."""

    def __init__(self, opened: list[socket.socket], find: Callable[[str], Any]) -> None:
        """`find` returns a function of the `select` module."""
        self.waits: list[Wait] = []
        self.until = -inf
        """When the wait will end, or minus infinity if it has."""
        self._find = find
        for end in socket.socketpair():
            opened.append(native.original("socket", "socket")(fileno=end.detach()))
            opened[-1].setblocking(False)
        self._reader, self._writer = opened[-2:]

    def wake(self) -> None:
        if self.until > -inf:
            with suppress(OSError):
                self._writer.send(b"\0")
            self.until = -inf

    def wait(self, waits: list[Wait], seconds: float) -> None:
        poll = (
            self._find("poll")() if hasattr(select, "poll") else _SelectPoll(self._find("select"))
        )
        try:
            poll.register(reader := self._reader.fileno(), _READ)
            for wait in waits:
                if wait.stream is None:
                    seconds = min(seconds, wait.seconds)
                else:
                    poll.register(wait.stream.fileno(), _READ_WRITE if wait.is_writing else _READ)
            for descriptor, _ in poll.poll(ceil(seconds * 1000) if seconds > 0 else 0):
                if descriptor == reader:
                    self._reader.recv(KIB)
        except BlockingIOError:
            pass
        except (OSError, ValueError):
            streams = [self._reader, *[each.stream for each in waits if each.stream]]
            if all(each.fileno() >= 0 for each in streams):  # otherwise, closed in the meantime
                raise


class _SelectPoll:
    """As much of `select.poll` as a `_Poller` needs, for the platforms that lack it."""

    def __init__(self, wait: Callable[..., Any]) -> None:
        self._wait = wait
        self._events: dict[int, int] = {}
        self.register = self._events.__setitem__

    def poll(self, milliseconds: int) -> list[tuple[int, int]]:
        writing = [each for each, events in self._events.items() if events == _READ_WRITE]
        readable, *_ = self._wait([*self._events], writing, writing, milliseconds / 1000)
        return [(each, _READ) for each in readable]


class _Caller(Struct, eq=False):
    """The `Waiter` of a thread or greenlet."""

    owner: int = 0
    is_done: bool = False
    result: Any = None
    error: Exception | None = None
    wakeup: native.Wakeup | None = None

    def done(self) -> bool:
        return self.is_done

    def set_result(self, result: Any) -> None:
        self.result, self.is_done = result, True
        if self.wakeup is not None:
            self.wake()

    def set_exception(self, error: Exception) -> None:
        self.error = error
        self.set_result(None)

    def exception(self) -> Exception | None:
        return self.error

    def wake(self) -> None:
        wakeup, self.wakeup = self.wakeup, None
        if wakeup is not None:
            wakeup.send()


class Driver(BaseDriver):
    """A thread-safe driver that needs no thread of its own for plain reads and writes."""

    before_call: Callable[[], None] | None = None
    """May raise to refuse a call that could never be answered."""

    _create_waiter = _Caller

    def _reset(self) -> None:
        super()._reset()
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._connections: tuple[PolledTransport, ...] = ()
        self._sockets: dict[int, list[socket.socket]] = {0: []}
        """Those of the pollers, and those of each connection by its `id`."""
        self._leader: _Caller | None = None
        self._followers: dict[_Caller, None] = {}
        self._polled: dict[_Caller, list[Wait]] = {}
        """What each leader is polling, even if it has been replaced. Those sockets must stay open,
        or gevent aborts the process."""
        self._front: _Poller | None = None
        self._back: _Poller | None = None
        self._keeper: object = None
        """Identifies the background thread, if there is one."""
        self._read_at = self._led_at = -inf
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
        return is_unattended and self.core.now() - self._read_at > TICK_SECONDS

    def _connect(self, channel: Channel) -> PolledTransport:
        opened: list[socket.socket] = []
        steps = start_dial(self._dial, *channel.target, opened, renews=channel.renews)
        connection = PolledTransport(channel, steps, opened)
        self._sockets[id(connection)] = connection.opened
        self._connections += (connection,)
        return connection

    # -- steps -------------------------------------------------------------------------------------

    def step(self, action: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Run something that changes the core, and do the I/O that follows. This never waits."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        with self._mutex:
            core = self._core
            if self._is_stepping:  # a finalizer or a signal handler is releasing something
                core.keeper.callbacks.append(partial(self.step, action, *arguments))
                return None  # type: ignore[return-value]  # such actions have no result
            try:
                self._is_stepping = True
                if self._needs_repair or core.now() - self._read_at > UNREAD_SECONDS_MAX:
                    self._catch_up()
                self._needs_repair = True
                result = action(*arguments)
                core.advance()
                for each in self._connections:
                    if each.is_closed:
                        self._discard(each)
                    elif each.channel.output or each.wait.is_writing:
                        each.flush()
                self._needs_repair = False
            finally:
                self._is_stepping = False
            if core.keeper.callbacks:
                self._run_callbacks()
            is_polled = self._front is not None and self._front.until > -inf
            if is_polled or core.has_background_work or self._keeper is not None:
                self._alert_pollers()
            return result

    def _catch_up(self) -> None:
        """Recover from an aborted step, and read what has arrived since the last one."""
        if self._needs_repair:
            for each in self._connections:
                each.close()
            self._core.repair()
        self._needs_repair = True
        if self._is_dormant:
            self._core.channel.refresh()
        self._receive()

    def _receive(self) -> None:
        for each in self._connections:
            if not each.is_closed and each.receive(self._buffer):
                self._core.on_event(each.channel)
        self._read_at = self._core.now()

    def _discard(self, connection: PolledTransport) -> None:
        lists = [*self._polled.values(), self._back.waits if self._back else []]
        polled = [wait.stream for waits in lists for wait in waits]
        if not any(each in polled for each in connection.opened):
            for stream in connection.opened:
                stream.close()
            self._sockets.pop(id(connection), None)
            self._connections = tuple([x for x in self._connections if x is not connection])

    def _alert_pollers(self) -> None:
        """Wake the pollers whose plans are out of date, and start the thread if it is needed."""
        core, front, back = self._core, self._front, self._back
        if front is not None and front.until > -inf:
            is_over = self._leader is None or self._leader.is_done or core.due < front.until
            if is_over or front.waits != _list_waits(core.channel):
                front.wake()
        if self._keeper is None:
            if core.has_background_work and not sys.is_finalizing():
                token = object()
                with suppress(RuntimeError):  # no thread is available; the next step tries again
                    native.start_thread(partial(self._keep, token), "unisono-keeper")
                    self._keeper = token
        elif back is not None and (core.due < back.until or back.waits != self._plan_keeper()):
            back.wake()

    # -- callers -----------------------------------------------------------------------------------

    def _submit(self, request: Command) -> None:
        """Accept a request without waiting for it."""
        self.step(self.core.submit, request)

    def _call(self, request: Command | ClientQuery | Condition) -> Any:
        if self.before_call is not None:
            self.before_call()
        caller, core = request.waiter, self._core
        assert isinstance(caller, _Caller)
        convert, request.convert = request.convert, None  # it must not run under the mutex
        if self._mutex._is_owned():  # type: ignore[attr-defined]  # missing from the stubs
            raise UsageError(
                "cannot wait for the cluster in a signal handler or callback that has interrupted "
                "the same connection: set a flag or raise an exception instead"
            )
        try:
            self.step(core.submit, request)
            while not caller.is_done:
                self._wait(caller, request.deadline)
                if self._core is not core:
                    raise UsageError("the call belongs to the parent process")
        finally:
            caller.is_done = True
            self._leave(caller, request)
        if caller.error is not None:
            self._raise(caller.error)
        return caller.result if convert is None else convert(caller.result)

    def _raise(self, error: Exception) -> NoReturn:
        if self._exiting_thread not in {0, native.thread_id()}:
            raise SystemExit  # ends a daemon thread without a traceback
        raise error

    def _wait(self, caller: _Caller, deadline: float) -> None:
        """Wait once, as the leader or as a follower."""
        core = self._core
        with self._mutex:
            if caller.is_done:
                return
            wait = self._plan_wait(caller, deadline)
        wait()
        if not forks.IS_CHECKED[0]:  # a signal handler may have forked
            forks.check()
        with self._mutex:
            if self._core is not core:
                return
            self._polled.pop(caller, None)
            if self._leader is caller and self._front is not None:
                self._front.waits, self._front.until = [], -inf
            if not caller.is_done:
                self._read_at = (
                    core.now()
                )  # or else a slow answer would be followed by a second read
                self.step(self._receive)
        if core.warnings:
            self._log_warnings()

    def _plan_wait(self, caller: _Caller, deadline: float) -> Callable[[], None]:
        now, leader, caller.owner = self._core.now(), self._leader, threading.get_ident()
        is_absent = now - self._led_at > 2 * WAIT_SECONDS_MAX
        # With the same owner, this is a signal handler that has interrupted the leader.
        if leader is None or leader.is_done or leader.owner == caller.owner or is_absent:
            self._front = front = self._front or _Poller(self._sockets[0], _find_cooperative)
            self._leader, self._led_at = caller, now
            front.waits = self._polled[caller] = _list_waits(self._core.channel)
            front.until = min(self._core.due, now + WAIT_SECONDS_MAX)
            return partial(front.wait, front.waits, front.until - now)
        wakeup = caller.wakeup = native.Wakeup()
        self._followers[caller] = None
        return partial(wakeup.wait, min(max(deadline - now, UNREAD_SECONDS_MAX), WAIT_SECONDS_MAX))

    def _leave(self, caller: _Caller, request: Command | ClientQuery | Condition) -> None:
        if not forks.IS_CHECKED[0]:
            forks.check()
        with self._mutex:
            self._followers.pop(caller, None)
            self._polled.pop(caller, None)
            if self._leader is caller and self._front is not None:
                self._leader, self._front.waits, self._front.until = None, [], -inf
            if self._leader is None:
                for follower in self._followers:
                    if not follower.is_done:
                        follower.wake()
                        break
            if isinstance(request, ClientQuery) and request.waits:
                self.step(self._core.withdraw, request)
            if self._core.is_closed:
                self._release_sockets()

    # -- the background thread ---------------------------------------------------------------------

    def _plan_keeper(self) -> list[Wait]:
        """Return what the thread polls. It leaves the callers' connection to them if it can."""
        core = self._core
        waits = _list_waits(core.keeper.channel) + _list_waits(core.scout.channel)
        if self._leader is None and core.needs_attention:
            return waits + _list_waits(core.channel)
        return waits

    def _keep(self, token: object) -> None:
        try:
            while plan := self._step_keeper(token):
                if self._core.warnings:
                    self._log_warnings()
                plan()
        finally:
            with self.mutex:
                if self._keeper is token:
                    self._keeper = None

    def _step_keeper(self, token: object) -> Callable[[], None] | None:
        with self.mutex:
            if self._keeper is not token:
                return None
            core = self._core
            self._back = back = self._back or _Poller(self._sockets[0], _find_blocking)
            back.waits, back.until = [], -inf
            self.step(self._receive)
            if not core.has_background_work:
                self._keeper = None
                if core.is_closed:
                    self._release_sockets()
                return None
            back.waits, back.until = self._plan_keeper(), min(core.due, core.now() + TICK_SECONDS)
            return partial(back.wait, back.waits, back.until - core.now())

    # -- closing -----------------------------------------------------------------------------------

    def _shut_down(self) -> None:
        self.step(self._close_core)

    def _close_core(self) -> None:
        self.core.close()
        if self._back is not None:
            self._back.wake()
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
_drivers: Final[weakref.WeakSet[Any]] = weakref.WeakSet()


@atexit.register
def _say_goodbye() -> None:
    """End the sessions as the interpreter exits, so that no other client waits for their leases."""
    for driver in [*_drivers]:
        driver._exiting_thread = native.thread_id()
        with timeout(EXIT_SECONDS_MAX):
            driver.close()
