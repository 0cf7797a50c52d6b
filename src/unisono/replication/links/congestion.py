"""The round-trip time and the congestion window of a direct path.

The token and the heartbeats wait in the same queues as these datagrams, so the window must not grow
until a queue overflows. As in LEDBAT (RFC 6817), it shrinks once the queueing delay exceeds a
target. Otherwise it follows RFC 9002, with the proportional increase of Kelly's Scalable TCP.

The decrease is proportional to the delay, as in Swift (Kumar et al., SIGCOMM 2020). When a line
slows down, a fixed factor would need many long round trips, during which a view change would stall.

A busy event loop adds delay too, and a smaller window would only starve it. The two differ in that
a bottleneck spreads the acknowledgements out, whereas a busy loop aggregates them (compare BBR).
"""

from typing import Final

from unisono._base.limits import KIB, MIB
from unisono.replication.interfaces import DIRECT_BYTES_MAX
from unisono.replication.links.wire import HEADER_BYTES

SEGMENT_BYTES_MIN: Final = 1_100
"""The size of a segment that fits in one packet on nearly every path."""
SEGMENTS_PER_WINDOW: Final = 4
"""Large segments are cheap, but are lost with any of their fragments. They follow the window."""
WINDOW_BYTES_MIN: Final = SEGMENTS_PER_WINDOW * SEGMENT_BYTES_MIN
WINDOW_BYTES_INITIAL: Final = 44 * KIB
WINDOW_BYTES_MAX: Final = 2 * MIB
BUFFERED_BYTES_MAX: Final = 240 * KIB
"""The window without any distance. It leaves room for the token in Linux's default buffer limit."""
BYTES_PER_US_MAX: Final = 50
"""The rate for which the window may grow with the distance."""
QUEUEING_US_MAX: Final = 25_000
BASE_PERIOD_US: Final = 10_000_000
"""The base delay is the minimum over two such periods, so that it follows a change of route."""
GRANULARITY_US: Final = 2_000
ROUND_TRIP_US_MAX: Final = 2_000_000
ACK_DELAY_US_MIN: Final = 20_000
ACK_DELAY_US_MAX: Final = 400_000
ACK_DELAY_ROUND_TRIPS: Final = 4
"""A client's next request, which carries the acknowledgement, follows within this many."""
LOSSY_US: Final = 2_000_000
"""How long after a loss acknowledgements are prompt, so that the next loss is noticed sooner."""
RELIABLE_US: Final = 60_000_000
"""How long a path must have lost nothing before reports ask for no acknowledgement."""
SAMPLE_INTERVAL_US: Final = 10_000
"""The time between samples from piggybacked acknowledgements. All others are sampled."""


class Congestion:
    """The estimates for one direction of a link."""

    __slots__ = (
        "_base_us", "_is_slow_start", "_latest_us", "_lost_at", "_next_base_us", "_period_end",
        "_reduced_at", "_smoothed_us", "_variation_us", "ack_delay_us", "segment_bytes",
        "timeout_us", "window", "reliable_at", "sample_at",
        "_aggregated_until", "_train_at", "_train_bytes",
    )  # fmt: skip

    def __init__(self) -> None:
        self.window = WINDOW_BYTES_INITIAL
        self.segment_bytes = WINDOW_BYTES_INITIAL // SEGMENTS_PER_WINDOW
        self.timeout_us = GRANULARITY_US
        """The time after which an immediate acknowledgement is overdue."""
        self.ack_delay_us = ACK_DELAY_US_MIN
        """How long the peer may delay an acknowledgement while the window has room."""
        self.reliable_at = 0
        """The time from which the path counts as reliable."""
        self._smoothed_us = self._variation_us = self._latest_us = 0
        self._base_us = self._next_base_us = ROUND_TRIP_US_MAX
        self._period_end = self._reduced_at = self.sample_at = 0
        self._lost_at = -LOSSY_US
        self._aggregated_until = self._train_at = self._train_bytes = 0
        self._is_slow_start = True

    @property
    def reordering_us(self) -> int:
        """The age at which an overtaken segment counts as lost (RFC 9002, 6.1.2)."""
        return max(self._smoothed_us, self._latest_us) * 9 // 8 + GRANULARITY_US // 2

    def measure(self, sample_us: int, now: int) -> None:
        """Add a round-trip time, as in RFC 6298."""
        if not 0 < sample_us <= ROUND_TRIP_US_MAX:
            return
        self._latest_us, self.sample_at = sample_us, now + SAMPLE_INTERVAL_US
        smoothed = self._smoothed_us or sample_us
        self._variation_us += (abs(sample_us - smoothed) - self._variation_us) >> 2
        self._smoothed_us = smoothed = smoothed + ((sample_us - smoothed) >> 3)
        self.timeout_us = smoothed + 4 * self._variation_us + GRANULARITY_US
        if now >= self._lost_at + LOSSY_US:
            delay = ACK_DELAY_US_MIN + ACK_DELAY_ROUND_TRIPS * smoothed
            self.ack_delay_us = min(delay, ACK_DELAY_US_MAX)
        if now >= self._period_end:
            self._period_end = now + BASE_PERIOD_US
            self._base_us, self._next_base_us = self._next_base_us, ROUND_TRIP_US_MAX
        if sample_us < self._next_base_us:
            self._base_us, self._next_base_us = min(self._base_us, sample_us), sample_us

    def on_delivered(self, size: int, urgent_size: int, sent_at: int, now: int) -> None:
        """Adapt to an acknowledgement for `size` bytes that were sent while the window was in use.

        The peer was asked to acknowledge `urgent_size` of them without delay.
        """
        if sent_at <= self._reduced_at:
            return
        if now - self._train_at > GRANULARITY_US:
            self._train_at, self._train_bytes = now, 0
        self._train_bytes += urgent_size
        if 3 * self._train_bytes > self.window:
            self._aggregated_until = now + 2 * (self._latest_us + QUEUEING_US_MAX)
        if self._is_queue_standing(now):
            self._reduce(now)
        elif self._queueing_us(now) <= QUEUEING_US_MAX // 2:
            growth = max(size // 16, size * SEGMENT_BYTES_MIN // self.window)
            self._resize(self.window + (size if self._is_slow_start else growth))

    def on_lost(self, sent_at: int, now: int) -> None:
        """Shrink the window, at most once per round trip."""
        self._lost_at, self.ack_delay_us, self.reliable_at = now, GRANULARITY_US, now + RELIABLE_US
        if sent_at > self._reduced_at:
            self._reduce(now)

    def _queueing_us(self, now: int) -> int:
        return 0 if now < self._aggregated_until else self._latest_us - self._base_us

    def _is_queue_standing(self, now: int) -> bool:
        return min(self._queueing_us(now), self._smoothed_us - self._base_us) > QUEUEING_US_MAX

    def _reduce(self, now: int) -> None:
        self._reduced_at, self._is_slow_start = now, False
        window = self.window * 2 // 3
        if self._is_queue_standing(now):
            window = min(window, self.window * (self._base_us + QUEUEING_US_MAX) // self._latest_us)
        self._resize(window)

    def _resize(self, window: int) -> None:
        limit = min(BUFFERED_BYTES_MAX + self._base_us * BYTES_PER_US_MAX, WINDOW_BYTES_MAX)
        self.window = window = max(WINDOW_BYTES_MIN, min(window, limit))
        self.segment_bytes = min(window // SEGMENTS_PER_WINDOW, DIRECT_BYTES_MAX - HEADER_BYTES)
