"""Bounded queues of notifications that the application has not read yet.

Retained events are deduplicated, because the daemon delivers them again after a reconnection.
"""

from collections import deque
from typing import Any, Final, TypeAlias

from unisono._base.errors import ClusterError, CsError
from unisono.ais.limits import AIS_NOTIFICATIONS_UNREAD_MAX, AIS_RETAINED_EVENTS_MAX
from unisono.ais.services.delivery_queue import DeliveryQueue
from unisono.ais.services.merged_notifications import MergedNotifications
from unisono.ais.wire.evt import EventDelivered
from unisono.ais.wire.msg import MessageArrived

CLUSTER: Final = 0
"""The inbox key for cluster membership changes."""
Key: TypeAlias = int | tuple[int, int]
"""An inbox key: an object handle, a lock ID, or a handle and a subscription ID."""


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
