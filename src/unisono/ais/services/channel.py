"""Event channel records and pattern matching."""

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais.limits import AIS_PATTERN_BYTES_MAX, AIS_PATTERNS_MAX
from unisono.ais.services.collection import Object
from unisono.ais.services.context import RequestError
from unisono.ais.wire.evt import Event, Filter, FilterKind
from unisono.ais.wire.identity import Entry


@event
class Subscription:
    """A subscription made through a channel handle."""

    ident: int
    filters: tuple[Filter, ...]
    senders: tuple[Entry, ...]
    ended: int
    """The last event ID that the subscription could have received, or `END` while it is active."""


@event
class Retained:
    """An event that is retained for later subscribers."""

    event: Event
    audience: tuple[Entry, ...]
    until: int


@event
class Channel(Object):
    """An event channel with its subscriptions and retained events."""

    subscriptions: dict[int, list[Subscription]]
    """The subscriptions of each handle."""
    retained: dict[int, Retained]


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
    longest = 0
    for pattern in patterns:
        longest = max(longest, len(pattern))
    if len(patterns) > AIS_PATTERNS_MAX or longest > AIS_PATTERN_BYTES_MAX:
        limits = f"{AIS_PATTERNS_MAX} patterns of {AIS_PATTERN_BYTES_MAX} bytes"
        raise RequestError(
            CsError.INVALID_PARAM,
            f"got {len(patterns)} patterns of up to {longest} bytes (maximum {limits})",
        )
