"""Bounded buffers for the events and other notifications that a client has not yet read.

Each connection has a `DeliveryQueue` on its own node, and the queues of one user share a `Backlog`
that bounds their total size. A queue may hold only as much of the backlog as it leaves free, so a
stalled client does not cost the others their events.

Events of equal priority stay in order. On overflow, the user with the most queued events loses its
newest event of the lowest priority, so a flood displaces no other publisher's events, and the users
take turns whatever their priorities. The affected subscription receives one lost-event marker until
the queue has drained to half its capacity.

Other notifications are not dropped, but merged by `MergedNotifications`.
"""

from collections import Counter, deque
from typing import Any

from unisono.ais.limits import (
    AIS_DELIVERY_QUEUE_EVENTS_MAX,
    AIS_EVENT_BYTES_WAITING_MAX,
    AIS_EVENT_OVERHEAD_BYTES,
    AIS_TURN_LENGTH,
)
from unisono.ais.wire.ckpt import SectionsChanged
from unisono.ais.wire.evt import LOST, LOST_PATTERN, LOWEST_PRIORITY, Event, EventDelivered
from unisono.ais.wire.lck import LockWanted
from unisono.ais.wire.msg import GroupMembers, MessageArrived
from unisono.ais.wire.objects import ANY, Principal


class Backlog:
    """The number of bytes buffered for all clients of one user."""

    __slots__ = ("__weakref__", "event_bytes", "output_bytes")

    def __init__(self) -> None:
        self.event_bytes = 0
        self.output_bytes = 0
        """The size of the responses and notifications that the clients have not yet read."""


class DeliveryQueue:
    """The undelivered events of one connection."""

    __slots__ = ("_backlog", "_bytes", "_lost", "_max", "_queues", "_senders", "_size", "_taken")

    def __init__(
        self, events_max: int = AIS_DELIVERY_QUEUE_EVENTS_MAX, backlog: Backlog | None = None
    ) -> None:
        self._max = events_max
        self._backlog = backlog or Backlog()
        self._queues: list[deque[EventDelivered]] = [deque() for _ in range(LOWEST_PRIORITY + 1)]
        self._size = 0
        self._bytes = 0
        self._taken = 0
        """The number of events that have been taken during overflows."""
        self._lost: set[tuple[int, int]] = set()
        """The (handle, subscription) pairs that have already been sent a lost-event marker."""
        self._senders: Counter[object] | None = None
        """The number of queued events by sending account. It is kept only during an overflow."""

    def __len__(self) -> int:
        return self._size

    def put(self, delivery: EventDelivered) -> None:
        """Enqueue an event, dropping it or other events if the queue is full."""
        self._queues[delivery.event.priority].append(delivery)
        self._count(delivery, 1)
        lost: list[EventDelivered] = []
        while (
            self._size > self._max + len(self._lost)
            or self._backlog.event_bytes + self._bytes > AIS_EVENT_BYTES_WAITING_MAX
        ):
            lost.append(self._evict(delivery))
            if lost[-1] is delivery:
                break
        for dropped in lost:
            self._report_loss(dropped)

    def _evict(self, new: EventDelivered) -> EventDelivered:
        """Remove and return the least important event of the user that has the most."""
        if self._senders is None:
            events = (queued.event for queue in self._queues for queued in queue)
            self._senders = Counter(event.sender.account for event in events if not event.is_lost)
        account: object = new.event.sender.account
        for other, count in self._senders.items():
            if count > self._senders[account]:
                account = other
        for queue in reversed(self._queues):
            for offset, queued in enumerate(reversed(queue), 1):
                if queued.event.sender.account == account:
                    del queue[-offset]
                    self._count(queued, -1)
                    return queued
        raise AssertionError("the new event is in the queue")

    def _count(self, delivery: EventDelivered, sign: int) -> None:
        self._size += sign
        size = sign * _size(delivery)
        self._bytes += size
        self._backlog.event_bytes += size
        if self._senders is not None and not delivery.event.is_lost:
            self._senders[delivery.event.sender.account] += sign

    def take(self) -> EventDelivered | None:
        """Remove and return the next event, or None if the queue is empty."""
        if self._senders is not None:
            self._taken += 1
            if not self._taken % AIS_TURN_LENGTH and (event := self._take_in_turn(self._senders)):
                return event
        for queue in self._queues:
            if queue:
                event = queue.popleft()
                self._count(event, -1)
                if self._lost and self._size < self._max // 2:
                    self._lost.clear()
                    self._senders = None
                return event
        return None

    def _take_in_turn(self, senders: Counter[object]) -> EventDelivered | None:
        """Remove and return the most important event of the next user in round-robin order."""
        account = next((account for account, count in senders.items() if count), None)
        for queue in self._queues:
            for queued in queue:
                if queued.event.sender.account == account:
                    queue.remove(queued)
                    self._count(queued, -1)
                    senders[account] = senders.pop(account)
                    return queued
        return None

    def discard(self, handle: int, subscription: int | None = None) -> None:
        """Discard the events of a closed handle or of one of its subscriptions."""
        self._lost = {
            key for key in self._lost if key[0] != handle or subscription not in (None, key[1])
        }
        for index, queue in enumerate(self._queues):
            kept: deque[EventDelivered] = deque()
            for queued in queue:
                if queued.handle != handle or subscription not in (None, queued.subscription):
                    kept.append(queued)
                else:
                    self._count(queued, -1)
            self._queues[index] = kept

    def clear(self) -> None:
        """Discard all events and release their share of the backlog."""
        while self.take() is not None:
            pass

    def _report_loss(self, lost: EventDelivered) -> None:
        key = lost.handle, lost.subscription
        if key not in self._lost:
            self._lost.add(key)
            node, published = lost.event.sender.node, lost.event.published
            notification = lost_event(*key, node, published)
            self._queues[0].append(notification)
            self._count(notification, 1)


def _size(delivered: EventDelivered) -> int:
    event = delivered.event
    patterns = sum(map(len, event.patterns))
    return len(event.data) + len(event.claim) + patterns + AIS_EVENT_OVERHEAD_BYTES


def lost_event(handle: int, subscription: int, node: int, time: int) -> EventDelivered:
    """Return the marker event that tells a subscriber that events were dropped."""
    event = Event(LOST, Principal(node, ANY, ANY), time, (LOST_PATTERN,), 0, 0, b"", b"")
    return EventDelivered(handle, subscription, event)


class MergedNotifications:
    """The latest notification of each type for each handle or lock of a lagging client.

    Other users can trigger any number of these, for example by requesting a lock again and again.
    If they accumulated, the client would be disconnected, and would lose its locks.
    """

    __slots__ = ("_latest",)

    def __init__(self) -> None:
        self._latest: dict[tuple[type[Any], int], Any] = {}

    def __bool__(self) -> bool:
        return bool(self._latest)

    def add(self, notification: Any) -> bool:
        """Replace the previous notification of this kind. Return False if that would lose news."""
        match notification:
            case SectionsChanged(number):
                notification = SectionsChanged(number, ())
            case LockWanted(number) | MessageArrived(number):
                pass
            case GroupMembers(number, members) if (
                len(members) > 1 or (GroupMembers, number) in self._latest
            ):
                pass  # this tracker gets the whole list every time, not only the change
            case _:
                return False
        self._latest[type(notification), number] = notification
        return True

    def take(self) -> Any:
        """Remove and return the oldest notification, or None if there is none."""
        return self._latest.pop(next(iter(self._latest))) if self._latest else None
