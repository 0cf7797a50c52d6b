"""Finds out whether a client's only address is that of a load balancer. No I/O.

A client must leave a failed member if a new connection would reach another one. But if the address
is that of one overloaded member, giving up a working connection for a handshake costs the client
its locks. So it stays, and opens a further connection only to see which member answers.
"""

from math import inf
from typing import Final

from unisono.replicated._client.remote.channel import Channel, Roster

ATTEMPT_SECONDS: Final = (1.0, 1.0, 1.0, 2.0, 4.0, 8.0)
"""The time from each attempt to the next. A balancer may need a few seconds to notice a failure."""
RESET_SECONDS: Final = 60.0
"""The time without an attempt after which that back-off starts again."""


class Scout:
    """The `User` of a channel that sends no requests. The roster notes which member greets it."""

    is_owed = False

    def __init__(self, roster: Roster) -> None:
        self.channel = Channel(roster, self)
        self._attempts, self._next_at = 0, -inf

    def advance(self, now: float, *, is_needed: bool) -> None:
        """End or begin an attempt. While it `is_needed`, call this at least once per tick."""
        channel, is_due = self.channel, now >= self._next_at
        if channel.is_greeted or channel.problems or is_due or not is_needed:
            channel.stop()
        if is_needed and is_due:
            if now >= self._next_at + RESET_SECONDS:
                self._attempts = 0
            self._next_at = now + ATTEMPT_SECONDS[min(self._attempts, len(ATTEMPT_SECONDS) - 1)]
            self._attempts += 1
            channel.start()

    def on_answer(self, answer: object) -> None:
        """Ignore an answer."""

    def on_disconnected(self) -> None:
        """Do nothing, since there are no requests to repeat."""

    def on_refused(self, error: Exception) -> None:
        """Ignore a refusal, which must not fail the calls on the other connections."""
