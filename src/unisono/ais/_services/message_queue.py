"""A message queue: its messages by priority, and who waits for messages or replies.

Interface:   `Queue`; `check_attributes`, `too_small`.
Invariants:  `used` is the size of an area's messages, and not above `size`.
"""

from collections import deque

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais._limits import AIS_AREA_BYTES_MAX
from unisono.ais._services.collection import Object
from unisono.ais._services.context import Refused
from unisono.ais._wire import msg as wire
from unisono.ais._wire.identity import ConnectionId
from unisono.ais._wire.msg import PRIORITIES, QueueAttributes, Received


@event
class Area:
    """Messages of one priority."""

    size: int
    used: int
    full: int
    """Thresholds; `END`: nobody wants to know."""
    free: int
    is_full: bool
    messages: deque[Received]


@event
class Getter:
    """A request that waits for a message."""

    sequence: int
    bytes_max: int
    deadline: int


@event
class Call:
    """Somebody waits for the reply to a message."""

    connection: ConnectionId
    sequence: int
    bytes_max: int
    deadline: int
    taker: int
    """The opening that received the message; 0: it is in the queue."""


@event
class Queue(Object):
    """A queue."""

    attributes: QueueAttributes
    retention: int
    kept_until: int
    """`END` while somebody has it open."""
    closed: int
    areas: list[Area]
    getters: list[Getter]
    """In their order."""
    calls: dict[int, Call]
    """By message."""

    def first(self) -> Received | None:
        """The next message."""
        return next((area.messages[0] for area in self.areas if area.messages), None)

    def has_space(self, request: wire.Send) -> bool:
        """For a message of its priority."""
        area = self.areas[request.priority]
        return area.used + len(request.data) <= area.size


def too_small(first: Received) -> Refused:
    """The answer to whoever has no space for the next message; it has its size."""
    size = len(first.data)
    return Refused(CsError.NO_SPACE, f"the next message has {size} bytes: ask for so many", size)


def check_attributes(attributes: QueueAttributes) -> None:
    """Refused unless a queue can have them."""
    sizes, _, retention = attributes
    if len(sizes) != PRIORITIES or min(*sizes, retention) < 0:
        raise Refused(
            CsError.INVALID_PARAM, f"a queue has a size for each of {PRIORITIES} priorities"
        )
    if max(sizes) > AIS_AREA_BYTES_MAX:
        raise Refused(CsError.TOO_BIG, f"a priority has {AIS_AREA_BYTES_MAX} bytes at most")
