"""The ring's timers, kept as a list with one deadline per timer; `NEVER` means unset."""

from enum import IntEnum, unique
from typing import Final

NEVER: Final = 1 << 62


@unique
class Timer(IntEnum):
    """A timer's index in the deadline list, which also breaks ties between equal deadlines."""

    START = 0
    JOIN = 1
    CONSENSUS = 2
    TOKEN = 3
    RETRANSMIT = 4
    HOLD = 5
    MERGE = 6
    TOKEN_REQUEST = 7
    PAUSE_TICK = 8
    LEAVE = 9
    SEND_JOIN = 10
    SYNC = 11
    BATCH = 12
    LEASE = 13
    GATE = 14
    NEW_TERMS = 15
    PROGRESS = 16


class Timers:
    """The deadlines of all timers, in nanoseconds on the caller's clock."""

    __slots__ = ("deadlines",)

    def __init__(self) -> None:
        self.deadlines: list[int] = [NEVER] * len(Timer)

    def deadline(self) -> int | None:
        """Return the earliest deadline, or None if no timer is set."""
        earliest = min(self.deadlines)
        return None if earliest == NEVER else earliest

    def take_expired(self, now: int) -> Timer | None:
        """Clear and return the earliest timer that is due at `now`, or return None."""
        earliest = min(self.deadlines)
        if earliest > now:
            return None
        index = self.deadlines.index(earliest)
        self.deadlines[index] = NEVER
        return Timer(index)
