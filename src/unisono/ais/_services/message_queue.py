"""Message queue records."""

from collections import deque

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais._services.collection import Object
from unisono.ais._services.context import RequestError
from unisono.ais._wire.identity import ConnectionId
from unisono.ais._wire.msg import QueueAttributes, Received


@event
class Area:
    """The messages of one priority. `used` is their total size and never exceeds `size`."""

    size: int
    used: int
    full: int
    """The high watermark in bytes, or `END` if none is set."""
    free: int
    is_full: bool
    messages: deque[Received]


@event
class Getter:
    """A `Get` request that is waiting for a message."""

    sequence: int
    bytes_max: int
    deadline: int


@event
class Call:
    """A `Send` request that is waiting for a reply."""

    connection: ConnectionId
    sequence: int
    bytes_max: int
    deadline: int
    receiver: int
    """The handle that received the message, or 0 while it is still queued."""


@event
class Queue(Object):
    """A message queue with its pending requests."""

    attributes: QueueAttributes
    retention: int
    kept_until: int
    """The time at which the queue is deleted, or `END` while it is open."""
    closed: int
    areas: list[Area]
    getters: list[Getter]
    """The pending `Get` requests, oldest first."""
    calls: dict[int, Call]
    """The requests that are waiting for a reply, by message ID."""

    def first(self) -> Received | None:
        """Return the oldest message of the highest priority, or None."""
        return next((area.messages[0] for area in self.areas if area.messages), None)


def buffer_too_small_error(first: Received) -> RequestError:
    """Return the NO_SPACE error, which carries the size of the next message."""
    size = len(first.data)
    return RequestError(
        CsError.NO_SPACE, f"receive buffer too small: the next message has {size} bytes", size
    )
