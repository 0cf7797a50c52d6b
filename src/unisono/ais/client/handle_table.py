"""A session's handles, subscriptions, locks and unread notifications, across reconnections.

The application's handles stay stable: after a reconnection, each is reattached to the incarnation
of the object that it had open, or else fails. Locks are not reacquired. Until the application has
released its lost locks, `HandleTable.check` fails all other requests.

Each stream of notifications has a bounded `Inbox`. It deduplicates retained events, because the
daemon delivers them again after a reconnection.
"""

from collections import deque
from itertools import count
from typing import Any, Final, TypeAlias

from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono.ais.limits import AIS_NOTIFICATIONS_UNREAD_MAX, AIS_RETAINED_EVENTS_MAX
from unisono.ais.services.delivery_queue import DeliveryQueue, MergedNotifications
from unisono.ais.wire import ckpt, clm, evt, lck, msg, objects
from unisono.ais.wire.evt import EventDelivered
from unisono.ais.wire.msg import MessageArrived

CLUSTER: Final = 0
"""The inbox key for cluster membership changes."""
Key: TypeAlias = int | tuple[int, int]
"""An inbox key: an object handle, a lock ID, or a handle and a subscription ID."""
_OPEN_REQUESTS: Final = frozenset(
    (ckpt.OpenCheckpoint, evt.OpenChannel, msg.OpenQueue, msg.TrackGroup, lck.OpenResource)
)
STATEFUL_REQUESTS: Final = _OPEN_REQUESTS | {
    ckpt.TrackSections, clm.TrackCluster, clm.StopTracking, evt.Subscribe, evt.Unsubscribe,
    lck.Lock, lck.Unlock, objects.Close,
}  # fmt: skip
"""Requests that create or release per-connection state."""
IDEMPOTENT_REQUESTS: Final = STATEFUL_REQUESTS | {
    ckpt.GetCheckpointStatus,
    ckpt.GetSections,
    ckpt.Iterate,
    ckpt.NextSection,
    ckpt.Read,
    ckpt.Synchronize,
    clm.GetNode,
    msg.GetQueueStatus,
    objects.GetLimits,
    objects.ListObjects,
    objects.GetOutcome,
    objects.CheckAccess,
}
"""Requests that can safely be repeated on a new connection."""
_ID_FIELDS: Final = ("handle", "lock")
"""The fields of requests and notifications that hold daemon-assigned IDs."""
_CHANGES: Final = clm.Track.CHANGES | clm.Track.CHANGES_ONLY
_LOST_LOCK_HINT: Final = "a lock was lost as a result: release it, then acquire it again"


class HandleTable:
    """The state that a session needs in order to restore itself on a new connection."""

    def __init__(self) -> None:
        self.open_requests: dict[int, Any] = {}
        """The request that reattaches each handle to its object."""
        self.subscriptions: dict[Key, Any] = {}
        """The request that started each notification stream, by inbox key."""
        self.locks: dict[int, int] = {}
        """The resource handle of each held lock."""
        self.lost: set[int] = set()
        """Locks that have been lost but not yet released by the application."""
        self._reason = ""
        self._has_reconnected = False
        """Whether the session has reconnected, so that IDs need translating."""
        self._daemon_ids: dict[int, int] = {}
        """The daemon's ID for each of the application's IDs."""
        self._application_ids: dict[int, int] = {}
        self._spare_ids = count(-1, -1)
        self._close_reasons: dict[int, str] = {}
        """The reason that each invalidated handle was closed."""

    def check(self) -> None:
        """Raise ConnectionLost if the application has not yet released a lost lock."""
        if self.lost:
            raise lost_lock_error(self._reason)

    # -- while connected ---------------------------------------------------------------------------

    def on_response(self, request: Any, result: Any) -> Any:
        """Record the effect of a successful request, and return its result with translated IDs."""
        match result:
            case objects.Opened(handle, incarnation):
                number = self._assign_id(handle)
                if isinstance(request, msg.OpenQueue):  # reopening must not discard messages
                    request = request._replace(flags=request.flags & ~msg.QueueFlag.EMPTY)
                self.open_requests[number] = request._replace(incarnation=incarnation)
                return objects.Opened(number, incarnation)
            case msg.GroupMembers(handle) if handle:
                number = self._assign_id(handle)
                self.open_requests[number] = request._replace(
                    flags=request.flags | clm.Track.CURRENT, incarnation=result.incarnation
                )
                return result._replace(handle=number)
            case lck.Locked(lock, status) if lock:
                number = self._assign_id(lock)
                self.locks[number] = request.handle
                return lck.Locked(number, status)
        match request:
            case evt.Subscribe(handle, ident):
                self.subscriptions[handle, ident] = request
            case evt.Unsubscribe(handle, ident):
                self.subscriptions.pop((handle, ident), None)
            case ckpt.TrackSections(handle, is_wanted):
                self._track(handle, request if is_wanted else None)
            case clm.TrackCluster(flags):
                tracking = request._replace(flags=flags | clm.Track.CURRENT)
                self._track(CLUSTER, tracking if flags & _CHANGES else None)
            case clm.StopTracking():
                self._track(CLUSTER, None)
            case objects.Close(number) | lck.Unlock(number):
                self.release_lock(number)
                self._application_ids.pop(self._daemon_ids.pop(number, 0), None)
        return result

    def _track(self, key: Key, request: Any) -> None:
        self.subscriptions.pop(key, None)
        if request is not None:
            self.subscriptions[key] = request

    def discard(self, number: int) -> None:
        """Stop tracking a handle or lock, along with its notification streams."""
        self.open_requests.pop(number, None)
        self.locks.pop(number, None)
        self._close_reasons.pop(number, None)
        for key in [each for each in self.subscriptions if handle_of(each) == number != CLUSTER]:
            del self.subscriptions[key]

    def invalidate(self, number: int, reason: ClusterError) -> None:
        """Invalidate a handle, and mark the locks acquired through it as lost."""
        if ended := [lock for lock, handle in self.locks.items() if handle == number]:
            self._mark_lost(ended, str(reason))
        self.discard(number)
        self._close_reasons[number] = str(reason)

    def release_lock(self, lock: int) -> None:
        """Stop tracking a lock."""
        self.lost.discard(lock)
        self.locks.pop(lock, None)

    def daemon_id(self, number: int) -> int:
        """Return the current daemon's ID for one of the application's IDs."""
        return self._daemon_ids.get(number, number)

    def to_daemon(self, request: Any) -> Any:
        """Return `request` with its IDs translated for the current daemon."""
        if self._close_reasons and (
            reason := self._close_reasons.get(getattr(request, "handle", 0))
        ):
            raise ClusterError(CsError.BAD_HANDLE, reason)
        if self._has_reconnected:
            for field in _ID_FIELDS:
                if number := getattr(request, field, 0):
                    if number not in self._daemon_ids:
                        raise ClusterError(CsError.BAD_HANDLE)
                    return request._replace(**{field: self._daemon_ids[number]})
        return request

    def to_application(self, notification: Any) -> Any:
        """Return `notification` with its IDs translated for the application."""
        if self._has_reconnected:
            for field in _ID_FIELDS:
                if application_id := self._application_ids.get(getattr(notification, field, 0)):
                    return notification._replace(**{field: application_id})
        return notification

    def _assign_id(self, daemon_id: int) -> int:
        if not self._has_reconnected:
            return daemon_id
        # The daemon's IDs restart with a new state, and the application may still hold an old one.
        number = next(self._spare_ids)
        self._daemon_ids[number], self._application_ids[daemon_id] = daemon_id, number
        return number

    # -- reconnection ------------------------------------------------------------------------------

    def lose_locks(self, reason: str) -> None:
        """Mark all held locks as lost."""
        self._mark_lost(list(self.locks), reason)

    def _mark_lost(self, locks: list[int], reason: str) -> None:
        self._reason = reason
        self.lost.update(locks)
        for lock in locks:
            del self.locks[lock]

    def disown(self, reason: ClusterError) -> None:
        """Forget the locks and subscriptions in a forked child, and invalidate the queues."""
        self.locks, self.lost, self.subscriptions = {}, set(), {}
        for number, request in list(self.open_requests.items()):
            if isinstance(request, msg.OpenQueue | msg.TrackGroup):
                self.invalidate(number, reason)

    def on_reconnect(self) -> None:
        """Discard the previous daemon's IDs after a reconnection."""
        self._has_reconnected = True
        self._daemon_ids.clear()
        self._application_ids.clear()

    def rebind(self, number: int, opened: int) -> None:
        """Make the application's handle `number` refer to the newly opened handle `opened`."""
        self.open_requests[number] = self.open_requests.pop(opened)
        daemon_id = self._daemon_ids[number] = self._daemon_ids.pop(opened)
        self._application_ids[daemon_id] = number


class Inbox:
    """The unread notifications of one stream.

    Beyond `events_max` events, those with the lowest priority are dropped and a lost-event marker
    is queued. Other notifications that overflow are merged, or else the stream fails with NO_SPACE.
    """

    __slots__ = ("_events", "_merged", "_retained", "_notifications", "error", "readers")

    def __init__(self, events_max: int = 0) -> None:
        self._notifications: deque[Any] = deque()
        self._merged = MergedNotifications()
        self._events = DeliveryQueue(events_max)
        self._retained: dict[tuple[int, int], None] = {}
        """The handles and IDs of recently delivered retained events."""
        self.error: ClusterError | None = None
        self.readers = 0
        """The number of concurrent `Queue.get` calls, which may share one arrival notification."""

    def __bool__(self) -> bool:
        return bool(self._notifications or self._merged or self._events)

    def put(self, value: Any) -> None:
        """Append a notification."""
        if isinstance(value, EventDelivered):
            if not (value.event.retention and self._is_duplicate(value)):
                self._events.put(value)
        elif isinstance(value, MessageArrived) and value in self._notifications:
            pass  # already queued
        elif self._merge(value):
            pass
        elif len(self._notifications) < AIS_NOTIFICATIONS_UNREAD_MAX:
            self._notifications.append(value)
        else:
            text = (
                f"more than {AIS_NOTIFICATIONS_UNREAD_MAX} notifications are unread: restart "
                "the stream and read it faster"
            )
            self.error = ClusterError(CsError.NO_SPACE, text)

    def _merge(self, value: Any) -> bool:
        """Merge a notification if the application has fallen behind, and return True if so."""
        is_behind = len(self._notifications) >= AIS_NOTIFICATIONS_UNREAD_MAX or bool(self._merged)
        return is_behind and self._merged.add(value)

    def _is_duplicate(self, new: EventDelivered) -> bool:
        key = new.handle, new.event.ident
        if key in self._retained:
            return True
        self._retained[key] = None
        if len(self._retained) > AIS_RETAINED_EVENTS_MAX:
            del self._retained[next(iter(self._retained))]
        return False

    def abort(self, reason: ClusterError) -> None:
        """Discard what is unread, and fail the stream."""
        self._notifications, self._merged = deque(), MergedNotifications()
        self._events, self.error = DeliveryQueue(0), reason

    def take(self) -> Any:
        """Return the next notification or None.

        Once it is drained, a failed inbox raises its error.
        """
        if self._notifications:
            return self._notifications.popleft()
        value = self._merged.take() or self._events.take()
        if value is None and self.error is not None:
            raise self.error
        return value


def lost_lock_error(reason: str) -> ConnectionLost:
    """Return the error with which requests fail until a lost lock has been released."""
    return ConnectionLost(f"{reason}; {_LOST_LOCK_HINT}")


def handle_of(key: Key) -> int:
    """Return the handle or lock ID in an inbox key."""
    return key[0] if isinstance(key, tuple) else key
