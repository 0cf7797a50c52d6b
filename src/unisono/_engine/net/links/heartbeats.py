"""The recent heartbeats of one link, and the loss and latency that they reveal."""

from collections import deque
from typing import Final

from unisono._base.ids import MS, SECOND, Nanos
from unisono._engine.limits import HEARTBEATS_OUTSTANDING_MAX

LATE_NS: Final = 10 * SECOND
"""How long an overtaken heartbeat is remembered, in case its pong still arrives."""
SAMPLE_INTERVAL_NS: Final = 80 * MS
"""The minimum time between loss samples, so that rapid pings do not overweight a bad moment."""
SAMPLES_MAX: Final = 100
"""The number of samples in the loss window."""
WINDOW_NS: Final = 60 * SECOND
"""The maximum age of a loss sample."""
ROUND_TRIPS_MAX: Final = 9
"""The number of round trips whose median is the link's typical latency."""


class Heartbeats:
    """Matches pongs to heartbeats, and estimates the round-trip loss over a sliding window.

    A heartbeat is lost once a later one has been answered. A peer that pauses therefore causes no
    loss, and neither does an outage, which the link's state reports instead.
    """

    __slots__ = (
        "_lost", "_pending", "_round_trips", "_sampled_at", "_samples", "_unanswered", "median_ns",
        "newest_answered", "total_lost", "unanswered_since",
    )  # fmt: skip

    def __init__(self, total_lost: int = 0) -> None:
        self._unanswered: dict[int, Nanos] = {}
        """The send time of each unanswered heartbeat by its timestamp, oldest first."""
        self._pending: deque[int] = deque(maxlen=SAMPLES_MAX)
        """The timestamps of the sampled heartbeats whose fate is still unknown."""
        self._samples: deque[int] = deque()
        """The timestamps of the heartbeats in the window."""
        self._lost: set[int] = set()
        """The samples that went unanswered."""
        self._sampled_at = Nanos(-SAMPLE_INTERVAL_NS)
        self.total_lost = total_lost
        """The number of samples that were ever counted as lost."""
        self._round_trips: deque[int] = deque(maxlen=ROUND_TRIPS_MAX)
        self.median_ns = 0
        """The median of the recent round-trip times, or 0 before the first."""
        self.newest_answered = Nanos(0)
        """When the newest answered heartbeat was sent."""
        self.unanswered_since: Nanos | None = None
        """When the first heartbeat after that one was sent, or None if there is none."""

    @property
    def samples(self) -> int:
        """The number of heartbeats in the window."""
        return len(self._samples)

    @property
    def lost(self) -> int:
        """The number of lost heartbeats in the window."""
        return len(self._lost)

    @property
    def loss_percent(self) -> int:
        """The share of the heartbeats in the window that were lost."""
        return round(100 * self.lost / self.samples) if self._samples else 0

    def sent(self, time_ns: int, now: Nanos) -> None:
        """Record a heartbeat with the timestamp `time_ns`."""
        if len(self._unanswered) >= HEARTBEATS_OUTSTANDING_MAX:
            del self._unanswered[next(iter(self._unanswered))]
        self._unanswered[time_ns] = now
        if self.unanswered_since is None:
            self.unanswered_since = now
        if now - self._sampled_at >= SAMPLE_INTERVAL_NS:
            self._sampled_at = now
            self._pending.append(time_ns)

    def answered(self, time_ns: int, outage_ns: int) -> Nanos | None:
        """Record a pong, and return when its heartbeat was sent, or None if there was none.

        Consecutive losses that span `outage_ns` are an outage and stay out of the window.
        """
        sent = self._unanswered.pop(time_ns, None)
        if sent is None:
            return None
        self._lost.discard(time_ns)  # it was only reordered
        is_first = not self.newest_answered  # the peer may not have been running before
        if sent >= self.newest_answered:
            self.newest_answered, self.unanswered_since = sent, None
            for later, later_sent in reversed(self._unanswered.items()):
                if later < time_ns:
                    break
                self.unanswered_since = later_sent
        pending = self._pending
        is_outage = is_first or (bool(pending) and time_ns - pending[0] >= outage_ns)
        while pending and pending[0] <= time_ns:
            sample = pending.popleft()
            if sample == time_ns:
                self._samples.append(sample)
            elif not is_outage:
                self._samples.append(sample)
                self._lost.add(sample)
                self.total_lost += 1
        self._discard_old(time_ns)
        return sent

    def measure(self, round_trip_ns: int) -> None:
        """Add a round-trip time."""
        self._round_trips.append(max(1, round_trip_ns))
        self.median_ns = sorted(self._round_trips)[(len(self._round_trips) - 1) // 2]

    def _discard_old(self, newest: int) -> None:
        samples, unanswered = self._samples, self._unanswered
        while samples and (len(samples) > SAMPLES_MAX or samples[0] < newest - WINDOW_NS):
            self._lost.discard(samples.popleft())
        while unanswered and (oldest := next(iter(unanswered))) < newest - LATE_NS:
            del unanswered[oldest]
