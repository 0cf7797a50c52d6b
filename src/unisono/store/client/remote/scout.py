"""Looks for a better member on a further connection, so that calls never wait for that. No I/O.

A client that knows several members looks for the primary, because a backup has to pass each request
on. It moves there unless the shortest of a few round trips shows that the primary is farther away.
As in the ski rental problem (Karlin et al., "Competitive snoopy caching", 1988), it pays for the
handshakes once the detours have cost about as much. Brief and idle clients therefore never do.

A client with one address must leave a failed member if that address is a load balancer's. But if it
is that of one overloaded member, giving up a working connection for a handshake costs the client
its locks. So it stays until the scout has been greeted by another member.
"""

from math import inf
from typing import Final

from unisono.store.client.remote.channel import Channel, Roster, Target
from unisono.store.wire.addresses import is_tcp

ATTEMPT_SECONDS: Final = (1.0, 1.0, 1.0, 2.0, 4.0, 8.0)
"""The time from each attempt to the next. A balancer may need a few seconds to notice a failure."""
RESET_SECONDS: Final = 60.0
"""The time without an attempt after which that back-off starts again."""
FIRST_SEARCH_ANSWERS: Final = 16
"""The number of answers from a backup after which a new client looks for the primary."""
SEARCH_ANSWERS_MIN: Final = 200
"""The same after a reconnection, when the members may be busy with the handshakes of a crowd."""
SEARCH_ANSWERS_MAX: Final = 100_000
"""The number doubles with each search, since the primary may be distant or of no use."""
TOLERANCE_SECONDS: Final = 0.0005
"""About what a backup adds to a call, so a primary that is this much farther is still better."""


class Scout:
    """The `User` of a channel that sends only pings. The roster notes which member greets it."""

    is_owed = False

    def __init__(self, roster: Roster, data: Channel) -> None:
        self.channel = Channel(roster, self)
        self.answers_left = FIRST_SEARCH_ANSWERS
        """Counts down with each answer from a backup. A search lasts while it is not positive."""
        self._roster, self._data = roster, data
        self._interval = SEARCH_ANSWERS_MIN
        self._visited: set[Target] = set()
        self._attempts, self._next_at = 0, -inf

    def advance(self, now: float, *, is_stuck: bool) -> None:
        """Begin, continue or end a visit. While a channel `is_stuck`, call this in every tick."""
        if self.answers_left > 0:
            self._detect_balancer(now, is_needed=is_stuck)
        elif not self._seek_primary():
            self.channel.stop()
            self.postpone()
            self._interval = min(2 * self._interval, SEARCH_ANSWERS_MAX)

    def postpone(self) -> None:
        """Start counting the answers until the next search for the primary."""
        self.answers_left, self._visited = self._interval, set()

    def _seek_primary(self) -> bool:
        """Take one step of the search. Return False if it is over."""
        channel, data = self.channel, self._data
        if not data.is_ready or data.status.is_primary:
            return False
        if channel.is_ready and channel.status.is_primary and channel.target in self._visited:
            return self._compare_distances()
        if channel.is_started and not (channel.is_greeted or channel.problems):
            return True
        channel.stop()
        for each in self._roster.list_members():
            # A member on this host is nearer, and releases the locks as soon as the client exits.
            is_farther = is_tcp(each.address) and not is_tcp(data.target.address)
            if not (is_farther or each == data.target or each in self._visited):
                self._visited.add(each)
                channel.target = each
                channel.start()
                return True
        return False

    def _compare_distances(self) -> bool:
        """Move to the primary if it is near enough. Return True while that is not known."""
        if is_tcp(self.channel.target.address):
            primary, own = self.channel.measure_distance(), self._data.measure_distance()
            if primary is None or own is None:
                return True
            if primary > own + TOLERANCE_SECONDS:
                return False
        self._data.move_to(self.channel.target)
        return False

    def _detect_balancer(self, now: float, *, is_needed: bool) -> None:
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
