"""The standard functions for event objects and subscriptions (EVT)."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from unisono._base.errors import ClusterError, CsError
from unisono.ais.client.values import Name, encoded
from unisono.ais.sa.functions import standard_function
from unisono.ais.sa.handles import Handle, find
from unisono.ais.sa.service import ObjectHandle, find_object
from unisono.ais.wire import clm, evt
from unisono.ais.wire.identity import EVERYBODY

_DELIVER: Final = "saEvtEventDeliverCallback"


class Attributes(NamedTuple):
    """The attributes of an event that is to be published."""

    patterns: tuple[bytes, ...] = ()
    priority: int = evt.LOWEST_PRIORITY
    retention: int = 0
    publisher: bytes = b""


class Event(Handle):
    """An event that the application has allocated or received. Closing its channel frees it."""

    def __init__(self, channel: ObjectHandle, received: evt.Event | None = None) -> None:
        self.channel = channel
        self.received = received
        self.attributes = Attributes()
        super().__init__(channel)


def on_event(channel: ObjectHandle, delivered: evt.EventDelivered) -> None:
    """Schedule the callback for an event, unless its subscription has ended in the meantime."""
    if delivered.subscription in channel.subscriptions or delivered.event.ident == evt.LOST:
        event = Event(channel, delivered.event)
        arguments = delivered.subscription, event.handle, len(delivered.event.data)
        channel.service.schedule_callback(_DELIVER, *arguments, owner=event)


@standard_function("saEvtEventAllocate", "event")
def allocate_event(handle: int) -> int:
    """Allocate an event for publication on the channel."""
    return Event(find_object(handle, "Evt")).handle


@standard_function("saEvtEventFree")
def free_event(handle: int) -> None:
    """Invalidate the event handle."""
    find(handle, Event).invalidate()


@standard_function("saEvtEventAttributesSet")
def set_attributes(
    handle: int,
    patterns: Sequence[bytes],
    priority: int,
    retention: int,
    publisher: Name | None = None,
) -> None:
    """Set the attributes of an allocated event. A `publisher` of None is left unchanged."""
    event_object = find(handle, Event)
    if event_object.received:
        raise ClusterError(CsError.ACCESS, "cannot change the attributes of a received event")
    if not 0 <= priority <= evt.LOWEST_PRIORITY or publisher in ("", b""):
        raise ClusterError(CsError.INVALID_PARAM)
    name = event_object.attributes.publisher if publisher is None else encoded(publisher)
    event_object.attributes = Attributes(tuple(patterns), priority, retention, name)


@standard_function(
    "saEvtEventAttributesGet", "patterns priority retention publisher published number"
)
def get_attributes(handle: int) -> tuple[Any, ...]:
    """Return an event's patterns, priority, retention, publisher name, publish time and ID."""
    event_object = find(handle, Event)
    if (event := event_object.received) is None:
        return (*event_object.attributes, clm.UNKNOWN_TIME, 0)
    return (
        event.patterns, event.priority, event.retention, event.claim, event.published, event.ident,
    )  # fmt: skip


def _find_received(handle: int) -> evt.Event:
    received = find(handle, Event).received
    if received is None:
        raise ClusterError(CsError.BAD_HANDLE)
    return received


@standard_function("saEvtEventDataGet", "data")
def get_data(handle: int) -> bytes:
    """Return the data of a received event."""
    return _find_received(handle).data


@standard_function("saEvtEventSenderGet", "sender")
def get_sender(handle: int) -> Any:
    """Return the publisher's kernel-verified credentials. This is an extension to the standard."""
    return _find_received(handle).sender


@standard_function("saEvtEventPublish", "number")
def publish_event(handle: int, data: bytes = b"") -> Any:
    """Publish an allocated event and return its ID."""
    event_object = find(handle, Event)
    channel = event_object.channel
    patterns, priority, retention, publisher = event_object.attributes
    request = evt.Publish(channel.number, patterns, data, priority, retention, publisher)
    return channel.service.ask(request).event


@standard_function("saEvtEventSubscribe")
def subscribe(handle: int, filters: Sequence[tuple[int, bytes]], subscription: int) -> None:
    """Subscribe to events from every publisher that the channel's policy admits."""
    channel = find_object(handle, "Evt")
    channel.service.require_callback(_DELIVER)
    if any(filter_type not in list(evt.FilterKind) for filter_type, _ in filters):
        raise ClusterError(CsError.INVALID_PARAM)
    if subscription in channel.subscriptions:
        raise ClusterError(CsError.EXIST)
    converted = tuple(
        evt.Filter(evt.FilterKind(filter_type), data) for filter_type, data in filters
    )
    channel.subscriptions.add(subscription)  # retained events may arrive before the response
    try:
        channel.service.ask(evt.Subscribe(channel.number, subscription, converted, EVERYBODY))
    except BaseException:
        channel.subscriptions.discard(subscription)
        raise


@standard_function("saEvtEventUnsubscribe")
def unsubscribe(handle: int, subscription: int) -> None:
    """End a subscription and discard its events that have not been dispatched."""
    channel = find_object(handle, "Evt")
    channel.service.ask(evt.Unsubscribe(channel.number, subscription))
    channel.subscriptions.discard(subscription)
