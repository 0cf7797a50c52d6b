"""Measurement of how well a peer answers: its round-trip time, packet loss and pauses.

Measurements never remove a member by themselves. They show whom to blame when the ring misses its
deadlines, and when a node that was removed for that has recovered.
"""

from collections import deque
from typing import Final

from unisono._base.ids import Nanos
from unisono.engine.net.health.reports import Verdict
from unisono.engine.net.health.timing import Timing
from unisono.engine.net.links.loss import LossWindow

ROUND_TRIPS: Final = 8
"""The number of samples whose minimum is taken as the path's round-trip time."""
PINGS: Final = 64
"""The number of pings in the loss window."""
PINGS_MIN: Final = 16
"""The fewest pings by which loss is judged. As many prompt answers clear a peer's record."""
LOSSY: Final = 0.4
"""The round-trip loss at which a peer becomes lossy, or 23% in each direction."""
WINDOW_TIMEOUTS: Final = 6
"""How many timeouts a pause or a missed deadline is remembered."""


class Quality:
    """Recent measurements for one peer, over whichever of its links answers first."""

    __slots__ = ("_faults", "_loss", "_pauses", "_round_trips", "severity")

    def __init__(self) -> None:
        self._round_trips: deque[int] = deque(maxlen=ROUND_TRIPS)
        self._loss = LossWindow(PINGS)
        self._pauses: deque[tuple[Nanos, int]] = deque()
        """The end and the length of each recent pause or outage."""
        self.severity = {Verdict.SLOW: 0.0, Verdict.LOSSY: 0.0, Verdict.STUTTERING: 0.0}
        """Each measurement as a multiple of the threshold at which it degrades the peer."""
        self._faults: list[Verdict] = []
        """The measurements that have reached their threshold, and not fallen below half of it."""

    @property
    def degradation(self) -> Verdict | None:
        """What is wrong with the peer, if anything."""
        return self._faults[0] if self._faults else None

    @property
    def round_trip_ns(self) -> int:
        """The delay of the path itself, without queueing and pauses."""
        return min(self._round_trips, default=0)

    @property
    def needs_observation(self) -> bool:
        """Whether something is amiss, so that pings must continue while the ring is idle."""
        return bool(self.degradation or self._pauses) or self.is_losing_packets

    @property
    def is_losing_packets(self) -> bool:
        """Whether the loss is a quarter of what makes the peer lossy, or more."""
        return 4 * self.severity[Verdict.LOSSY] >= 1

    def on_ping(self, now: Nanos) -> None:
        """Record a ping that was sent over all links."""
        self._loss.sent(now)

    def on_pong(self, sent: Nanos, round_trip_ns: int | None) -> None:
        """Record an answer. The round trip is None if a pause of this process distorted it."""
        loss = self._loss
        if loss.awaits(sent):
            loss.answered(sent, ends_outage=loss.is_outage(loss.overtaken_by(sent)))
            if loss.streak == PINGS_MIN:  # the loss is over, so do not wait for the window to pass
                loss.discard_losses()
        if round_trip_ns is not None:
            self._round_trips.append(round_trip_ns)

    def on_pause(self, length_ns: int, now: Nanos) -> None:
        """Record that the peer has just answered after a pause or an outage."""
        self._pauses.append((now, length_ns))

    def update(self, timing: Timing, now: Nanos) -> None:
        """Recompute `severity` and `degradation`."""
        window_ns = WINDOW_TIMEOUTS * timing.timeout_ns
        if self._pauses and now - self._pauses[-1][0] > PINGS_MIN * timing.heartbeat_ns:
            self._pauses.clear()
        while self._pauses and self._pauses[0][0] < now - window_ns:
            self._pauses.popleft()
        # The limit keeps one long outage from counting as stuttering.
        paused_ns = sum(min(length, 2 * timing.timeout_ns) for _, length in self._pauses)
        self.severity = {
            Verdict.SLOW: self.round_trip_ns / timing.slow_ns,
            Verdict.LOSSY: self._loss.lost / max(self._loss.samples, PINGS_MIN) / LOSSY,
            Verdict.STUTTERING: paused_ns / window_ns / timing.paused_share,
        }
        self._faults = [
            kind
            for kind, severity in self.severity.items()
            if severity >= (0.5 if kind in self._faults else 1)
        ]
