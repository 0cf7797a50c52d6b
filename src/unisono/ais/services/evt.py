"""The event service (EVT): channels, subscriptions and retained events.

An event is delivered at most once per handle. Live and retained events are subject to the same
checks: filters, accepted senders, audience and the channel's policy. The retained events that a
handle has already received are inferred from its subscriptions, including ended ones.

Deliveries pass through the connection's `DeliveryQueue` on its own node. The requests are defined
in `unisono.ais.wire.evt`.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, TypeAlias

from unisono._base.errors import CsError
from unisono.ais.limits import (
    AIS_EVENT_BYTES_MAX,
    AIS_PATTERN_BYTES_MAX,
    AIS_PATTERNS_MAX,
    AIS_RETENTION_NS_MAX,
    AIS_SUBSCRIPTIONS_PER_HANDLE_MAX,
)
from unisono.ais.services.arguments import check_open_channel, check_timeout
from unisono.ais.services.collection import Collection, Handlers, Object, SeriesHandlers
from unisono.ais.services.context import RequestError
from unisono.ais.services.delivery_queue import lost_event
from unisono.ais.services.policy import admits
from unisono.ais.wire import evt as wire
from unisono.ais.wire.evt import ChannelFlag, Event, EventDelivered, Filter, FilterKind
from unisono.ais.wire.messages import DONE, encode_published
from unisono.ais.wire.objects import (
    END,
    ConnectionId,
    Done,
    Entry,
    Kind,
    Notification,
    Opened,
    Principal,
    Quota,
    Response,
    Right,
    add_duration,
)
from unisono.ais.wire.records import Record

_RIGHTS: Final = {
    ChannelFlag.PUBLISHER: Right.SEND,
    ChannelFlag.SUBSCRIBER: Right.RECEIVE,
    ChannelFlag.CREATE: Right.OPEN,
}
_RESERVED: Final = 1_000
_Receivers: TypeAlias = dict[Principal, list[tuple[ConnectionId, int, int]]]
"""(connection, handle, subscription) triples, grouped by the view of the sender that they get."""


class Subscription(Record):
    """A subscription made through a channel handle."""

    ident: int
    filters: tuple[Filter, ...]
    senders: tuple[Entry, ...]
    ended: int
    """The last event ID that the subscription could have received, or `END` while it is active."""


class Retained(Record):
    """An event that is retained for later subscribers."""

    event: Event
    audience: tuple[Entry, ...]
    until: int


class Channel(Object):
    """An event channel with its subscriptions and retained events."""

    subscriptions: dict[int, list[Subscription]]
    """The subscriptions of each handle."""
    retained: dict[int, Retained]


class Channels(Collection[Channel]):
    """The collection of all channels. A channel exists until it is unlinked and closed."""

    kind = Kind.CHANNEL
    record = Channel

    def handlers(self) -> Handlers:
        return {
            wire.OpenChannel: self.open_channel,
            wire.Publish: self.publish,
            wire.Subscribe: self.subscribe,
            wire.Unsubscribe: self.unsubscribe,
            wire.ClearRetention: self.clear,
        }

    def series_handlers(self) -> SeriesHandlers:
        return {wire.Publish: self.publish_all}

    def open_channel(self, connection: ConnectionId, request: wire.OpenChannel) -> Opened:
        """Open or create a channel, provided that the caller has every requested permission."""
        name, flags, policy, _, timeout, _ = request
        check_open_channel(flags)
        check_timeout(timeout)
        rights: int = Right.OPEN
        for flag, right in _RIGHTS.items():
            rights |= right if flags & flag else 0
        creates = bool(flags & ChannelFlag.CREATE)
        channel = self.find_to_open(connection, request, rights, creates=creates)
        if channel is None:
            self.check_create(connection, name, policy)
        self.context.begin_mutation()
        channel = channel or self.add(connection, name, policy, {}, {})
        return self.open(connection, channel, flags, rights, policy)

    # -- Publishing --------------------------------------------------------------------------------

    def publish(self, connection: ConnectionId, request: wire.Publish) -> wire.Published:
        """Publish an event. The service assigns its ID, time and sender."""
        return wire.Published(
            self._publish(connection, request, [request.patterns], [request.data])[0]
        )

    def publish_all(
        self, connection: ConnectionId, first: wire.Publish, later: Sequence[tuple[Any, bytes]]
    ) -> list[Response]:
        """Publish a series of events that differ only in patterns and data."""
        patterns, contents = zip((first.patterns, first.data), *later, strict=True)
        return encode_published(self._publish(connection, first, patterns, contents))

    def _publish(
        self,
        connection: ConnectionId,
        request: wire.Publish,
        patterns: Sequence[tuple[bytes, ...]],
        contents: Sequence[bytes],
    ) -> range:
        """Publish one event per item of `contents`, atomically, and return their IDs."""
        channel = self._resolve(connection, request.handle, ChannelFlag.PUBLISHER)
        _, _, _, priority, retention, claim, audience = request
        for pattern in set(patterns):
            check_patterns(pattern)
        if not all(patterns) or not 0 <= priority <= wire.LOWEST_PRIORITY or retention < 0:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"an event needs a pattern, a priority from 0 to 3 (got {priority}) and a "
                f"non-negative retention (got {retention})",
            )
        if max(map(len, contents)) > AIS_EVENT_BYTES_MAX or retention > AIS_RETENTION_NS_MAX:
            raise RequestError(
                CsError.TOO_BIG,
                f"event exceeds the maximum size ({AIS_EVENT_BYTES_MAX} bytes) or retention "
                f"time ({AIS_RETENTION_NS_MAX} ns)",
            )
        if len(claim) > AIS_PATTERN_BYTES_MAX:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"publisher name is too long: {len(claim)} bytes (maximum {AIS_PATTERN_BYTES_MAX})",
            )
        if len(audience) > AIS_PATTERNS_MAX:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"too many audience entries: {len(audience)} (maximum {AIS_PATTERNS_MAX})",
            )
        principal, context = self.principal_of(connection), self.context
        if retention:
            context.check_quota(principal, Quota.RETAINED_EVENTS, len(contents))
            self.make_room(principal, Quota.BYTES, sum(map(len, contents)))
        context.begin_mutation()
        numbers = context.new_ids(len(contents))
        if channel.subscriptions or retention:
            template = Event(0, principal, context.timestamp, (), priority, retention, claim, b"")
            retained = Retained(template, audience, add_duration(context.now, retention))
            self._distribute(channel, retained, zip(numbers, patterns, contents, strict=True))
        return numbers

    def _distribute(
        self,
        channel: Channel,
        template: Retained,
        new: Iterable[tuple[int, tuple[bytes, ...], bytes]],
    ) -> None:
        """Deliver and retain events built from `template` and (ID, patterns, data) triples."""
        receivers: _Receivers = {}
        for ident, patterns, data in new:
            if patterns != template.event.patterns:
                template.event = template.event._replace(patterns=patterns)
                receivers = self._find_receivers(channel, template)
            if receivers or template.event.retention:
                event = template.event._replace(ident=ident, data=data)
                self._deliver(receivers, event)
                if event.retention:
                    channel.retained[ident] = retained = Retained(
                        event, template.audience, template.until
                    )
                    self._index_event(channel, retained)

    def _find_receivers(self, channel: Channel, template: Retained) -> _Receivers:
        """Return the first matching subscription of each local handle."""
        receivers: _Receivers = {}
        for handle, subscriptions in channel.subscriptions.items():
            # remote ones: by their nodes
            if self.context.is_local(channel.handles[handle].connection):
                for subscription in subscriptions:
                    if subscription.ended == END and self._matches(
                        channel, handle, subscription, template
                    ):
                        self._add_receiver(receivers, channel, handle, subscription, template.event)
                        break
        return receivers

    def _add_receiver(
        self,
        receivers: _Receivers,
        channel: Channel,
        handle: int,
        subscription_record: Subscription,
        template: Event,
    ) -> None:
        recipient = channel.handles[handle].connection
        sender = self.redact(template.sender, self.principal_of(recipient), channel)
        receivers.setdefault(sender, []).append((recipient, handle, subscription_record.ident))

    def _deliver(self, receivers: _Receivers, new: Event) -> None:
        for sender, handles in receivers.items():
            redacted = new._replace(sender=sender)
            for recipient, handle, subscription in handles:
                self.context.notify(recipient, EventDelivered(handle, subscription, redacted))

    def clear(self, connection: ConnectionId, request: wire.ClearRetention) -> Done:
        """Discard a retained event. Users other than its publisher need MANAGE."""
        channel, _ = self.resolve_handle(connection, request.handle)
        if request.event <= _RESERVED:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"invalid event ID {request.event}: IDs up to {_RESERVED} are reserved",
            )
        retained = channel.retained.get(request.event)
        if retained is None:
            raise RequestError(
                CsError.NOT_EXIST, f"event {request.event} is not retained on this channel"
            )
        if retained.event.sender.account != self.principal_of(connection).account:
            self.check(connection, channel, Right.MANAGE)
        self.context.begin_mutation()
        self._drop(channel, request.event)
        return DONE

    # -- Subscriptions -----------------------------------------------------------------------------

    def subscribe(self, connection: ConnectionId, request: wire.Subscribe) -> Done:
        """Add a subscription and deliver the retained events that the handle has not received."""
        channel = self._resolve(connection, request.handle, ChannelFlag.SUBSCRIBER)
        handle, ident, filters, senders = request
        check_patterns(tuple(event_filter.data for event_filter in filters))
        if not filters or len(senders) > AIS_PATTERNS_MAX:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"a subscription needs at least one filter (got {len(filters)}) and at most "
                f"{AIS_PATTERNS_MAX} sender entries (got {len(senders)})",
            )
        existing = self._relevant_subscriptions(channel, handle)
        if any(previous.ident == ident and previous.ended == END for previous in existing):
            raise RequestError(CsError.EXIST, f"subscription {ident} already exists on this handle")
        if len(existing) >= AIS_SUBSCRIPTIONS_PER_HANDLE_MAX:
            raise RequestError(
                CsError.NO_RESOURCES,
                "too many subscriptions on this handle (maximum "
                f"{AIS_SUBSCRIPTIONS_PER_HANDLE_MAX}): unsubscribe or reopen the channel",
            )
        self.context.check_quota(self.principal_of(connection), Quota.HANDLES)
        self.context.begin_mutation()
        new = Subscription(ident, filters, senders, END)
        self._count_subscriptions(channel, handle, -1)
        channel.subscriptions[handle] = [*existing, new]
        self._count_subscriptions(channel, handle, 1)
        if not self.context.is_local(connection):  # the client's own node delivers the events
            return DONE
        for number, retained in channel.retained.items():
            if self._matches(channel, handle, new, retained) and not any(
                number <= previous.ended and self._matches(channel, handle, previous, retained)
                for previous in existing
            ):
                receivers: _Receivers = {}
                self._add_receiver(receivers, channel, handle, new, retained.event)
                self._deliver(receivers, retained.event)
        return DONE

    def _relevant_subscriptions(self, channel: Channel, handle: int) -> list[Subscription]:
        """Return the active subscriptions, and ended ones that may have received a retained event.

        At the limit, only the events of the subscriber's own user count. Another user could
        otherwise keep the handle from subscribing, which is worse than receiving its event twice.
        """
        oldest = min(channel.retained, default=END)
        relevant = [each for each in channel.subscriptions.get(handle, ()) if each.ended >= oldest]
        if len(relevant) < AIS_SUBSCRIPTIONS_PER_HANDLE_MAX:
            return relevant
        account = self.principal_of(channel.handles[handle].connection).account
        events = (retained.event for retained in channel.retained.values())
        oldest = next((event.ident for event in events if event.sender.account == account), END)
        return [each for each in relevant if each.ended >= oldest]

    def unsubscribe(self, connection: ConnectionId, request: wire.Unsubscribe) -> Done:
        """End a subscription. The daemon must also drop its events from the `DeliveryQueue`."""
        channel, _ = self.resolve_handle(connection, request.handle)
        for subscription in channel.subscriptions.get(request.handle, []):
            if subscription.ident == request.subscription and subscription.ended == END:
                self.context.begin_mutation()
                subscription.ended = self.context.last_id
                return DONE
        raise RequestError(
            CsError.NOT_EXIST, f"subscription {request.subscription} does not exist on this handle"
        )

    def _matches(
        self, channel: Channel, handle: int, subscription_record: Subscription, retained: Retained
    ) -> bool:
        """Return True if the event passes the filter, sender and audience checks."""
        new = retained.event
        receiver = self.principal_of(channel.handles[handle].connection)
        return (
            passes(subscription_record.filters, new.patterns)
            and admits(subscription_record.senders, new.sender, receiver)
            and (not retained.audience or admits(retained.audience, receiver, new.sender))
        )

    def catch_up(self, node: int) -> Iterator[Notification]:
        """Yield a lost-event marker for each subscribed handle on `node`."""
        for channel in self.objects.values():
            for handle, subscriptions in channel.subscriptions.items():
                recipient = channel.handles[handle].connection
                for subscription in subscriptions:
                    if recipient.node == node and subscription.ended == END:
                        yield Notification(
                            recipient,
                            lost_event(handle, subscription.ident, node, self.context.timestamp),
                        )
                        break

    # -- Clean-up ----------------------------------------------------------------------------------

    def on_close(self, channel: Channel, handle: int) -> None:
        """Remove the handle's subscriptions."""
        self._count_subscriptions(channel, handle, -1)
        channel.subscriptions.pop(handle, None)

    def on_unlink(self, channel: Channel) -> None:
        """Discard the retained events, since no new client can open the channel."""
        for number in list(channel.retained):
            self._drop(channel, number)

    def remove(self, channel: Channel) -> None:
        """Delete the channel and any events retained since it was unlinked."""
        self.on_unlink(channel)
        super().remove(channel)

    def expire(self, channel: Channel, event_id: int, name: bytes) -> None:
        """Discard a retained event whose retention time has ended."""
        self._drop(channel, event_id)

    def _drop(self, channel: Channel, number: int) -> None:
        retained = channel.retained.pop(number)
        self.context.deadlines.cancel((self.kind, channel.ident, number, b""))
        self._count_event(retained, -1)

    def _index_event(self, channel: Channel, retained: Retained) -> None:
        key = self.kind, channel.ident, retained.event.ident, b""
        self.context.deadlines.set(key, retained.until)
        self._count_event(retained, 1)

    def _count_event(self, retained: Retained, sign: int) -> None:
        self.context.use(retained.event.sender, Quota.RETAINED_EVENTS, sign)
        self.context.use(retained.event.sender, Quota.BYTES, sign * len(retained.event.data))

    def index(self, channel: Channel) -> None:
        """Register the channel with its retained events and subscriptions."""
        super().index(channel)
        for retained in channel.retained.values():
            self._index_event(channel, retained)
        for handle in channel.subscriptions:
            self._count_subscriptions(channel, handle, 1)

    def _count_subscriptions(self, channel: Channel, handle: int, sign: int) -> None:
        if count := len(channel.subscriptions.get(handle, ())):
            principal = self.principal_of(channel.handles[handle].connection)
            self.context.use(principal, Quota.HANDLES, sign * count)
            total = self.listener_counts.get(channel.ident, 0) + sign * count
            self.listener_counts[channel.ident] = total
            if not total:
                del self.listener_counts[channel.ident]

    def count_retained(self, handle: int) -> int:
        """Return the number of retained events that a new subscription must be matched against."""
        channel = self.by_handle.get(handle)
        return len(channel.retained) if channel else 0

    def _resolve(self, connection: ConnectionId, handle: int, flag: int) -> Channel:
        channel, open_handle = self.resolve_handle(connection, handle)
        if not open_handle.flags & flag:
            raise RequestError(
                CsError.ACCESS, f"channel was not opened with the {ChannelFlag(flag).name} flag"
            )
        return channel


def passes(filters: tuple[Filter, ...], patterns: tuple[bytes, ...]) -> bool:
    """Return True if every filter matches its pattern. A missing pattern counts as empty."""
    for index, (kind, data) in enumerate(filters):
        pattern = patterns[index] if index < len(patterns) else b""
        match kind:
            case FilterKind.PREFIX:
                is_match = pattern.startswith(data)
            case FilterKind.SUFFIX:
                is_match = pattern.endswith(data)
            case FilterKind.EXACT:
                is_match = pattern == data
            case _:
                is_match = True
        if not is_match:
            return False
    return True


def check_patterns(patterns: tuple[bytes, ...]) -> None:
    """Raise `RequestError` if there are too many patterns or one is too long."""
    longest = max(map(len, patterns), default=0)
    if len(patterns) > AIS_PATTERNS_MAX or longest > AIS_PATTERN_BYTES_MAX:
        limits = f"{AIS_PATTERNS_MAX} patterns of {AIS_PATTERN_BYTES_MAX} bytes"
        raise RequestError(
            CsError.INVALID_PARAM,
            f"got {len(patterns)} patterns of up to {longest} bytes (maximum {limits})",
        )
