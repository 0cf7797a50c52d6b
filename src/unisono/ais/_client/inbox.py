"""Notices that wait for one reader of the program.

Interface:   `Inbox`: `put`, `take`; `Key` says whose notices they are.
Invariants:  an inbox has a bound. Events that are kept come once, also when the connection is lost
             and another one brings them again.
"""

from collections import deque
from typing import Any, Final, TypeAlias

from unisono._base.errors import ClusterError, CsError
from unisono.ais._limits import AIS_NOTIFICATIONS_UNREAD_MAX, AIS_RETAINED_EVENTS_MAX
from unisono.ais._services.delivery_queue import DeliveryQueue
from unisono.ais._wire.evt import EventDelivered
from unisono.ais._wire.msg import MessageArrived

CLUSTER: Final = 0
"""Key of the inbox for views of the cluster."""
Key: TypeAlias = int | tuple[int, int]
"""A handle, a lock, or a handle and its subscription."""


class Inbox:
    """If its reader does not read, it ends, and says so.

    `events_max`: of events only the less important are lost, and one event says so.
    """

    __slots__ = ("_events", "_kept", "_values", "ended", "readers")

    def __init__(self, events_max: int = 0) -> None:
        self._values: deque[Any] = deque()
        self._events = DeliveryQueue(events_max)
        self._kept: dict[tuple[int, int], None] = {}
        """Openings and numbers of the last events that the cluster keeps."""
        self.ended: ClusterError | None = None
        self.readers = 0
        """Tasks that get messages of a queue at the same time: one notice may be for several."""

    def __bool__(self) -> bool:
        return bool(self._values or self._events)

    def put(self, value: Any) -> None:
        """The newest."""
        if isinstance(value, EventDelivered):
            if not (value.event.retention and self._has_had(value)):
                self._events.put(value)
        elif isinstance(value, MessageArrived) and value in self._values:
            pass  # once is enough
        elif len(self._values) < AIS_NOTIFICATIONS_UNREAD_MAX:
            self._values.append(value)
        else:
            text = f"{AIS_NOTIFICATIONS_UNREAD_MAX} notices were not read: begin again, and read sooner"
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
        """The next, or None; when there will be none, the error that says why."""
        value = self._values.popleft() if self._values else self._events.take()
        if value is None and self.ended is not None:
            raise self.ended
        return value
