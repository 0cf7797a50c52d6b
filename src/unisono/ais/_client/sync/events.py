# Generated from src/unisono/ais/_client/aio/events.py by tools/generate_blocking.py: edit that file.
"""Event channels: publish, and subscribe to what passes one's filters."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from unisono.ais._client.sync.notices import Notices
from unisono.ais._client.sync.opening import Opening
from unisono.ais._client.values import Name, encoded, nanoseconds
from unisono.ais._limits import AIS_DELIVERY_QUEUE_EVENTS_MAX
from unisono.ais._wire.evt import (
    LOWEST_PRIORITY,
    SAME_SENDER,
    ClearRetention,
    Event,
    Filter,
    FilterKind,
    OpenChannel,
    Publish,
    Subscribe,
    Unsubscribe,
)
from unisono.ais._wire.identity import Entry

if TYPE_CHECKING:
    from unisono.ais._client.sync.session import Session

_ALL = (Filter(FilterKind.PASS_ALL),)


class Subscription(Notices[Event]):
    """Events, each with its verified `sender`; of one with `is_lost` others did not fit."""

    def read(self, notice: Any) -> Event:
        """The event itself."""
        event: Event = notice.event
        return event


class Channel(Opening):
    """A channel. It stays until it is unlinked and nobody has it open."""

    def __init__(
        self,
        session: Session,
        name: bytes,
        flags: int,
        policy: tuple[Entry, ...],
        expect: tuple[Entry, ...],
    ) -> None:
        super().__init__(session, name, OpenChannel(name, flags, policy, expect))
        self._subscriptions = 0

    def publish(
        self,
        data: bytes,
        *patterns: Name,
        priority: int = LOWEST_PRIORITY,
        keep: float = 0.0,
        claim: Name = b"",
        audience: Sequence[Entry] = (),
    ) -> int:
        """Tell everybody whose filters pass the patterns; the event's number.

        * `priority`: 0 is the first.
        * `keep`: seconds for which those who subscribe later get it, too.
        * `claim`: what the program calls itself; receivers get it beside the verified sender.
        * `audience`: who may get it; by default all whom the channel admits.
        """
        words = tuple(map(encoded, patterns)) or (b"",)
        request = Publish(
            self.handle, words, data, priority, nanoseconds(keep), encoded(claim), tuple(audience)
        )
        event: int = (self._session.ask(request)).event
        return event

    def subscribe(
        self,
        *filters: Name | Filter,
        senders: Sequence[Entry] = SAME_SENDER,
        events_max: int = AIS_DELIVERY_QUEUE_EVENTS_MAX,
    ) -> Subscription:
        """Events whose patterns pass the filters at the same positions; text: they are equal.

        * `senders`: whose events are wanted; by default those of the same user and group.
        * `events_max`: how many may wait here; then the least important ones are lost.
        """
        wanted = tuple(
            each if isinstance(each, Filter) else Filter(FilterKind.EXACT, encoded(each))
            for each in filters
        )
        self._subscriptions += 1
        handle, number = self.handle, self._subscriptions
        begin = Subscribe(handle, number, wanted or _ALL, tuple(senders))
        end = Unsubscribe(handle, number)
        return Subscription(
            self._session, (handle, number), begin, end, events_max=max(1, events_max)
        )

    def clear(self, event: int) -> None:
        """Keep an event no longer."""
        self._session.ask(ClearRetention(self.handle, event))
