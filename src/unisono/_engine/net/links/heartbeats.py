"""The recent heartbeats of one link, and the packet loss that they reveal."""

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


class Heartbeats:
    """Matches pongs to heartbeats, and estimates the round-trip loss over a sliding window.

    A heartbeat is lost once a later one has been answered. A peer that pauses therefore causes no
    loss, and neither does an outage, which the link's state reports instead.
    """

    __slots__ = ("_lost", "_pending", "_sampled_at", "_samples", "_unanswered", "total_lost")

    def __init__(self) -> None:
        self._unanswered: dict[int, Nanos] = {}
        """The send time of each unanswered heartbeat by its timestamp, oldest first."""
        self._pending: deque[int] = deque(maxlen=SAMPLES_MAX)
        """The timestamps of the sampled heartbeats whose fate is still unknown."""
        self._samples: deque[int] = deque()
        """The timestamps of the heartbeats in the window."""
        self._lost: set[int] = set()
        """The samples that went unanswered."""
        self._sampled_at = Nanos(-SAMPLE_INTERVAL_NS)
        self.total_lost = 0
        """The number of samples that were ever counted as lost."""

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
        pending = self._pending
        is_outage = bool(pending) and time_ns - pending[0] >= outage_ns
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

    def clear(self) -> None:
        """Forget the unanswered heartbeats without counting them as lost."""
        self._unanswered.clear()
        self._pending.clear()

    def _discard_old(self, newest: int) -> None:
        samples, unanswered = self._samples, self._unanswered
        while samples and (len(samples) > SAMPLES_MAX or samples[0] < newest - WINDOW_NS):
            self._lost.discard(samples.popleft())
        while unanswered and (oldest := next(iter(unanswered))) < newest - LATE_NS:
            del unanswered[oldest]
