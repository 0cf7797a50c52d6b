"""Tracking of the messages for which `Group.commit` is waiting.

A connection receives its own messages in the order in which it sent them, so a counter is enough to
identify each one. Every waiter is notified exactly once, even if one thread is sending, another is
reading and a third detects a disconnect at the same time.
"""

from collections import deque
from collections.abc import Callable


class Commit:
    """A pending commit, identified by the message's sequence number on its connection."""

    __slots__ = ("is_settled", "number", "on_settled", "uncertainty")

    def __init__(self, number: int) -> None:
        self.number = number
        self.is_settled = False
        self.uncertainty = ""
        """Once settled, why the outcome is unknown, or "" if the message is committed."""
        self.on_settled: Callable[[], None] | None = None
        """The waiter's callback, which is called at most once."""

    def settle(self, uncertainty: str) -> None:
        """Record the outcome and notify the waiter. Only the first call has an effect."""
        if self.is_settled:
            return
        self.uncertainty = uncertainty
        self.is_settled = True
        if self.on_settled is not None:
            self.on_settled()


class CommitTracker:
    """Counts the messages that a connection has sent and those delivered back to it."""

    __slots__ = ("_failure", "_waiting", "delivered", "sent")

    def __init__(self) -> None:
        self.sent = 0
        self.delivered = 0
        self._waiting: deque[Commit] = deque()
        """Pending commits in sending order. Only the reading thread removes entries."""
        self._failure = ""
        """The reason why no more messages will be delivered, or "" while the connection is alive.
        """

    def watch(self, number: int) -> Commit:
        """Start tracking message `number`, which must not be lower than any pending one."""
        commit = Commit(number)
        self._waiting.append(commit)
        # Checked after the append, so that a concurrent fail() cannot miss this commit.
        if self._failure:
            commit.settle(self._failure)
        return commit

    def settle(self, number: int, uncertainty: str) -> None:
        """Settle all pending commits up to and including `number`. This is idempotent."""
        waiting = self._waiting
        while waiting and waiting[0].number <= number:
            waiting[0].settle(uncertainty)
            waiting.popleft()

    def fail(self, reason: str) -> None:
        """Settle all current and future commits with an unknown outcome."""
        self._failure = self._failure or reason
        for commit in self._waiting.copy():
            commit.settle(reason)
