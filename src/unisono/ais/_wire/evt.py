"""EVT, the event service: events on channels, to everybody whose filters they pass.

Interface:   requests, then results and notices; flags and kinds of filters are those of AIS.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from unisono.ais._wire.identity import Entry, Principal
from unisono.ais._wire.objects import END

LOST: Final = 1
"""Number of the event that says that others did not fit into the queue."""
LOST_PATTERN: Final = b"SA_EVT_LOST_EVENT_PATTERN"
LOWEST_PRIORITY: Final = 3
"""The highest is 0."""
SAME_SENDER: Final = (Entry(0, is_same=True),)


class ChannelFlag(IntEnum):
    """How it is opened."""

    PUBLISHER = 1
    SUBSCRIBER = 2
    CREATE = 4


class FilterKind(IntEnum):
    """How a pattern is compared."""

    PREFIX = 1
    SUFFIX = 2
    EXACT = 3
    PASS_ALL = 4


class Filter(NamedTuple):
    """For the pattern at the same position; one that is not there counts as empty."""

    kind: FilterKind
    data: bytes = b""


class OpenChannel(NamedTuple):
    """Result: `Opened`."""

    name: bytes
    flags: int
    policy: tuple[Entry, ...] = ()
    expect: tuple[Entry, ...] = ()
    timeout: int = END


class Publish(NamedTuple):
    """Result: `Published`."""

    handle: int
    patterns: tuple[bytes, ...]
    data: bytes = b""
    priority: int = LOWEST_PRIORITY
    retention: int = 0
    """How long it is kept for those who subscribe later."""
    claim: bytes = b""
    """What the publisher calls itself; nobody checks it."""
    audience: tuple[Entry, ...] = ()
    """Who may receive it; empty: all whom the channel admits."""


class Subscribe(NamedTuple):
    """`EventDelivered` comes for what passes; also for retained events that did not come yet."""

    handle: int
    subscription: int
    """The caller's number for it."""
    filters: tuple[Filter, ...]
    senders: tuple[Entry, ...] = SAME_SENDER
    """Whose events are wanted; `is_owner` and `is_same` compare with the subscriber."""


class Unsubscribe(NamedTuple):
    """What waits in the queue for it is dropped."""

    handle: int
    subscription: int


class ClearRetention(NamedTuple):
    """Keep an event no longer."""

    handle: int
    event: int


# -- results and notices ---------------------------------------------------------------------------


class Published(NamedTuple):
    """The event's number."""

    event: int


class Event(NamedTuple):
    """As it is delivered."""

    ident: int
    sender: Principal
    """Verified."""
    published: int
    """Agreed time."""
    patterns: tuple[bytes, ...]
    priority: int
    retention: int
    claim: bytes
    data: bytes

    @property
    def is_lost(self) -> bool:
        """Others did not fit into the receiver's queue: this one only says so."""
        return self.ident == LOST


class EventDelivered(NamedTuple):
    """Once for each opening, by the first subscription that it passes."""

    handle: int
    subscription: int
    event: Event


MESSAGES: Final = (
    OpenChannel, Publish, Subscribe, Unsubscribe, ClearRetention, Published, EventDelivered,
)  # fmt: skip
"""In the order of their numbers; new ones come last."""
