"""Detection of a node that misses many of the ring's messages, in periodic readings.

A congested port drops bursts of large packets, but lets most pings through. Only the requests for
retransmission reveal it.
"""

from typing import Final

from unisono._base.ids import Nanos
from unisono.engine.diagnosis.history import History, Subject
from unisono.engine.incidents import Kind

REQUESTS_MIN: Final = 4
REQUESTS_PERCENT_MIN: Final = 1
"""Together, the requests between two readings that are more than occasional loss explains."""


class MissedMessages:
    """Begins and ends the incident of a local node that has to ask for messages again."""

    __slots__ = ("_history", "_messages", "_requests", "_subject")

    def __init__(self, node: int, history: History) -> None:
        self._subject = Subject(Kind.MISSED_MESSAGES, node)
        self._history = history
        self._messages = self._requests = 0

    def update(self, requests: int, messages: int, now: Nanos) -> None:
        """Process one reading of the total numbers of retransmission requests and messages."""
        missed, seen = requests - self._requests, messages - self._messages
        self._requests, self._messages = requests, messages
        if missed >= REQUESTS_MIN and 100 * missed >= REQUESTS_PERCENT_MIN * seen:
            detail = f"requested {missed} retransmissions for {seen} messages"
            self._history.begin(self._subject, now, detail, missed)
        else:
            self._history.end(self._subject, now)
