"""Bounded queues of notifications that the application has not read yet.

Retained events are deduplicated, because the daemon delivers them again after a reconnection.
"""

from collections import deque
from typing import Any, Final, TypeAlias

from unisono._base.errors import ClusterError, CsError
from unisono.ais._limits import AIS_NOTIFICATIONS_UNREAD_MAX, AIS_RETAINED_EVENTS_MAX
from unisono.ais._services.delivery_queue import DeliveryQueue
from unisono.ais._wire.evt import EventDelivered
from unisono.ais._wire.msg import MessageArrived

CLUSTER: Final = 0
"""The inbox key for cluster membership changes."""
Key: TypeAlias = int | tuple[int, int]
"""An inbox key: an object handle, a lock ID, or a handle and a subscription ID."""


class Inbox:
    """The unread notifications of one stream.

    Beyond `events_max` events, those with the lowest priority are dropped and a lost-event marker
    is queued. If other notifications overflow, the stream fails with NO_SPACE.
    """

    __slots__ = ("_events", "_kept", "_values", "ended", "readers")

    def __init__(self, events_max: int = 0) -> None:
        self._values: deque[Any] = deque()
        self._events = DeliveryQueue(events_max)
        self._kept: dict[tuple[int, int], None] = {}
        """The handles and IDs of recently delivered retained events."""
        self.ended: ClusterError | None = None
        self.readers = 0
        """The number of concurrent `Queue.get` calls, which may share one arrival notification."""

    def __bool__(self) -> bool:
        return bool(self._values or self._events)

    def put(self, value: Any) -> None:
        """Append a notification."""
        if isinstance(value, EventDelivered):
            if not (value.event.retention and self._has_had(value)):
                self._events.put(value)
        elif isinstance(value, MessageArrived) and value in self._values:
            pass  # already queued
        elif len(self._values) < AIS_NOTIFICATIONS_UNREAD_MAX:
            self._values.append(value)
        else:
            text = (
                f"more than {AIS_NOTIFICATIONS_UNREAD_MAX} notifications are unread: restart "
                "the stream and read it faster"
            )
            self.ended = ClusterError(CsError.NO_SPACE, text)

    def _has_had(self, new: EventDelivered) -> bool:
        key = new.handle, new.event.ident
        if key in self._kept:
            return True
        self._kept[key] = None
        if len(self._kept) > AIS_RETAINED_EVENTS_MAX:
            del self._kept[next(iter(self._kept))]
        return False

    def take(self) -> Any:
        """Return the next notification or None.

        Once it is drained, a failed inbox raises its error.
        """
        value = self._values.popleft() if self._values else self._events.take()
        if value is None and self.ended is not None:
            raise self.ended
        return value
