"""Detection of a client that keeps the ring saturated, in periodic readings of the send queue."""

from collections import deque
from typing import Final

from unisono._base.ids import Nanos
from unisono.engine.diagnosis.history import History, Subject
from unisono.engine.incidents import Kind

WINDOW_READINGS: Final = 5
FULL_READINGS_MIN: Final = 3
"""In how many of the last readings a client must have had a full queue. A burst is not a flood."""


class Floods:
    """Begins and ends the incident of a local client that sends as fast as it is allowed to."""

    __slots__ = ("_history", "_messages", "_readings", "_subject")

    def __init__(self, node: int, history: History) -> None:
        self._subject = Subject(Kind.CLIENT_FLOOD, node)
        self._history = history
        self._messages = 0
        self._readings: deque[Nanos | None] = deque(maxlen=WINDOW_READINGS)
        """The time of each recent reading that found a full queue, and None for the others."""

    def update(self, client: str, messages: int, now: Nanos) -> None:
        """Process one reading. `client` describes the one with a full queue, or is empty."""
        is_full = bool(client) and messages != self._messages  # a stalled ring fills any queue
        self._messages = messages
        self._readings.append(now if is_full else None)
        full = [at for at in self._readings if at is not None]
        if len(full) < FULL_READINGS_MIN:
            self._history.end(self._subject, max(full, default=now))
        elif is_full:
            detail = f"a client sends faster than the ring can carry its messages ({client})"
            self._history.begin(self._subject, full[0], detail)
