"""The recent heartbeats of one link, and the loss and latency that they reveal."""

from collections import deque
from typing import Final

from unisono._base.ids import MS, SECOND, Nanos
from unisono.engine.limits import HEARTBEATS_OUTSTANDING_MAX
from unisono.engine.net.links.loss import LOST_MIN, LossWindow

LATE_NS: Final = 10 * SECOND
"""How long an overtaken heartbeat is remembered, in case its pong still arrives."""
SAMPLE_INTERVAL_NS: Final = 80 * MS
"""The minimum time between loss samples, so that rapid pings do not overweight a bad moment."""
SAMPLES_MAX: Final = 100
"""The number of samples in the loss window."""
WINDOW_NS: Final = 60 * SECOND
"""The maximum age of a loss sample."""
LOSSY_PERCENT: Final = 5
RECOVERED_PERCENT: Final = 2
ROUND_TRIPS_MAX: Final = 9
"""The number of round trips whose median is the link's typical latency."""


class Heartbeats:
    """Matches pongs to heartbeats, and measures their loss and round-trip time."""

    __slots__ = (
        "_round_trips", "_sampled_at", "_unanswered", "is_lossy", "loss", "median_ns",
        "newest_answered", "unanswered_since",
    )  # fmt: skip

    def __init__(self, total_lost: int = 0) -> None:
        self._unanswered: dict[int, Nanos] = {}
        """The send time of each unanswered heartbeat by its timestamp, oldest first."""
        self._sampled_at = Nanos(-SAMPLE_INTERVAL_NS)
        self.loss = LossWindow(SAMPLES_MAX, total_lost)
        self.is_lossy = False
        """Whether the loss has reached `LOSSY_PERCENT`, and not fallen to `RECOVERED_PERCENT`."""
        self._round_trips: deque[int] = deque(maxlen=ROUND_TRIPS_MAX)
        self.median_ns = 0
        """The median of the recent round-trip times, or 0 before the first."""
        self.newest_answered = Nanos(0)
        """When the newest answered heartbeat was sent."""
        self.unanswered_since: Nanos | None = None
        """When the first heartbeat after that one was sent, or None if there is none."""

    def sent(self, time_ns: int, now: Nanos) -> None:
        """Record a heartbeat with the timestamp `time_ns`."""
        if len(self._unanswered) >= HEARTBEATS_OUTSTANDING_MAX:
            del self._unanswered[next(iter(self._unanswered))]
        self._unanswered[time_ns] = now
        if self.unanswered_since is None:
            self.unanswered_since = now
        if now - self._sampled_at >= SAMPLE_INTERVAL_NS:
            self._sampled_at = now
            self.loss.sent(time_ns)

    def answered(self, time_ns: int, outage_ns: int) -> Nanos | None:
        """Record a pong, and return when its heartbeat was sent, or None if there was none.

        Consecutive losses that span `outage_ns` are an outage and stay out of the window.
        """
        sent = self._unanswered.pop(time_ns, None)
        if sent is None:
            return None
        self._update_loss(time_ns, outage_ns)
        if sent >= self.newest_answered:
            self.newest_answered, self.unanswered_since = sent, None
            for later, later_sent in reversed(self._unanswered.items()):
                if later < time_ns:
                    break
                self.unanswered_since = later_sent
        while self._unanswered and (oldest := next(iter(self._unanswered))) < time_ns - LATE_NS:
            del self._unanswered[oldest]
        return sent

    def measure(self, round_trip_ns: int) -> None:
        """Add a round-trip time."""
        self._round_trips.append(max(1, round_trip_ns))
        self.median_ns = sorted(self._round_trips)[(len(self._round_trips) - 1) // 2]

    def _update_loss(self, time_ns: int, outage_ns: int) -> None:
        loss, is_outage = self.loss, False
        if missed := loss.overtaken_by(time_ns):
            is_first = not self.newest_answered  # the peer may not have been running before
            is_outage = is_first or time_ns - missed[0] >= outage_ns or loss.is_outage(missed)
        loss.answered(time_ns, ends_outage=is_outage)
        loss.discard_before(time_ns - WINDOW_NS)
        if self.is_lossy:
            self.is_lossy = loss.percent > RECOVERED_PERCENT
        else:
            self.is_lossy = loss.lost >= LOST_MIN and loss.percent >= LOSSY_PERCENT
