"""Moves a busy client to the primary, unless that is farther away than its member. No I/O.

A backup has to pass each request on, which costs two more messages and splits the batches. The
client visits the members on a connection of its own, so that its calls never wait for one that is
down, and compares the shortest of a few round trips.
"""

from math import inf
from typing import Final

from unisono.replicated._client.remote.channel import Channel, Roster, Target
from unisono.replicated._wire import messages

ANSWERS_MIN: Final = 200
"""How many answers from a backup justify the handshakes. Idle crowds stay spread out."""
PINGS: Final = 8
TOLERANCE_SECONDS: Final = 0.0005
"""About what a backup adds to a call, so a primary that is this much farther is still better."""
PAUSE_SECONDS_MIN: Final = 2.0
PAUSE_SECONDS_MAX: Final = 300.0
"""The pause between two searches doubles, since the primary may be distant or of no use."""


class Locator:
    """The `User` of a channel that only sends pings."""

    def __init__(self, roster: Roster, data: Channel) -> None:
        self.channel = Channel(roster, self)
        self.answers = 0
        """The number of answers from backups since the last search."""
        self.is_owed = False
        self._roster, self._data, self._now = roster, data, roster.host.clock
        self._unvisited: list[Target] = []
        self._round_trips: list[float] = []
        self._own_seconds = self._sent_at = inf
        self._pause, self._next_at = PAUSE_SECONDS_MIN, -inf

    def advance(self) -> None:
        """Begin or continue a search. Call this while there are enough `answers`."""
        channel, data = self.channel, self._data
        if not data.is_ready or data.status.is_primary:
            self._finish()
        elif not channel.is_started:
            self._begin()
        elif channel.problems or (channel.is_greeted and not self._is_candidate):
            self._visit_next()
        elif len(self._round_trips) == PINGS:
            self._judge(min(self._round_trips))
        elif channel.is_ready and not self.is_owed:
            self.is_owed, self._sent_at = True, self._now()
            channel.send(messages.Ping(1))

    @property
    def _is_candidate(self) -> bool:
        channel = self.channel
        is_relevant = channel.status.is_primary or channel.target == self._data.target
        return channel.is_ready and is_relevant

    def _begin(self) -> None:
        others = [each for each in self._roster.list_members() if each != self._data.target]
        if len(self._roster.list_members()) > 1 and self._now() >= self._next_at:
            self._next_at = self._now() + self._pause
            self._pause = min(2 * self._pause, PAUSE_SECONDS_MAX)
            self._unvisited, self._own_seconds = [*others, self._data.target], -inf
        self._visit_next()

    def _visit_next(self) -> None:
        self.channel.stop()
        if self._unvisited:
            self.channel.target = self._unvisited.pop()
            self.channel.start()
        else:
            self._finish()

    def _judge(self, seconds: float) -> None:
        if self.channel.target == self._data.target:
            self._own_seconds = seconds
            self._visit_next()
            return
        if seconds <= self._own_seconds + TOLERANCE_SECONDS:
            self._data.move_to(self.channel.target)
        self._finish()

    def _finish(self) -> None:
        self.channel.stop()
        self._unvisited, self.answers = [], 0

    def on_answer(self, answer: object) -> None:
        """Record a round trip."""
        if self.is_owed:
            self._round_trips.append(self._now() - self._sent_at)
            self.is_owed = False

    def on_disconnected(self) -> None:
        """Forget the round trips to the last member."""
        self._round_trips, self.is_owed = [], False

    def on_refused(self, error: Exception) -> None:
        """Ignore a refusal, which must not fail the calls on the other connections."""
