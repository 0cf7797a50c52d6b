"""The event service (EVT): channels, subscriptions and retained events.

An event is delivered at most once per handle. Live and retained events are subject to the same
checks: filters, accepted senders, audience and the channel's policy. The retained events that a
handle has already received are inferred from its subscriptions, including ended ones.

Deliveries pass through the connection's `DeliveryQueue` on its own node. The requests are defined
in `unisono.ais._wire.evt`.
"""

from collections.abc import Iterable, Iterator
from typing import Final, TypeAlias

from unisono._base.errors import CsError
from unisono.ais._limits import (
    AIS_EVENT_BYTES_MAX,
    AIS_PATTERN_BYTES_MAX,
    AIS_PATTERNS_MAX,
    AIS_RETENTION_NS_MAX,
    AIS_SUBSCRIPTIONS_PER_OPENING_MAX,
)
from unisono.ais._services.channel import Channel, Retained, Subscription, check_patterns, passes
from unisono.ais._services.collection import Collection, Handlers, Opening, SeriesHandlers
from unisono.ais._services.context import Refused
from unisono.ais._services.delivery_queue import lost_event
from unisono.ais._services.policy import admits
from unisono.ais._wire import evt as wire
from unisono.ais._wire.evt import ChannelFlag, Event, EventDelivered
from unisono.ais._wire.identity import ConnectionId, Principal, Right
from unisono.ais._wire.messages import DONE, encode_published
from unisono.ais._wire.objects import END, Answer, Done, Kind, Notice, Opened, Quota, later
from unisono.ais._wire.records import decode
from unisono.ais._wire.series import PATTERNS

_RIGHTS: Final = {
    ChannelFlag.PUBLISHER: Right.SEND,
    ChannelFlag.SUBSCRIBER: Right.RECEIVE,
    ChannelFlag.CREATE: Right.OPEN,
}
_RESERVED: Final = 1_000
_Receivers: TypeAlias = dict[Principal, list[tuple[ConnectionId, int, int]]]
"""(connection, handle, subscription) triples, grouped by the view of the sender that they get."""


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
        name, flags, policy, expect, timeout = request
        if not flags or flags & ~7:
            raise Refused(
                CsError.BAD_FLAGS,
                f"invalid open flags {flags:#x}: expected a combination of PUBLISHER, "
                "SUBSCRIBER and CREATE",
            )
        found = self.find(name)
        if timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        self.check_open(connection)
        rights: int = Right.OPEN
        for flag, right in _RIGHTS.items():
            rights |= right if flags & flag else 0
        creates = bool(flags & ChannelFlag.CREATE)
        if found is not None:
            self.check(connection, found, rights, expect, creating=creates)
        elif not creates:
            raise self.no_such(name)
        else:
            self.check_new(connection, name, policy)
        self.context.begin()
        found = found or self.add(connection, name, policy, {}, {})
        return self.open(connection, found, flags, rights)

    # -- Publishing --------------------------------------------------------------------------------

    def publish(self, connection: ConnectionId, request: wire.Publish) -> wire.Published:
        """Publish an event. The service assigns its ID, time and sender."""
        return wire.Published(
            self._publish(connection, request, [request.patterns], [request.data])[0]
        )

    def publish_all(
        self, connection: ConnectionId, first: wire.Publish, strings: list[bytes]
    ) -> list[Answer]:
        """Publish a series of events that differ only in patterns and data."""
        patterns = [first.patterns]
        if any(others := strings[::2]):
            for each in others:
                patterns.append(decode(PATTERNS, each) if each else patterns[-1])
        else:
            patterns *= 1 + len(others)
        contents = [first.data, *strings[1::2]]
        return encode_published(self._publish(connection, first, patterns, contents))

    def _publish(
        self,
        connection: ConnectionId,
        request: wire.Publish,
        patterns: list[tuple[bytes, ...]],
        contents: list[bytes],
    ) -> range:
        """Publish one event per item of `contents`, atomically, and return their IDs."""
        found, _ = self._opened(connection, request.handle, ChannelFlag.PUBLISHER)
        _, _, _, priority, retention, claim, audience = request
        for each in set(patterns):
            check_patterns(each)
        if not all(patterns) or not 0 <= priority <= wire.LOWEST_PRIORITY or retention < 0:
            raise Refused(
                CsError.INVALID_PARAM,
                f"an event needs a pattern, a priority from 0 to 3 (got {priority}) and a "
                f"non-negative retention (got {retention})",
            )
        if max(map(len, contents)) > AIS_EVENT_BYTES_MAX or retention > AIS_RETENTION_NS_MAX:
            raise Refused(
                CsError.TOO_BIG,
                f"event exceeds the maximum size ({AIS_EVENT_BYTES_MAX} bytes) or retention "
                f"time ({AIS_RETENTION_NS_MAX} ns)",
            )
        if len(claim) > AIS_PATTERN_BYTES_MAX or len(audience) > AIS_PATTERNS_MAX:
            raise Refused(
                CsError.INVALID_PARAM,
                f"publisher name of {len(claim)} bytes (maximum {AIS_PATTERN_BYTES_MAX}) or "
                f"audience of {len(audience)} entries (maximum {AIS_PATTERNS_MAX}) is too long",
            )
        who, context = self.who(connection), self.context
        if retention:
            context.check_quota(who, Quota.RETAINED_EVENTS, len(contents))
            context.check_quota(who, Quota.BYTES, sum(map(len, contents)))
        context.begin()
        numbers = context.new_ids(len(contents))
        if found.subscriptions or retention:
            like = Event(0, who, context.now, (), priority, retention, claim, b"")
            kept = Retained(like, audience, later(context.now, retention))
            self._spread(found, kept, zip(numbers, patterns, contents, strict=True))
        return numbers

    def _spread(
        self, found: Channel, like: Retained, new: Iterable[tuple[int, tuple[bytes, ...], bytes]]
    ) -> None:
        """Deliver and retain events built from `template` and (ID, patterns, data) triples."""
        receivers: _Receivers = {}
        for ident, patterns, data in new:
            if patterns != like.event.patterns:
                like.event = like.event._replace(patterns=patterns)
                receivers = self._find_receivers(found, like)
            if receivers or like.event.retention:
                event = like.event._replace(ident=ident, data=data)
                self._deliver(receivers, event)
                if event.retention:
                    found.retained[ident] = kept = Retained(event, like.audience, like.until)
                    self._index_event(found, kept)

    def _find_receivers(self, found: Channel, like: Retained) -> _Receivers:
        """Return the first matching subscription of each local handle."""
        receivers: _Receivers = {}
        for handle, subscriptions in found.subscriptions.items():
            # remote ones: by their nodes
            if self.context.is_here(found.openings[handle].connection):
                for each in subscriptions:
                    if each.ended == END and self._wants(found, handle, each, like):
                        self._add_receiver(receivers, found, handle, each, like.event)
                        break
        return receivers

    def _add_receiver(
        self, receivers: _Receivers, found: Channel, handle: int, mine: Subscription, like: Event
    ) -> None:
        to = found.openings[handle].connection
        sender = self.introduce(like.sender, self.who(to), found)
        receivers.setdefault(sender, []).append((to, handle, mine.ident))

    def _deliver(self, receivers: _Receivers, new: Event) -> None:
        for sender, openings in receivers.items():
            introduced = new._replace(sender=sender)
            for to, handle, subscription in openings:
                self.context.notify(to, EventDelivered(handle, subscription, introduced))

    def clear(self, connection: ConnectionId, request: wire.ClearRetention) -> Done:
        """Discard a retained event. Users other than its publisher need MANAGE."""
        found, _ = self.opening(connection, request.handle)
        if request.event <= _RESERVED:
            raise Refused(
                CsError.INVALID_PARAM,
                f"invalid event ID {request.event}: IDs up to {_RESERVED} are reserved",
            )
        kept = found.retained.get(request.event)
        if kept is None:
            raise Refused(
                CsError.NOT_EXIST, f"event {request.event} is not retained on this channel"
            )
        if kept.event.sender.account != self.who(connection).account:
            self.check(connection, found, Right.MANAGE)
        self.context.begin()
        self._drop(found, request.event)
        return DONE

    # -- Subscriptions -----------------------------------------------------------------------------

    def subscribe(self, connection: ConnectionId, request: wire.Subscribe) -> Done:
        """Add a subscription and deliver the retained events that the handle has not received."""
        found, _ = self._opened(connection, request.handle, ChannelFlag.SUBSCRIBER)
        handle, ident, filters, senders = request
        check_patterns(tuple(each.data for each in filters))
        if not filters or len(senders) > AIS_PATTERNS_MAX:
            raise Refused(
                CsError.INVALID_PARAM,
                f"a subscription needs at least one filter (got {len(filters)}) and at most "
                f"{AIS_PATTERNS_MAX} sender entries (got {len(senders)})",
            )
        oldest = min(found.retained, default=END)
        former = [each for each in found.subscriptions.get(handle, []) if each.ended >= oldest]
        if any(each.ident == ident and each.ended == END for each in former):
            raise Refused(CsError.EXIST, f"subscription {ident} already exists on this handle")
        if len(former) >= AIS_SUBSCRIPTIONS_PER_OPENING_MAX:
            raise Refused(
                CsError.NO_RESOURCES,
                "too many subscriptions on this handle (maximum "
                f"{AIS_SUBSCRIPTIONS_PER_OPENING_MAX}): unsubscribe or reopen the channel",
            )
        self.context.check_quota(self.who(connection), Quota.OPENINGS)
        self.context.begin()
        new = Subscription(ident, filters, senders, END)
        self._count_subscriptions(found, handle, -1)
        found.subscriptions[handle] = [*former, new]
        self._count_subscriptions(found, handle, 1)
        if not self.context.is_here(connection):  # the client's own node delivers the events
            return DONE
        for number, kept in found.retained.items():
            if self._wants(found, handle, new, kept) and not any(
                number <= each.ended and self._wants(found, handle, each, kept) for each in former
            ):
                receivers: _Receivers = {}
                self._add_receiver(receivers, found, handle, new, kept.event)
                self._deliver(receivers, kept.event)
        return DONE

    def unsubscribe(self, connection: ConnectionId, request: wire.Unsubscribe) -> Done:
        """End a subscription. The daemon must also drop its events from the `DeliveryQueue`."""
        found, _ = self.opening(connection, request.handle)
        for each in found.subscriptions.get(request.handle, []):
            if each.ident == request.subscription and each.ended == END:
                self.context.begin()
                each.ended = self.context.last_id
                return DONE
        raise Refused(
            CsError.NOT_EXIST, f"subscription {request.subscription} does not exist on this handle"
        )

    def _wants(self, found: Channel, handle: int, mine: Subscription, kept: Retained) -> bool:
        """Return True if the event passes the filter, sender and audience checks."""
        new = kept.event
        receiver = self.who(found.openings[handle].connection)
        return (
            passes(mine.filters, new.patterns)
            and admits(mine.senders, new.sender, receiver)
            and (not kept.audience or admits(kept.audience, receiver, new.sender))
        )

    def catch_up(self, node: int) -> Iterator[Notice]:
        """Yield a lost-event marker for each subscribed handle on `node`."""
        for found in self.objects.values():
            for handle, subscriptions in found.subscriptions.items():
                to = found.openings[handle].connection
                for each in subscriptions:
                    if to.node == node and each.ended == END:
                        yield Notice(to, lost_event(handle, each.ident, node, self.context.now))
                        break

    # -- Clean-up ----------------------------------------------------------------------------------

    def on_close(self, found: Channel, handle: int) -> None:
        """Remove the handle's subscriptions."""
        self._count_subscriptions(found, handle, -1)
        found.subscriptions.pop(handle, None)

    def on_unlink(self, found: Channel) -> None:
        """Discard the retained events, since no new client can open the channel."""
        for number in list(found.retained):
            self._drop(found, number)

    def remove(self, found: Channel) -> None:
        """Delete the channel and any events retained since it was unlinked."""
        self.on_unlink(found)
        super().remove(found)

    def expire(self, found: Channel, what: int, name: bytes) -> None:
        """Discard a retained event whose retention time has ended."""
        self._drop(found, what)

    def _drop(self, found: Channel, number: int) -> None:
        kept = found.retained.pop(number)
        self.context.deadlines.cancel((self.kind, found.ident, number, b""))
        self._count_event(kept, -1)

    def _index_event(self, found: Channel, kept: Retained) -> None:
        key = self.kind, found.ident, kept.event.ident, b""
        self.context.deadlines.set(key, kept.until)
        self._count_event(kept, 1)

    def _count_event(self, kept: Retained, sign: int) -> None:
        self.context.use(kept.event.sender, Quota.RETAINED_EVENTS, sign)
        self.context.use(kept.event.sender, Quota.BYTES, sign * len(kept.event.data))

    def index(self, found: Channel) -> None:
        """Register the channel with its retained events and subscriptions."""
        super().index(found)
        for kept in found.retained.values():
            self._index_event(found, kept)
        for handle in found.subscriptions:
            self._count_subscriptions(found, handle, 1)

    def _count_subscriptions(self, found: Channel, handle: int, sign: int) -> None:
        if count := len(found.subscriptions.get(handle, ())):
            who = self.who(found.openings[handle].connection)
            self.context.use(who, Quota.OPENINGS, sign * count)
            total = self.crowds.get(found.ident, 0) + sign * count
            self.crowds[found.ident] = total
            if not total:
                del self.crowds[found.ident]

    def count_retained(self, handle: int) -> int:
        """Return the number of retained events that a new subscription must be matched against."""
        found = self.by_handle.get(handle)
        return len(found.retained) if found else 0

    def _opened(self, connection: ConnectionId, handle: int, flag: int) -> tuple[Channel, Opening]:
        found, opening = self.opening(connection, handle)
        if not opening.flags & flag:
            raise Refused(
                CsError.ACCESS, f"channel was not opened with the {ChannelFlag(flag).name} flag"
            )
        return found, opening
