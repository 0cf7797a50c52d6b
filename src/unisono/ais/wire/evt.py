"""Messages of the event service (EVT).

Events are published on channels and delivered to subscribers with matching filters. Flag and filter
values match the AIS specification.
"""

from enum import IntEnum
from typing import Annotated, Final, NamedTuple, TypeAlias

from unisono._base.errors import CsError
from unisono.ais.limits import AIS_EVENT_BYTES_MAX, AIS_PATTERN_BYTES_MAX, AIS_PATTERNS_MAX
from unisono.ais.wire.objects import END, Entry, Incarnation, Name, Policy, Principal
from unisono.ais.wire.records import Bound, Int, Items, T

LOST: Final = 1
"""The ID of the special event that reports a delivery queue overflow."""
LOST_PATTERN: Final = b"SA_EVT_LOST_EVENT_PATTERN"
LOWEST_PRIORITY: Final = 3
"""The lowest event priority. The highest is 0."""
SAME_SENDER: Final = (Entry(0, is_same=True),)
Few: TypeAlias = Annotated[Items[T], Bound(AIS_PATTERNS_MAX)]
_Pattern: TypeAlias = Annotated[bytes, Bound(AIS_PATTERN_BYTES_MAX)]


class ChannelFlag(IntEnum):
    """Flags for opening an event channel."""

    PUBLISHER = 1
    SUBSCRIBER = 2
    CREATE = 4


class FilterKind(IntEnum):
    """The way in which a `Filter` is compared with an event pattern."""

    PREFIX = 1
    SUFFIX = 2
    EXACT = 3
    PASS_ALL = 4


class Filter(NamedTuple):
    """A subscription filter that is compared with the event pattern at the same position.

    If the event has no pattern at that position, the filter is compared with an empty one.

    Example:
        >>> ais.Filter(ais.FilterKind.EXACT, b"disk.full").data
        b'disk.full'
    """

    kind: FilterKind
    """How `data` is compared with the pattern."""
    data: _Pattern = b""
    """The prefix, suffix or exact value to match. `FilterKind.PASS_ALL` ignores it."""


class OpenChannel(NamedTuple):
    """A request to open or create an event channel. The result is `Opened`."""

    name: Name
    flags: Int
    policy: Policy = ()
    expect: Policy = ()
    timeout: Int = END
    incarnation: Incarnation = b""


class Publish(NamedTuple):
    """A request to publish an event. The result is `Published`."""

    handle: Int
    patterns: Few[_Pattern]
    data: Annotated[bytes, Bound(AIS_EVENT_BYTES_MAX, CsError.TOO_BIG)] = b""
    priority: Int = LOWEST_PRIORITY
    retention: Int = 0
    """How long the event is retained for later subscribers, in nanoseconds."""
    claim: _Pattern = b""
    """The name that the publisher claims. It is not verified."""
    audience: Few[Entry] = ()
    """The principals that may receive the event. If empty, only the channel's policy applies."""


class Subscribe(NamedTuple):
    """A request to receive matching events as `EventDelivered` notifications.

    Matching retained events are delivered too, unless the handle has already received them.
    """

    handle: Int
    subscription: Int
    """The subscription ID, chosen by the caller."""
    filters: Few[Filter]
    senders: Few[Entry] = SAME_SENDER
    """The accepted publishers. `is_owner` and `is_same` refer to the subscriber."""


class Unsubscribe(NamedTuple):
    """A request to end a subscription and discard its undelivered events."""

    handle: Int
    subscription: Int


class ClearRetention(NamedTuple):
    """A request to discard a retained event before its retention time ends."""

    handle: Int
    event: Int


# -- Results and notifications ---------------------------------------------------------------------


class Published(NamedTuple):
    """The ID assigned to a published event."""

    event: Int


class Event(NamedTuple):
    """An event as delivered to a subscriber.

    Attributes:
        ident: The cluster-wide event ID.
        patterns: The patterns that subscription filters are compared with.
        priority: The priority, from 0 (highest) to 3 (lowest).
        retention: How long the event is retained for later subscribers, in nanoseconds.
        claim: The name that the publisher claims. Unlike `sender`, it is not verified.
        data: The payload.
    """

    ident: Int
    sender: Principal
    """The publisher's credentials, as reported by the kernel on the publishing node."""
    published: Int
    """The cluster time of publication, in nanoseconds."""
    patterns: Items[bytes]
    priority: Int
    retention: Int
    claim: bytes
    data: bytes

    @property
    def is_lost(self) -> bool:
        """Whether this is a marker for events that were dropped when a queue overflowed."""
        return self.ident == LOST


class EventDelivered(NamedTuple):
    """A notification that delivers an event once per handle, to the first matching subscription."""

    handle: Int
    subscription: Int
    event: Event


MESSAGES: Final = (
    OpenChannel, Publish, Subscribe, Unsubscribe, ClearRetention, Published, EventDelivered,
)  # fmt: skip
"""The message types in numbering order. Append new types at the end."""
