"""Measurement of how well a peer answers: its round-trip time, packet loss and stalls."""

from collections import deque
from math import ceil
from typing import Final

from unisono._base.ids import Nanos
from unisono._engine.net.health.reports import Verdict
from unisono._engine.net.health.timing import Timing
from unisono._engine.net.links.loss import LossWindow

ROUND_TRIPS: Final = 8
"""The number of samples whose minimum is taken as the path's round-trip time."""
PINGS: Final = 64
"""The number of pings in the loss window."""
PINGS_MIN: Final = 24
LOSSY: Final = 0.17
"""The round-trip loss at which a peer becomes lossy. It recovers at half of that."""
STALL_WINDOW_TIMEOUTS: Final = 6
STUTTERING: Final = 0.4
"""The share of the window that a stuttering peer spends in stalls. It recovers at half of that."""


class Quality:
    """Recent measurements for one peer, over whichever of its links answers first."""

    __slots__ = (
        "_bad_since", "_loss", "_loss_end", "_outage_end", "_pauses", "_peaks",
        "_round_trips", "_stalls", "degradation", "severity",
    )  # fmt: skip

    def __init__(self) -> None:
        self._round_trips: deque[int] = deque(maxlen=ROUND_TRIPS)
        self._loss = LossWindow(PINGS)
        self._loss_end = Nanos(0)
        """The time up to which loss is known, or in a flapping path expected, to continue."""
        self._outage_end: Nanos | None = None
        """When the last long outage ended."""
        self._pauses: deque[tuple[Nanos, Nanos]] = deque(maxlen=2)
        """The start and the end of the last long pauses, under Corosync's timers."""
        self._stalls: deque[tuple[Nanos, int]] = deque()
        """The end and the length of each recent stall."""
        self._bad_since: dict[Verdict, Nanos] = {}
        self._peaks: dict[Verdict, list[tuple[float, Nanos]]] = {}
        """A sliding maximum of each severity while it is bad: falling values, and their expiry."""
        self.severity = {Verdict.SLOW: 0.0, Verdict.LOSSY: 0.0, Verdict.STUTTERING: 0.0}
        """Each measurement as a multiple of the threshold at which it degrades the peer."""
        self.degradation: Verdict | None = None

    @property
    def round_trip_ns(self) -> int:
        """The delay of the path itself, without queueing and stalls."""
        return min(self._round_trips, default=0)

    @property
    def needs_observation(self) -> bool:
        """Whether something is amiss, so that pings must continue while the ring is idle."""
        return bool(self._bad_since or self._stalls) or self.severity[Verdict.LOSSY] > 0.25

    @property
    def is_losing_packets(self) -> bool:
        """Whether the loss is at least halfway to making the peer lossy."""
        return 2 * self.severity[Verdict.LOSSY] >= 1

    def baseline(self, kind: Verdict, now: Nanos) -> float:
        """Return the severity against which another peer is judged.

        It errs on the high side, because a fault that affects all peers shows up in one of them
        first, and in one of them last.
        """
        sampling_error = 1 / PINGS_MIN / LOSSY if kind is Verdict.LOSSY else 0.0
        return self._peak(kind, now) + sampling_error

    def _peak(self, kind: Verdict, now: Nanos) -> float:
        peaks = (severity for severity, until in self._peaks.get(kind, ()) if now < until)
        return max(self.severity[kind], next(peaks, 0.0))

    def _record_peak(self, kind: Verdict, timing: Timing, now: Nanos) -> None:
        latest = self.severity[kind]
        higher = [
            (severity, until)
            for severity, until in self._peaks.get(kind, ())
            if severity > latest and now < until
        ]
        self._peaks[kind] = [*higher, (latest, Nanos(now + PINGS * timing.heartbeat_ns))]

    def on_ping(self, now: Nanos) -> None:
        """Record a ping that was sent over all links."""
        self._loss.sent(now)

    def on_pong(self, sent: Nanos, round_trip_ns: int | None, timing: Timing) -> None:
        """Record an answer. The round trip is None if a pause of this process distorted it."""
        if self._loss.awaits(sent):
            self._update_loss(sent, timing)
        if round_trip_ns is not None:
            self._round_trips.append(round_trip_ns)

    def _update_loss(self, sent: Nanos, timing: Timing) -> None:
        loss = self._loss
        missed = loss.overtaken_by(sent)
        is_outage = loss.is_outage(missed)
        is_excused = is_outage and not self._record_outage(Nanos(missed[0]), sent, timing)
        loss.answered(sent, ends_outage=is_excused)
        if missed and not is_excused:
            # A flapping path has failed twice already, which is evidence enough.
            margin_ns = 2 * timing.sustain_ns if is_outage else 0
            self._loss_end = Nanos(max(self._loss_end, sent + margin_ns))
        if loss.streak == PINGS_MIN:  # the loss is over, so do not wait for the window to pass
            loss.discard_losses()

    def _record_outage(self, start: Nanos, end: Nanos, timing: Timing) -> bool:
        """Return True if the path is flapping, in which case the outage counts as loss.

        This concerns outages that are too short for Corosync's timers, but long enough for libknet
        to take a link down. A pause is not one of them, since its pings are answered in the end.
        """
        if timing.is_fast or end - start < timing.slow_ns:
            return False
        previous, self._outage_end = self._outage_end, end
        return previous is not None and start - previous < timing.timeout_ns

    def on_stall(self, length_ns: int, now: Nanos) -> None:
        """Record that the peer has just answered after a stall."""
        self._stalls.append((now, length_ns))

    def on_pause(self, start: Nanos, end: Nanos) -> None:
        """Record a pause that was long enough for libknet to take a link down."""
        self._pauses.append((start, end))

    def on_ring_reformed(self, timing: Timing, now: Nanos) -> None:
        """Count the peer as stuttering if it has broken the ring by pausing twice in a row.

        The time between the pauses is too short for libknet to bring a link up again. Corosync
        therefore sees a single pause, and excludes the peer too.
        """
        if len(self._pauses) < 2:
            return
        (_, previous_end), (start, end) = self._pauses
        if start - previous_end < timing.slow_ns and now - end < timing.suspect_ns:
            self._stalls += [(now, timing.timeout_ns)] * ceil(STUTTERING * STALL_WINDOW_TIMEOUTS)
            self.update(timing, now)

    def update(self, timing: Timing, now: Nanos) -> None:
        """Recompute `severity` and `degradation`."""
        window_ns = STALL_WINDOW_TIMEOUTS * timing.timeout_ns
        while self._stalls and self._stalls[0][0] < now - window_ns:
            self._stalls.popleft()
        # One long stall is a pause rather than stuttering.
        stalled_ns = sum(min(length, timing.timeout_ns) for _, length in self._stalls)
        self.severity = {
            Verdict.SLOW: self.round_trip_ns / timing.slow_ns,
            Verdict.LOSSY: self._loss.lost / max(self._loss.samples, PINGS_MIN) / LOSSY,
            Verdict.STUTTERING: stalled_ns / window_ns / STUTTERING,
        }
        self._bad_since = {
            kind: self._bad_since.get(kind, now)
            for kind, severity in self.severity.items()
            if severity >= (0.5 if kind is self.degradation else 1)
        }
        for kind in self._bad_since:
            self._record_peak(kind, timing, now)
        sustained = (kind for kind in self._bad_since if self._is_sustained(kind, timing, now))
        self.degradation = next(sustained, None)

    def _is_sustained(self, kind: Verdict, timing: Timing, now: Nanos) -> bool:
        """Return True if a measurement has been above its threshold for long enough to count."""
        since = self._bad_since[kind]
        if kind is Verdict.STUTTERING or kind is self.degradation:
            return True
        if kind is Verdict.SLOW:
            return now - since >= timing.sustain_ns
        # A burst of loss stays in the window long after it has ended, and that time must not count.
        lasted_ns = self._loss_end - since
        if not timing.is_fast:
            return lasted_ns >= timing.sustain_ns
        # Heavier loss is less likely to be chance, and stalls the ring while we wait.
        return lasted_ns >= timing.sustain_ns / self.severity[kind]
