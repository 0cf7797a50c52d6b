"""Commits: own messages whose sender waits to hear whether every member holds them.

Invariants:  own messages come back in the order in which they were sent, so that counting finds
             each; who waits is told once, whatever becomes of the connection: one thread may send,
             another read and a third find the end at the same moment.
Must not:    waits itself (aio and blocking do).
"""

from collections import deque
from collections.abc import Callable


class Commit:
    """One message: number `number` of those sent on its connection."""

    __slots__ = ("doubt", "is_settled", "number", "on_settled")

    def __init__(self, number: int) -> None:
        self.number = number
        self.is_settled = False
        self.doubt = ""
        """Why nobody knows whether it will stay, once settled; empty: it will."""
        self.on_settled: Callable[[], None] | None = None
        """Called at most once; set by who waits."""

    def settle(self, doubt: str) -> None:
        """This is what became of it; what is said later does not count."""
        if self.is_settled:
            return
        self.doubt = doubt
        self.is_settled = True
        if self.on_settled is not None:
            self.on_settled()


class Commits:
    """Counts the own messages of one connection that were sent and that came back."""

    __slots__ = ("_end", "_waiting", "back", "sent")

    def __init__(self) -> None:
        self.sent = 0
        self.back = 0
        self._waiting: deque[Commit] = deque()
        """Only who reads takes commits off."""
        self._end = ""
        """Why nothing comes back any more."""

    def watch(self, number: int) -> Commit:
        """Wait for message `number`: not below any other that somebody waits for."""
        commit = Commit(number)
        self._waiting.append(commit)
        if self._end:  # looked at after the commit can be found there: one of the two sees it
            commit.settle(self._end)
        return commit

    def settle(self, number: int, doubt: str) -> None:
        """Own messages up to `number` came back; `doubt` as in Commit. Twice is harmless."""
        waiting = self._waiting
        while waiting and waiting[0].number <= number:
            waiting[0].settle(doubt)
            waiting.popleft()

    def fail(self, reason: str) -> None:
        """Nothing comes back any more."""
        self._end = self._end or reason
        for commit in self._waiting.copy():
            commit.settle(reason)
