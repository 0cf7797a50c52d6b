"""The handles that applications hold, and the connection and callback dispatch behind them.

Each `sa...Initialize` call creates a `Service` with its own connection. Callbacks run only in the
thread that calls `dispatch`, and the service's descriptor is readable whenever one is pending.

Handles form a tree: a service has open objects, and an object has locks, events or iterations.
Invalidating a handle invalidates everything below it and cancels their pending callbacks. Numbers
are never reused, so a stale handle cannot refer to another object.

Handles and descriptors stay valid across a daemon restart. Asynchronous calls that were in flight
fail with TIMEOUT.
"""

from __future__ import annotations

import os
import select
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono._base.ids import SECOND
from unisono._os import forks
from unisono.ais.client.core import Refusal
from unisono.ais.client.handle_table import Inbox
from unisono.ais.client.sync.backend import Connection, now
from unisono.ais.client.sync.link import TIMEOUT_SECONDS, Link
from unisono.ais.limits import AIS_DELIVERY_QUEUE_EVENTS_MAX, AIS_NOTIFICATIONS_UNREAD_MAX
from unisono.ais.wire.evt import EventDelivered
from unisono.ais.wire.msg import Send
from unisono.ais.wire.objects import Cancel, Close
from unisono.engine.client.instance import find_instance

VERSION: Final = ("B", 1, 1)
"""A version that every service accepts, except TMR, whose only version is A.1.1."""
LATEST: Final = {
    "Clm": ("B", 1, 1),
    "Ckpt": ("B", 2, 2),
    "Evt": ("B", 3, 1),
    "Msg": ("B", 3, 1),
    "Lck": ("B", 3, 1),
    "Tmr": ("A", 1, 1),
}
"""The latest version of each service, which its `sa...Initialize` function always returns."""
DISPATCH_ONE, DISPATCH_ALL, DISPATCH_BLOCKING = 1, 2, 3
_UNKNOWN: Final = Refusal(
    CsError.TIMEOUT, "the daemon disconnected: the outcome of the request is unknown"
)
Invocation: TypeAlias = tuple[Connection, int]
"""An asynchronous request in flight: its connection and its sequence number."""
_H = TypeVar("_H", bound="Handle")
_numbers: Final = count(1)
_handles: Final[dict[int, Handle]] = {}
"""All valid handles in this process."""


class Handle:
    """Something that the application refers to by the number `handle`."""

    def __init__(self, parent: Handle | None) -> None:
        self.parent = parent
        self.children: dict[int, Handle] = {}
        self.handle = next(_numbers)
        _handles[self.handle] = self
        if parent is not None:
            parent.children[self.handle] = self

    @property
    def is_valid(self) -> bool:
        """Whether the application may still use the handle."""
        forks.check()
        return self.handle in _handles

    def invalidate(self) -> None:
        """Invalidate the handle and all handles that were derived from it."""
        _handles.pop(self.handle, None)
        if self.parent is not None:
            self.parent.children.pop(self.handle, None)
        for child in list(self.children.values()):
            child.invalidate()


class Service(Handle):
    """The state behind a service handle: its connection, objects and pending callbacks."""

    def __init__(
        self, name: str, callbacks: Mapping[str, Callable[..., None]], instance: Any
    ) -> None:
        self.name = name
        self.callbacks = dict(callbacks)
        self.objects: dict[int, ObjectHandle] = {}
        """The open objects and held locks, by the session's ID."""
        self.invocations: dict[Invocation, Callable[[Any], None]] = {}
        """The function that takes the result or `Refusal` of each asynchronous request."""
        self.lock_ids = range(0)
        """A range that includes every lock ID that this service has issued."""
        self.destinations: set[bytes] = set()
        """The queues and groups that accepted the last message that was sent to them."""
        self.on_notification: Callable[[ObjectHandle | None, Any], None] = lambda *_: None
        self._ready: deque[_Callback] = deque()
        self._early_notifications: deque[Any] = deque(maxlen=AIS_NOTIFICATIONS_UNREAD_MAX)
        """Notifications for objects that another thread may still be opening."""
        self.link = Link(find_instance(instance), TIMEOUT_SECONDS, reconnects=True)
        self.link.open()
        self._inbox = _ServiceInbox(AIS_DELIVERY_QUEUE_EVENTS_MAX)
        self.link.connection.core.catch_all = self._inbox
        self.mutex = threading.RLock()
        """Guards invocations and callbacks. It is never held while waiting for the daemon."""
        self._wakeup_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._poll = select.epoll()
        self._poll.register(self._wakeup_fd, select.EPOLLIN)
        self._polled: Connection | None = None
        forks.watch(self)
        super().__init__(None)

    def disown(self) -> None:
        """Release the descriptors in a forked child, in which no thread can own the old lock."""
        _handles.clear()  # a child has none of its parent's handles, and must not close them
        self.mutex = threading.RLock()
        if not self._poll.closed:
            self._close_descriptors()

    def _close_descriptors(self) -> None:
        self._poll.close()
        os.close(self._wakeup_fd)

    @property
    def connection(self) -> Connection:
        """The current connection, registered with the service's epoll descriptor."""
        connection = self.link.connection
        if connection is not self._polled and connection.core.lost is None:
            # Closing the old socket has removed it from the epoll set.
            self._polled = connection
            connection.on_background_work = self.update_readiness
            self._poll.register(connection.fileno(), select.EPOLLIN)
        return connection

    def fileno(self) -> int:
        """Return a descriptor that is readable when `dispatch` has work to do."""
        self.update_readiness()
        return self._poll.fileno()

    def close(self) -> None:
        """Close the connection, invalidate its handles and make any blocked call return."""
        with self.mutex:
            if not self.is_valid:  # another thread was faster
                raise ClusterError(CsError.BAD_HANDLE)
            self.invalidate()
            self.link.close()
            self._close_descriptors()

    # -- requests ----------------------------------------------------------------------------------

    def ask(self, request: Any, timeout: int | None = None) -> Any:
        """Send a request and return its result. `timeout` is in nanoseconds."""
        wait = 0.0 if timeout is None else max(timeout, 0) / SECOND
        try:
            return self.link.request_once(request, now() + TIMEOUT_SECONDS + wait)
        except ConnectionLost:
            if self.is_valid:
                raise
            # Another thread has finalized the service. A message may have been delivered.
            code = CsError.TIMEOUT if isinstance(request, Send) else CsError.BAD_HANDLE
            raise ClusterError(code) from None
        finally:
            self.update_readiness()

    def ensure_connected(self) -> None:
        """Reconnect if the connection is known to be lost. Call this before `begin`."""
        if (connection := self.connection).core.lost is not None:
            self._reconnect(connection)

    def begin(self, request: Any, on_answer: Callable[[Any], None]) -> Invocation:
        """Send a request without waiting. `on_answer` later gets its result or `Refusal`."""
        with self.mutex:  # a dispatching thread must not see the response before the invocation
            connection = self.connection
            number = connection.run_locked(lambda: connection.core.send_request(request))
            self.invocations[connection, number] = on_answer
        self.update_readiness()
        return connection, number

    def cancel(self, invocation: Invocation) -> None:
        """Interrupt a request that may be waiting in the daemon, and process its answer."""
        connection, number = invocation
        deadline = now() + TIMEOUT_SECONDS
        try:
            self.link.request_on(connection, Cancel(number), deadline)
        except ClusterError as error:
            if error.code is not CsError.NOT_EXIST and connection.core.lost is None:
                raise
            seen = connection.core.version  # a grant may be waiting for a renewal
            while number in connection.core.keeper.requested and connection.core.lost is None:
                connection.wait_for_change(seen, deadline)
                seen = connection.core.version
        finally:
            self.collect_answers()
            self.update_readiness()

    def collect_answers(self) -> None:
        """Process the answers to asynchronous requests that have arrived."""
        with self.mutex:
            for key in [item for item in self.invocations if _is_finished(item)]:
                connection, number = key
                answer = connection.run_locked(partial(connection.core.pop_response, number))
                self.invocations.pop(key)(_UNKNOWN if answer is None else answer)

    # -- callbacks ---------------------------------------------------------------------------------

    def require_callback(self, callback: str) -> None:
        """Raise ClusterError with code INIT unless the application has registered `callback`."""
        if callback not in self.callbacks:
            raise ClusterError(
                CsError.INIT, f"{callback} is required: pass it when initializing the service"
            )

    def schedule_callback(self, name: str, *arguments: Any, owner: Handle | None = None) -> None:
        """Queue a callback for `dispatch`. It is cancelled if `owner` is invalidated first."""
        self.schedule_lazily(name, lambda: arguments, owner or self)

    def schedule_lazily(
        self, name: str, arguments: Callable[[], tuple[Any, ...]], owner: Handle
    ) -> None:
        """Queue a callback whose arguments are determined when it is dispatched."""
        if name in self.callbacks:
            self._ready.append(_Callback(name, arguments, owner))

    def update_readiness(self) -> None:
        """Make the descriptor readable if work has already been taken from the socket."""
        with self.mutex:
            if not self.is_valid:
                return
            has_work = bool(self._ready or self._inbox or any(map(_is_finished, self.invocations)))
            with suppress(BlockingIOError):
                os.eventfd_read(self._wakeup_fd)
            if self._ready:
                self.connection.wake()  # another thread may be blocked in dispatch()
            if has_work or self.connection.core.lost or self.connection.core.handles.lost:
                os.eventfd_write(self._wakeup_fd, 1)

    def dispatch(self, flag: int) -> None:
        """Run pending callbacks. Raises ConnectionLost if the daemon or a lock has been lost."""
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
            if self.is_valid and connection.core.lost is not None:
                self._reconnect(connection)
                continue  # reconnecting may have queued notifications
            if self.is_valid:
                connection.run_locked(connection.core.check_locks)
            if not self.is_valid or flag != DISPATCH_BLOCKING:
                self.update_readiness()
                return
            connection.wait_for_change(seen, None)

    def _reconnect(self, lost: Connection) -> None:
        try:
            self.link.reconnect(lost, now() + TIMEOUT_SECONDS)
        except ConnectionLost:
            if self.is_valid:  # otherwise another thread finalized the service
                raise

    def _call_next(self) -> bool:
        with self.mutex:
            callback = self._take_callback()
            if callback is None:
                return False
            arguments = callback.arguments()
        self.callbacks[callback.name](*arguments)
        forks.check()  # the callback may have forked
        return True

    def _take_callback(self) -> _Callback | None:
        """Return the next callback that has not been cancelled, or None."""
        while self.is_valid:
            self.collect_answers()
            if self._ready:
                if (callback := self._ready.popleft()).owner.is_valid:
                    return callback
            elif (notification := self.connection.run_locked(self._inbox.take)) is not None:
                self.route(notification)
            else:
                break
        return None

    def route(self, notification: Any) -> None:
        """Pass on a notification, or hold it back if its object has no handle yet."""
        number = getattr(notification, "handle", 0) or getattr(notification, "lock", 0)
        if not number or number in self.objects:
            self.on_notification(self.objects.get(number), notification)
        elif not isinstance(notification, EventDelivered):  # subscribing takes a handle
            self._early_notifications.append(notification)

    def register(self, target: ObjectHandle) -> None:
        """Route notifications to `target`, starting with those that arrived before it existed."""
        with self.mutex:
            self.objects[target.number] = target
            early = [item for item in self._early_notifications if item[0] == target.number]
            for notification in early:
                self._early_notifications.remove(notification)
                self.route(notification)
        if early:
            self.update_readiness()


class ObjectHandle(Handle):
    """An open checkpoint, channel, queue or lock resource."""

    def __init__(
        self, service: Service, number: int, name: bytes = b"", parent: Handle | None = None
    ) -> None:
        self.service = service
        self.number = number
        """The session's ID for the object, or 0 until the daemon has assigned one."""
        self.name = name
        self.incarnation = b""
        """Identifies the object in requests that go by name, which another may have taken."""
        self.subscriptions: set[int] = set()
        """The IDs of a channel's subscriptions."""
        self.section_bytes_max: int | None = None
        """A checkpoint's maximum section size, once it has been queried."""
        super().__init__(parent or service)
        if number:
            service.register(self)

    @property
    def is_lost(self) -> bool:
        """Whether this is a lock that was lost along with its lease, connection or resource."""
        return self.service.link.connection.core.is_lock_lost(self.number)

    def close(self) -> None:
        """Close the object, which releases its locks and cancels its pending callbacks."""
        for child in list(self.children.values()):
            if isinstance(child, ObjectHandle) and child.is_lost:
                child.invalidate()  # a lost lock would make the request fail
        try:
            self.service.ask(Close(self.number))
        except ClusterError as error:
            if error.code is CsError.BAD_HANDLE:  # the daemon has already closed it
                self.invalidate()
            raise
        self.service.collect_answers()  # locks that were granted just before
        self.invalidate()

    def invalidate(self) -> None:
        """Invalidate the handle, and stop restoring the object after reconnections."""
        super().invalidate()
        if self.service.objects.get(self.number) is self:
            self.service.objects.pop(self.number, None)
            connection = self.service.link.connection
            connection.run_locked(lambda: connection.core.release_lock(self.number))
            connection.run_locked(lambda: connection.core.close_handle(self.number))


class _ServiceInbox(Inbox):
    """A service's notifications. If they overflow and cannot be merged, it drops the oldest."""

    __slots__ = ()

    def put(self, value: Any) -> None:
        """Append a notification.

        Arrivals are merged only on overflow: an application may take one message per callback.
        """
        if isinstance(value, EventDelivered):
            super().put(value)
            return
        if self._merge(value):
            return
        if len(self._notifications) >= AIS_NOTIFICATIONS_UNREAD_MAX:
            self._notifications.popleft()
        self._notifications.append(value)


class _Callback(NamedTuple):
    """A callback that is ready to be dispatched."""

    name: str
    arguments: Callable[[], tuple[Any, ...]]
    """Returns the arguments. It is called at dispatch, so that they are up to date."""
    owner: Handle
    """The handle whose invalidation cancels the callback."""


def _is_finished(invocation: Invocation) -> bool:
    """Return True if the invocation has a response or will never get one."""
    connection, number = invocation
    return connection.core.has_response(number) or connection.core.lost is not None


def is_supported(service: str, version: Sequence[Any]) -> bool:
    """Return True if the release code and major version are supported. The minor one is ignored."""
    release, major, _ = LATEST[service]
    return bool(version[0] == release and 1 <= version[1] <= major)


def find(handle: int, kind: type[_H]) -> _H:
    """Return what `handle` refers to, or raise BAD_HANDLE unless that is exactly of type `kind`."""
    forks.check()
    found = _handles.get(handle)
    if type(found) is not kind:
        raise ClusterError(CsError.BAD_HANDLE)
    return found


def find_service(handle: int, name: str) -> Service:
    """Return the service `name` for `handle`, or raise ClusterError with code BAD_HANDLE."""
    service = find(handle, Service)
    if service.name != name:
        raise ClusterError(CsError.BAD_HANDLE)
    return service


def find_object(handle: int, name: str) -> ObjectHandle:
    """Return an open object of the service `name`, or raise ClusterError with code BAD_HANDLE."""
    found = find(handle, ObjectHandle)
    if found.service.name != name:
        raise ClusterError(CsError.BAD_HANDLE)
    return found


def find_all(kind: type[_H]) -> list[_H]:
    """Return all valid handles of type `kind`."""
    forks.check()
    return [each for each in list(_handles.values()) if type(each) is kind]
