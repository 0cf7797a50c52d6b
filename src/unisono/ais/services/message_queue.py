"""Message queue records."""

from collections import deque
from collections.abc import Iterator

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais.limits import AIS_ROUND_USERS_MAX, AIS_TURN_LENGTH
from unisono.ais.services.collection import Object
from unisono.ais.services.context import RequestError
from unisono.ais.wire.identity import ConnectionId
from unisono.ais.wire.msg import QueueAttributes, Received


@event
class Area:
    """The messages of one priority. `used` is their total size and never exceeds `size`."""

    size: int
    used: int
    full: int
    """The high watermark in bytes, or `END` if none is set."""
    free: int
    is_full: bool
    by_user: dict[bytes, deque[Received]]
    """The messages of each user that has any, oldest first."""

    def messages(self) -> Iterator[Received]:
        """Yield all messages, grouped by user."""
        for messages in self.by_user.values():
            yield from messages

    def append(self, message: Received) -> None:
        """Add a message."""
        self.by_user.setdefault(_user_of(message), deque()).append(message)
        self.used += len(message.data)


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
    taken: dict[bytes, int]
    """The number of each user's messages that the reader has taken in the current round."""

    def first(self) -> Received | None:
        """Return the oldest message of the highest priority, or None if the queue is empty.

        Users that have had their turn in this round are skipped. Strict priorities would let one
        sender keep the reader from ever seeing the messages of another.
        """
        for area in self.areas:
            oldest = None
            for user, messages in area.by_user.items():
                is_older = oldest is None or messages[0].ident < oldest.ident
                if is_older and self.taken.get(user, 0) < AIS_TURN_LENGTH:
                    oldest = messages[0]
            if oldest is not None:
                return oldest
        return None

    def remove_first(self, first: Received) -> None:
        """Remove the result of `first`, and start a new round once all waiting users had a turn."""
        area, user = self.areas[first.priority], _user_of(first)
        messages = area.by_user[user]
        messages.popleft()
        if not messages:
            del area.by_user[user]
        area.used -= len(first.data)
        self.taken[user] = count = self.taken.get(user, 0) + 1
        has_more = messages and count < AIS_TURN_LENGTH
        if not (has_more or self.first()) or len(self.taken) > AIS_ROUND_USERS_MAX:
            self.taken.clear()


def _user_of(message: Received) -> bytes:
    return b"%d:%d:%s" % message.sender.account


def buffer_too_small_error(first: Received) -> RequestError:
    """Return the NO_SPACE error, which carries the size of the next message."""
    size = len(first.data)
    return RequestError(
        CsError.NO_SPACE, f"receive buffer too small: the next message has {size} bytes", size
    )
