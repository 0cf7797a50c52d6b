"""A channel, its subscriptions and the events that it keeps; which events a subscription is for.

Interface:   `Channel`, `Subscription`, `Retained`; `passes`, `check_patterns`.
"""

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais._limits import AIS_PATTERN_BYTES_MAX, AIS_PATTERNS_MAX
from unisono.ais._services.collection import Object
from unisono.ais._services.context import Refused
from unisono.ais._wire.evt import Event, Filter, FilterKind
from unisono.ais._wire.identity import Entry


@event
class Subscription:
    """Of an opening."""

    ident: int
    filters: tuple[Filter, ...]
    senders: tuple[Entry, ...]
    ended: int
    """Number of the last event that it could have; `END` while it lasts."""


@event
class Retained:
    """An event that is kept."""

    event: Event
    audience: tuple[Entry, ...]
    until: int


@event
class Channel(Object):
    """A channel."""

    subscriptions: dict[int, list[Subscription]]
    """By opening."""
    retained: dict[int, Retained]


def passes(filters: tuple[Filter, ...], patterns: tuple[bytes, ...]) -> bool:
    """Whether each filter passes the pattern at its position, or an empty one beyond the last."""
    for at, (kind, data) in enumerate(filters):
        pattern = patterns[at] if at < len(patterns) else b""
        match kind:
            case FilterKind.PREFIX:
                is_passed = pattern.startswith(data)
            case FilterKind.SUFFIX:
                is_passed = pattern.endswith(data)
            case FilterKind.EXACT:
                is_passed = pattern == data
            case _:
                is_passed = True
        if not is_passed:
            return False
    return True


def check_patterns(patterns: tuple[bytes, ...]) -> None:
    """Refused if there are too many, or long ones."""
    longest = 0
    for each in patterns:
        longest = max(longest, len(each))
    if len(patterns) > AIS_PATTERNS_MAX or longest > AIS_PATTERN_BYTES_MAX:
        limits = f"{AIS_PATTERNS_MAX} patterns of {AIS_PATTERN_BYTES_MAX} bytes"
        raise Refused(CsError.INVALID_PARAM, f"there may be {limits}")
