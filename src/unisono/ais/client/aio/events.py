"""The client side of the event service (EVT)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from unisono.ais.client.aio.link import Notices
from unisono.ais.client.aio.named_object import NamedObject
from unisono.ais.client.values import Name, encoded, nanoseconds
from unisono.ais.limits import AIS_DELIVERY_QUEUE_EVENTS_MAX
from unisono.ais.wire.evt import (
    LOWEST_PRIORITY,
    SAME_SENDER,
    ClearRetention,
    Event,
    Filter,
    FilterKind,
    Publish,
    Subscribe,
    Unsubscribe,
)
from unisono.ais.wire.objects import Entry

_PASS_ALL = (Filter(FilterKind.PASS_ALL),)


class Subscription(Notices[Event]):
    """A stream of `Event` objects, created by `Channel.subscribe`.

    Enter it with `async with`, then call `next` or iterate with `async for`. An event with
    `is_lost` set means that other events may have been dropped.

    Example:
        >>> async with session.channel("alarms") as alarms, alarms.subscribe("disk") as events:
        ...     event_id = await alarms.publish(b"full", "disk")
        ...     event = await events.next()
        >>> event.data
        b'full'
    """

    def _decode(self, notification: Any) -> Event:
        event: Event = notification.event
        return event


class Channel(NamedObject):
    """A named publish/subscribe channel, created by `Session.channel`.

    Open it with `async with`. The channel exists until it has been unlinked and its last user has
    closed it. All methods can raise the errors described in `Session`.

    Example:
        >>> async with session.channel("deployments") as channel:
        ...     event_id = await channel.publish(b"version 2", "web", keep=60)
        ...     async with channel.subscribe("web") as events:
        ...         event = await events.next()
        >>> event.data
        b'version 2'
    """

    _subscriptions = 0
    """The number of the latest subscription."""

    async def publish(
        self,
        data: bytes,
        *patterns: Name,
        priority: int = LOWEST_PRIORITY,
        keep: float = 0.0,
        claim: Name = b"",
        audience: Sequence[Entry] = (),
    ) -> int:
        """Publish an event to all subscribers whose filters match it.

        Args:
            data: The event's payload.
            *patterns: The values that subscribers' filters are matched against.
            priority: From 0 (highest) to 3 (lowest).
            keep: How long to retain the event for later subscribers, in seconds.
            claim: An unverified publisher name, delivered along with the verified sender.
            audience: Who may receive the event. By default, everyone that the channel admits.

        Returns:
            The event's ID.

        Raises:
            Refusal: If the channel is not open for publishing, or a limit would be exceeded.
        """
        encoded_patterns = tuple(map(encoded, patterns)) or (b"",)
        request = Publish(
            self._open_handle,
            encoded_patterns,
            data,
            priority,
            nanoseconds(keep),
            encoded(claim),
            tuple(audience),
        )
        event: int = (await self._link.request(request)).event
        return event

    def subscribe(
        self,
        *filters: Name | Filter,
        senders: Sequence[Entry] = SAME_SENDER,
        events_max: int = AIS_DELIVERY_QUEUE_EVENTS_MAX,
    ) -> Subscription:
        """Create a subscription, which becomes active when it is entered with `async with`.

        Args:
            *filters: Matched against the event's patterns by position. A string or bytes must match
                exactly. With no filters, all events match.
            senders: Whose events to accept. By default, those of the same user and group.
            events_max: Maximum number of unread events. Beyond it, those with the lowest priority
                are dropped.

        Returns:
            The stream of matching events.
        """
        wire_filters = tuple(
            each if isinstance(each, Filter) else Filter(FilterKind.EXACT, encoded(each))
            for each in filters
        )
        self._subscriptions += 1
        handle, number = self._open_handle, self._subscriptions
        begin = Subscribe(handle, number, wire_filters or _PASS_ALL, tuple(senders))
        end = Unsubscribe(handle, number)
        return Subscription(self._link, (handle, number), begin, end, events_max=max(1, events_max))

    async def clear(self, event: int) -> None:
        """Stop retaining an event.

        Args:
            event: The ID returned by `publish`.

        Raises:
            Refusal: With code NOT_EXIST, if the event is not retained.
        """
        await self._link.request(ClearRetention(self._open_handle, event))
