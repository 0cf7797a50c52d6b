"""Handles, callback dispatch and table-driven calls for the standard functions.

Each `sa...Initialize` call creates a `Service` with its own connection. Callbacks run only in the
thread that calls `dispatch`, and the service's descriptor is readable whenever one is pending.

Handles and descriptors stay valid across a daemon restart. Asynchronous calls that were in flight
fail with TIMEOUT.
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
from unisono._client.discovery import find_instance
from unisono.ais._client.core import Refusal, unwrap_result
from unisono.ais._client.inbox import Inbox
from unisono.ais._client.sync.backend import Connection, now
from unisono.ais._client.sync.link import TIMEOUT_SECONDS, Link
from unisono.ais._limits import AIS_DELIVERY_QUEUE_EVENTS_MAX, AIS_NOTIFICATIONS_UNREAD_MAX
from unisono.ais._wire.evt import EventDelivered
from unisono.ais._wire.lck import Locked, Unlock
from unisono.ais._wire.msg import OpenQueue
from unisono.ais._wire.objects import Opened

VERSION: Final = ("B", 1, 1)
"""The supported version of every service except TMR, which is A.1.1."""
DISPATCH_ONE, DISPATCH_ALL, DISPATCH_BLOCKING = 1, 2, 3
_handle_numbers: Final = count(1)
handles: Final[dict[int, "Service | ObjectHandle"]] = {}
"""All valid handles in this process."""


class _ServiceInbox(Inbox):
    """A service's notifications. On overflow it drops the oldest instead of failing."""

    __slots__ = ()

    def put(self, value: Any) -> None:
        """Append a notification."""
        if len(self._notifications) >= AIS_NOTIFICATIONS_UNREAD_MAX and not isinstance(
            value, EventDelivered
        ):
            self._notifications.popleft()
        super().put(value)


class ObjectHandle:
    """An application handle for an open object, an iteration or a lock."""

    def __init__(self, service: "Service", number: int, name: Any = None) -> None:
        self.service = service
        self.number = number
        """The session's ID for the object, or 0 until the daemon has assigned one."""
        self.name = name
        self.queue = b""
        """The queue's name, if the object is a queue."""
        self.handle = next(_handle_numbers)
        handles[self.handle] = self
        service.objects[self.handle] = self
        if number:
            service.claim(number)

    def invalidate(self) -> None:
        """Invalidate the handle."""
        handles.pop(self.handle, None)
        self.service.objects.pop(self.handle, None)


def _no_outputs(_result: Any) -> tuple[Any, ...]:
    return ()


class Function(NamedTuple):
    """The description of a standard function that maps to a single request."""

    request: Callable[..., Any]
    """Builds the request from the object's ID, if `takes_object`, and the arguments."""
    outputs_of: Callable[[Any], tuple[Any, ...]] = _no_outputs
    """Converts the result to the output parameters."""
    takes_object: bool = False
    is_close: bool = False
    timeout: int | None = None
    """The index of the timeout argument."""
    callback: str = ""
    """The asynchronous form's callback, which gets the invocation, outputs and error code."""
    output_names: str = ""
    """The names of the output parameters, separated by spaces."""
    has_error_index: bool = False
    """Whether the last output parameter is the index of the failed element."""
    require_callback: Callable[[Any], str] | None = None
    """Returns the name of the callback that a request requires, if any."""

    @property
    def output_count(self) -> int:
        """The number of output parameters."""
        return len(self.output_names.split())


class Invocation(NamedTuple):
    """An asynchronous call that is waiting for its response."""

    spec: Function
    number: int
    """The application's invocation ID."""
    object_handle: ObjectHandle | None
    """The lock handle that has already been returned to the application, if any."""
    request: Any = None


class Service:
    """The state behind a service handle: its connection, objects and pending callbacks."""

    def __init__(
        self, name: str, callbacks: Mapping[str, Callable[..., None]], instance: Any
    ) -> None:
        self.name = name
        self.callbacks = dict(callbacks)
        self.objects: dict[int, ObjectHandle] = {}
        self.invocations: dict[tuple[Connection, int], Invocation] = {}
        """Pending asynchronous calls, by connection and sequence number."""
        self.ready: deque[Callable[[], None]] = deque()
        """Callbacks that are ready to be dispatched."""
        self.early_notifications: deque[Any] = deque(maxlen=AIS_NOTIFICATIONS_UNREAD_MAX)
        """Notifications for objects that another thread is still opening."""
        self.on_notification: Callable[[Service, Any], None] = lambda service, notice: None
        self.link = Link(find_instance(instance), TIMEOUT_SECONDS, reconnects=True)
        self.link.open()
        self._inbox = _ServiceInbox(AIS_DELIVERY_QUEUE_EVENTS_MAX)
        self.link.connection.core.catch_all = self._inbox
        self._lock = threading.RLock()
        self._wakeup_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._poll = select.epoll()
        self._poll.register(self._wakeup_fd, select.EPOLLIN)
        self._polled: Connection | None = None
        self.is_open = True
        self.handle = next(_handle_numbers)
        handles[self.handle] = self

    @property
    def connection(self) -> Connection:
        """The current connection, registered with the service's epoll descriptor."""
        connection = self.link.connection
        if connection is not self._polled and connection.core.lost is None:
            # Closing the old socket has removed it from the epoll set.
            self._polled = connection
            self._poll.register(connection.fileno(), select.EPOLLIN)
        return connection

    def fileno(self) -> int:
        """Return a descriptor that is readable when `dispatch` has work to do."""
        self.update_readiness()
        return self._poll.fileno()

    def close(self) -> None:
        """Close the connection, invalidate its handles and make any blocked `dispatch` return."""
        for object_handle in list(self.objects.values()):
            object_handle.invalidate()
        handles.pop(self.handle, None)
        self.is_open = False
        self.link.close()
        os.close(self._wakeup_fd)
        self._poll.close()

    def ask(self, request: Any, timeout: int | None = None) -> Any:
        """Send a request and return its result. `timeout` is in nanoseconds."""
        wait = 0.0 if timeout is None else max(timeout, 0) / SECOND
        if isinstance(request, Unlock) and self.connection.core.handles.release_lock(request.lock):
            raise ClusterError(CsError.NOT_EXIST, "the lock was lost when the daemon disconnected")
        try:
            return self.link.request_once(request, now() + TIMEOUT_SECONDS + wait)
        finally:
            self.update_readiness()

    # -- callbacks ---------------------------------------------------------------------------------

    def require_callback(self, callback: str) -> None:
        """Raise ClusterError with code INIT unless the application has registered `callback`."""
        if callback not in self.callbacks:
            raise ClusterError(
                CsError.INIT, f"{callback} is required: pass it when initializing the service"
            )

    def schedule_callback(self, callback: str, *arguments: Any) -> None:
        """Queue a callback for `dispatch`, if the application has registered it."""
        if found := self.callbacks.get(callback):
            self.ready.append(lambda: found(*arguments))

    def begin(self, request: Any, invocation: Invocation) -> None:
        """Send a request whose response will be passed to a callback."""
        connection = self.connection
        number = connection.run_locked(lambda: connection.core.send_request(request))
        self.invocations[connection, number] = invocation._replace(request=request)

    def update_readiness(self) -> None:
        """Make the descriptor readable if work has already been taken from the socket."""
        if not self.is_open:
            return
        has_work = bool(self.ready or self._inbox or any(map(_is_finished, self.invocations)))
        with suppress(BlockingIOError):
            os.eventfd_read(self._wakeup_fd)
        if self.ready:
            self.connection.wake()  # another thread may be blocked in dispatch()
        if has_work or self.connection.core.lost is not None:
            os.eventfd_write(self._wakeup_fd, 1)

    def dispatch(self, flag: int) -> None:
        """Run pending callbacks. Raises ConnectionLost if the daemon exits and does not return."""
        if flag not in (DISPATCH_ONE, DISPATCH_ALL, DISPATCH_BLOCKING):
            raise ClusterError(CsError.INVALID_PARAM, f"invalid dispatch flag {flag}")
        while True:
            connection = self.connection
            seen = connection.core.version
            connection.read_now()
            while self._call_next():
                if flag == DISPATCH_ONE:
                    self.update_readiness()
                    return
            if self.is_open and connection.core.lost is not None:
                self._reconnect(connection)
                continue  # reconnecting may have queued notifications
            if not self.is_open or flag != DISPATCH_BLOCKING:
                self.update_readiness()
                return
            connection.wait_for_change(seen, None)

    def _reconnect(self, lost: Connection) -> None:
        try:
            self.link.reconnect(lost, now() + TIMEOUT_SECONDS)
        except ConnectionLost:
            if self.is_open:  # otherwise another thread finalized the service
                raise

    def _call_next(self) -> bool:
        with self._lock:
            if self.is_open:
                self._collect()
            call = self.ready.popleft() if self.ready and self.is_open else None
        if call is not None:
            call()
        return call is not None

    def _collect(self) -> None:
        """Turn responses and notifications into callbacks until one is ready."""
        for key in [item for item in self.invocations if _is_finished(item)]:
            connection, number = key
            answer = connection.run_locked(partial(connection.core.pop_response, number))
            self._finish(self.invocations.pop(key), _UNKNOWN if answer is None else answer)
        while (
            not self.ready and (notice := self.connection.run_locked(self._inbox.take)) is not None
        ):
            self.on_notification(self, notice)

    def _finish(self, invocation: Invocation, answer: Any) -> None:
        spec, number, object_handle, request = invocation
        try:
            result, code = unwrap_result(answer), CsError.OK
        except Refusal as refusal:
            self.schedule_callback(spec.callback, number, *[None] * spec.output_count, refusal.code)
            return
        self.schedule_callback(
            spec.callback, number, *self.outputs(spec, result, request, object_handle), code
        )

    def outputs(
        self, spec: Function, result: Any, request: Any, object_handle: ObjectHandle | None = None
    ) -> tuple[Any, ...]:
        """Convert a result to output parameters, replacing object IDs with application handles."""
        match result:
            case Opened(number):
                new = ObjectHandle(self, number)
                if isinstance(request, OpenQueue):
                    new.queue = request.name
                return (new.handle,)
            case Locked(number, status) if object_handle is not None:
                object_handle.number = number
                if not number:
                    object_handle.invalidate()
                self.claim(number)
                return (status,)
        return spec.outputs_of(result)

    def handle_for(self, number: int) -> int:
        """Return the application handle for an object ID, or 0 if it has none."""
        objects = list(self.objects.values())  # other threads may add handles
        return next((item.handle for item in objects if item.number == number), 0)

    def claim(self, number: int) -> None:
        """Deliver the notifications that arrived before object `number` had a handle."""
        with self._lock:
            early_notifications = [item for item in self.early_notifications if item[0] == number]
            for notice in early_notifications:
                self.early_notifications.remove(notice)
                self.on_notification(self, notice)
        if early_notifications:
            self.update_readiness()


_UNKNOWN: Final = Refusal(
    CsError.TIMEOUT, "the daemon disconnected: the outcome of the request is unknown"
)


def _is_finished(invocation: tuple[Connection, int]) -> bool:
    """Return True if the invocation has a response or will never get one."""
    connection, number = invocation
    return connection.core.has_response(number) or connection.core.lost is not None


# -- table-driven calls ------------------------------------------------------------------------


def find_service(handle: int) -> Service:
    """Return the service for `handle`, or raise ClusterError with code BAD_HANDLE."""
    found = handles.get(handle)
    if not isinstance(found, Service):
        raise ClusterError(CsError.BAD_HANDLE)
    return found


def find_object(handle: int) -> ObjectHandle:
    """Return the object for `handle`, or raise ClusterError with code BAD_HANDLE."""
    found = handles.get(handle)
    if not isinstance(found, ObjectHandle):
        raise ClusterError(CsError.BAD_HANDLE)
    return found


def call(spec: Function, handle: int, *arguments: Any) -> Any:
    """Execute a standard function, and return the error code and output parameters."""
    part = None
    try:
        service, request, object_handle = _prepare(spec, handle, arguments)
        timeout = None if spec.timeout is None else arguments[spec.timeout]
        result = service.ask(request, timeout)
    except ClusterError as error:
        code = error.code
        part = getattr(error, "part", None)
    except UsageError:
        code = CsError.INVALID_PARAM
    else:
        if spec.is_close and object_handle is not None:
            object_handle.invalidate()
        outputs = service.outputs(spec, result, request)
        return (
            (CsError.OK, *outputs, *[None] * spec.has_error_index)
            if spec.output_count
            else CsError.OK
        )
    empty_outputs: list[Any] = [None] * spec.output_count
    if spec.has_error_index:
        empty_outputs[-1] = part
    return (code, *empty_outputs) if empty_outputs else code


def call_async(spec: Function, handle: int, invocation: int, *arguments: Any) -> CsError:
    """Start an asynchronous call and return its error code. The callback gets the result."""
    if spec.timeout is not None:
        arguments = (*arguments[: spec.timeout], _FOREVER, *arguments[spec.timeout :])
    try:
        service, request, object_handle = _prepare(spec, handle, arguments)
        service.require_callback(spec.callback)
        service.begin(request, Invocation(spec, invocation, None))
        if spec.is_close and object_handle is not None:
            object_handle.invalidate()
    except ClusterError as error:
        return error.code
    except UsageError:
        return CsError.INVALID_PARAM
    return CsError.OK


_FOREVER: Final = (1 << 63) - 1


def _prepare(
    spec: Function, handle: int, arguments: tuple[Any, ...]
) -> tuple[Service, Any, ObjectHandle | None]:
    if not spec.takes_object:
        service, request = find_service(handle), spec.request(*arguments)
        if spec.require_callback and (callback := spec.require_callback(request)):
            service.require_callback(callback)
        return service, request, None
    object_handle = find_object(handle)
    return object_handle.service, spec.request(object_handle.number, *arguments), object_handle
