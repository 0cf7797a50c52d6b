"""Handles and callbacks: what the functions of the standard have behind them.

Interface:   `Function` is a row of the tables; `call` and `call_async` do what it says. `Service`
             is what `sa...Initialize` makes, a connection of its own; `Opening` whatever is open
             through it.
Invariants:  callbacks are called by `dispatch` alone, in the thread that calls it. `fileno` can be
             read as long as there is something to dispatch. When the daemon starts again, handles
             and descriptors stay; who waits for an answer of the former one gets TIMEOUT.
"""

import os
import select
import threading
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono._base.ids import SECOND
from unisono.ais._client.core import Refusal, result_of
from unisono.ais._client.inbox import Inbox
from unisono.ais._client.sync.backend import Connection, now
from unisono.ais._client.sync.link import TIMEOUT_SECONDS
from unisono.ais._client.sync.session import Session
from unisono.ais._limits import AIS_DELIVERY_QUEUE_EVENTS_MAX, AIS_NOTIFICATIONS_UNREAD_MAX
from unisono.ais._wire.evt import EventDelivered
from unisono.ais._wire.lck import Locked, Unlock
from unisono.ais._wire.msg import OpenQueue
from unisono.ais._wire.objects import Opened

VERSION: Final = ("B", 1, 1)
"""Of all services but TMR, which has A.1.1."""
DISPATCH_ONE, DISPATCH_ALL, DISPATCH_BLOCKING = 1, 2, 3
_numbers: Final = count(1)
handles: Final[dict[int, "Service | Opening"]] = {}
"""Of this process: what the program has numbers for."""


class _Notices(Inbox):
    """Of a whole service: when nobody dispatches for long, the oldest are lost, and it goes on."""

    __slots__ = ()

    def put(self, value: Any) -> None:
        """The newest."""
        if len(self._values) >= AIS_NOTIFICATIONS_UNREAD_MAX and not isinstance(
            value, EventDelivered
        ):
            self._values.popleft()
        super().put(value)


class Opening:
    """Something that was opened through a service, or a lock."""

    def __init__(self, service: "Service", number: int, name: Any = None) -> None:
        self.service = service
        self.number = number
        """By which the daemon knows it; 0: it does not yet."""
        self.name = name
        self.queue = b""
        """Its name, if it is a queue."""
        self.handle = next(_numbers)
        handles[self.handle] = self
        service.openings[self.handle] = self
        if number:
            service.claim(number)

    def forget(self) -> None:
        """The program's number means nothing any more."""
        handles.pop(self.handle, None)
        self.service.openings.pop(self.handle, None)


def _no_outs(_result: Any) -> tuple[Any, ...]:
    return ()


class Function(NamedTuple):
    """What a function of the standard asks of the service, and what it returns."""

    request: Callable[..., Any]
    """Takes the daemon's number of the opening, if it is about one, and the arguments."""
    outs: Callable[[Any], tuple[Any, ...]] = _no_outs
    """The output parameters."""
    is_about_opening: bool = False
    is_close: bool = False
    timeout: int | None = None
    """Position of the argument that says how long to wait."""
    callback: str = ""
    """Of the asynchronous form; it gets the invocation, the output parameters and the code."""
    gives: str = ""
    """Names of the output parameters, which are None after an error."""
    has_part: bool = False
    """The last output parameter is the index of what was wrong."""
    needs: Callable[[Any], str] | None = None
    """Which callback the program must have given for such a request, if any."""

    @property
    def outs_count(self) -> int:
        """Number of output parameters."""
        return len(self.gives.split())


class Invocation(NamedTuple):
    """An asynchronous call that has no answer yet."""

    row: Function
    number: int
    """The program's."""
    opening: Opening | None
    """A lock whose handle the program has already."""
    request: Any = None


class Service:
    """One initialized service of a program."""

    def __init__(
        self, name: str, callbacks: Mapping[str, Callable[..., None]], instance: Any
    ) -> None:
        self.name = name
        self.callbacks = dict(callbacks)
        self.openings: dict[int, Opening] = {}
        self.invocations: dict[tuple[Connection, int], Invocation] = {}
        """By connection and sequence of their requests."""
        self.ready: deque[Callable[[], None]] = deque()
        """Callbacks whose time has come."""
        self.early: deque[Any] = deque(maxlen=AIS_NOTIFICATIONS_UNREAD_MAX)
        """Notices about what another thread is opening: the program has no number for it yet."""
        self.read_notice: Callable[[Service, Any], None] = lambda service, notice: None
        self.session = Session(instance, TIMEOUT_SECONDS, reconnect=True)
        self.session.open()
        self._inbox = _Notices(AIS_DELIVERY_QUEUE_EVENTS_MAX)
        self.session.connection.core.everything = self._inbox
        self._turn = threading.RLock()
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._poll = select.epoll()
        self._poll.register(self._wake, select.EPOLLIN)
        self._polled: Connection | None = None
        self.is_open = True
        self.handle = next(_numbers)
        handles[self.handle] = self

    @property
    def connection(self) -> Connection:
        """That of now."""
        connection = self.session.connection
        if connection is not self._polled and connection.core.lost is None:
            self._polled = connection  # the kernel has forgotten the former one when it was closed
            self._poll.register(connection.fileno(), select.EPOLLIN)
        return connection

    def fileno(self) -> int:
        """Readable when `dispatch` has something to do."""
        self.mark()
        return self._poll.fileno()

    def close(self) -> None:
        """All that was opened through it ends; who waits in `dispatch` returns."""
        for opening in list(self.openings.values()):
            opening.forget()
        handles.pop(self.handle, None)
        self.is_open = False
        self.session.close()
        os.close(self._wake)
        self._poll.close()

    def ask(self, request: Any, timeout: int | None = None) -> Any:
        """The result; `timeout` in nanoseconds. Refusal, ClusterError."""
        wait = 0.0 if timeout is None else max(timeout, 0) / SECOND
        if isinstance(request, Unlock) and self.connection.core.holdings.let_go(request.lock):
            raise ClusterError(CsError.NOT_EXIST, "the lock has ended with the daemon")
        try:
            return self.session.ask_once(request, now() + TIMEOUT_SECONDS + wait)
        finally:
            self.mark()

    # -- callbacks ---------------------------------------------------------------------------------

    def needs(self, callback: str) -> None:
        """ClusterError INIT unless the program has given this callback."""
        if callback not in self.callbacks:
            raise ClusterError(CsError.INIT, f"give {callback} when you initialize the service")

    def later(self, callback: str, *arguments: Any) -> None:
        """To be called by `dispatch`, if the program wants it."""
        if found := self.callbacks.get(callback):
            self.ready.append(lambda: found(*arguments))

    def begin(self, request: Any, invocation: Invocation) -> None:
        """Ask; the callback gets the answer."""
        connection = self.connection
        number = connection.order(lambda: connection.core.ask(request))
        self.invocations[connection, number] = invocation._replace(request=request)

    def mark(self) -> None:
        """Make the descriptor readable if something waits that was read already."""
        if not self.is_open:
            return
        waits = bool(self.ready or self._inbox or any(map(_is_decided, self.invocations)))
        with suppress(BlockingIOError):
            os.eventfd_read(self._wake)
        if self.ready:
            self.connection.wake()  # another thread may wait in `dispatch`
        if waits or self.connection.core.lost is not None:
            os.eventfd_write(self._wake, 1)

    def dispatch(self, flag: int) -> None:
        """Call callbacks. ClusterError LIBRARY if the daemon has ended and does not start again."""
        if flag not in (DISPATCH_ONE, DISPATCH_ALL, DISPATCH_BLOCKING):
            raise ClusterError(CsError.INVALID_PARAM, "use DISPATCH_ONE, _ALL or _BLOCKING")
        while True:
            connection = self.connection
            seen = connection.core.version
            connection.read_now()
            while self._call_next():
                if flag == DISPATCH_ONE:
                    self.mark()
                    return
            if self.is_open and connection.core.lost is not None:
                self._reconnect(connection)
                continue  # what was missed is told
            if not self.is_open or flag != DISPATCH_BLOCKING:
                self.mark()
                return
            connection.progress(seen, None)

    def _reconnect(self, lost: Connection) -> None:
        try:
            self.session.reconnect(lost, now() + TIMEOUT_SECONDS)
        except ConnectionLost:
            if self.is_open:  # else another thread has finalized the service
                raise

    def _call_next(self) -> bool:
        with self._turn:
            if self.is_open:
                self._collect()
            call = self.ready.popleft() if self.ready and self.is_open else None
        if call is not None:
            call()
        return call is not None

    def _collect(self) -> None:
        """Answers and notices become callbacks, until there is one to call."""
        for key in [each for each in self.invocations if _is_decided(each)]:
            connection, number = key
            answer = connection.order(partial(connection.core.forget, number))
            self._finish(self.invocations.pop(key), _UNKNOWN if answer is None else answer)
        while not self.ready and (notice := self.connection.order(self._inbox.take)) is not None:
            self.read_notice(self, notice)

    def _finish(self, invocation: Invocation, answer: Any) -> None:
        row, number, opening, request = invocation
        try:
            result, code = result_of(answer), CsError.OK
        except Refusal as refusal:
            self.later(row.callback, number, *[None] * row.outs_count, refusal.code)
            return
        self.later(row.callback, number, *self.outputs(row, result, request, opening), code)

    def outputs(
        self, row: Function, result: Any, request: Any, opening: Opening | None = None
    ) -> tuple[Any, ...]:
        """What the program gets of a result: its own numbers instead of the daemon's."""
        match result:
            case Opened(number):
                new = Opening(self, number)
                if isinstance(request, OpenQueue):
                    new.queue = request.name
                return (new.handle,)
            case Locked(number, status) if opening is not None:
                opening.number = number
                if not number:
                    opening.forget()
                self.claim(number)
                return (status,)
        return row.outs(result)

    def own(self, number: int) -> int:
        """The program's number for the daemon's."""
        openings = list(self.openings.values())  # other threads open more
        return next((each.handle for each in openings if each.number == number), 0)

    def claim(self, number: int) -> None:
        """The program has a number for it now: tell what came before."""
        with self._turn:
            early = [each for each in self.early if each[0] == number]
            for notice in early:
                self.early.remove(notice)
                self.read_notice(self, notice)
        if early:
            self.mark()


_UNKNOWN: Final = Refusal(CsError.TIMEOUT, "the daemon was lost: nobody knows what came of it")


def _is_decided(invocation: tuple[Connection, int]) -> bool:
    """Whether there is an answer, or will be none."""
    connection, number = invocation
    return connection.core.has_answer(number) or connection.core.lost is not None


# -- calling by the tables -------------------------------------------------------------------------


def find_service(handle: int) -> Service:
    """Of this handle. ClusterError BAD_HANDLE."""
    found = handles.get(handle)
    if not isinstance(found, Service):
        raise ClusterError(CsError.BAD_HANDLE)
    return found


def find_opening(handle: int) -> Opening:
    """Of this handle. ClusterError BAD_HANDLE."""
    found = handles.get(handle)
    if not isinstance(found, Opening):
        raise ClusterError(CsError.BAD_HANDLE)
    return found


def call(row: Function, handle: int, *arguments: Any) -> Any:
    """The code, and the output parameters."""
    part = None
    try:
        service, request, opening = _prepare(row, handle, arguments)
        timeout = None if row.timeout is None else arguments[row.timeout]
        result = service.ask(request, timeout)
    except ClusterError as reason:
        code = reason.code
        part = getattr(reason, "part", None)
    except UsageError:
        code = CsError.INVALID_PARAM
    else:
        if row.is_close and opening is not None:
            opening.forget()
        outs = service.outputs(row, result, request)
        return (CsError.OK, *outs, *[None] * row.has_part) if row.outs_count else CsError.OK
    nothing: list[Any] = [None] * row.outs_count
    if row.has_part:
        nothing[-1] = part
    return (code, *nothing) if nothing else code


def call_async(row: Function, handle: int, invocation: int, *arguments: Any) -> CsError:
    """The code of the beginning; the callback gets the rest."""
    if row.timeout is not None:
        arguments = (*arguments[: row.timeout], _FOREVER, *arguments[row.timeout :])
    try:
        service, request, opening = _prepare(row, handle, arguments)
        service.needs(row.callback)
        service.begin(request, Invocation(row, invocation, None))
        if row.is_close and opening is not None:
            opening.forget()
    except ClusterError as reason:
        return reason.code
    except UsageError:
        return CsError.INVALID_PARAM
    return CsError.OK


_FOREVER: Final = (1 << 63) - 1


def _prepare(
    row: Function, handle: int, arguments: tuple[Any, ...]
) -> tuple[Service, Any, Opening | None]:
    if not row.is_about_opening:
        service, request = find_service(handle), row.request(*arguments)
        if row.needs and (callback := row.needs(request)):
            service.needs(callback)
        return service, request, None
    opening = find_opening(handle)
    return opening.service, row.request(opening.number, *arguments), opening
