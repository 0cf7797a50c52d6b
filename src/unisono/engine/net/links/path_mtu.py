"""Packetization layer path MTU discovery for one link, after RFC 8899.

Frames never exceed a size that a probe has confirmed, or the minimum if none has. A probe counts as
lost only if a heartbeat sent no earlier is answered, so an outage or a paused peer proves nothing.
The size in use is rechecked while traffic flows, to detect black holes. ICMP is ignored, because it
can be forged or filtered. The intervals of the checks are stretched in large clusters.
"""

from typing import Final

from unisono._base.ids import MS, SECOND, Nanos, earliest
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono.engine.limits import PAYLOAD_BYTES_BASE, PAYLOAD_BYTES_MIN, stretch

STEP_BYTES: Final = 16
"""The resolution of the search. Its multiples include 1,472 and suit knet's cipher blocks."""
PROBE_ATTEMPTS: Final = 3
"""The number of lost probes after which a size is too large (MAX_PROBES in RFC 8899)."""
MINIMUM_ATTEMPTS: Final = 10
"""The same for the minimum size, whose failure takes the link down and must not be chance."""
LOSS_PERCENT_PER_ATTEMPT: Final = 5
"""A lossy link gets one more attempt for this much loss, which is no sign of a small MTU."""
REORDER_NS: Final = 50 * MS
"""How long a probe's reply may lag behind that of a heartbeat, in addition to one round trip."""
CHECK_NS: Final = 190 * MS
"""The minimum interval between checks of the size in use, which usually accompany a heartbeat."""
BUSY_CHECK_NS: Final = 250 * MS
"""The maximum interval between checks on a busy link."""
IDLE_POLL_NS: Final = SECOND
"""The maximum time to notice that an idle link is in use again. knet's pings can be much rarer."""
TOO_NARROW_RETRY_NS: Final = SECOND
"""The interval between searches on a path that does not carry the minimum size."""
IDLE_FRAMES_MAX: Final = 2
"""The most frames between pings on an idle link; an idle ring passes its token once a second."""
PLATEAUS: Final = (PAYLOAD_BYTES_MIN, 960, 1_232, 1_452)
"""Sizes that are probed all at once to leave the minimum quickly, like RFC 1191's plateaus."""
IP_HEADERS_BYTES: Final = 48
"""The size of the IPv6 and UDP headers, which `knet_mtu` includes; IPv4 needs 20 bytes less."""


class _Trial:
    """Repeated probes of one size."""

    __slots__ = ("due", "lost", "sent_at", "size")

    def __init__(self, size: int, now: Nanos) -> None:
        self.size = size
        self.lost = 0
        self.sent_at: Nanos | None = None
        self.due: Nanos | None = now
        """When to probe again, or None until a heartbeat has overtaken the last probe."""

    def on_heartbeat_answered(self, sent: Nanos, now: Nanos) -> None:
        if self.due is None and self.sent_at is not None and self.sent_at <= sent:
            self.due = Nanos(now + REORDER_NS + now - sent)

    def is_due(self, now: Nanos) -> bool:
        return self.due is not None and self.due <= now

    def try_again(self, loss_percent: int, now: Nanos) -> bool:
        """Count the last probe as lost, and return True if another should be sent."""
        self.lost += self.sent_at is not None
        self.sent_at, self.due = now, None
        attempts = PROBE_ATTEMPTS if self.size > PAYLOAD_BYTES_MIN else MINIMUM_ATTEMPTS
        return self.lost < attempts + loss_percent // LOSS_PERCENT_PER_ATTEMPT


class PathMtu:
    """Discovers and monitors the largest UDP payload that one link carries."""

    __slots__ = (
        "_cap", "_check", "_check_at", "_confirmed", "_frames", "_guesses", "_high", "_interval_ns",
        "_is_started", "_is_unverified", "_limit", "_loss_percent", "_polled_at", "_search_at",
        "_trial", "has_shrunk", "is_too_narrow", "max_payload", "node_count", "settled",
    )  # fmt: skip

    def __init__(self, *, mtu_bytes: int, interval_ns: int) -> None:
        """Create a stopped search.

        `mtu_bytes` caps the IP packet size, as `knet_mtu` does, unless it is 0. `interval_ns` is
        the time between attempts to raise the size.
        """
        self._configure(mtu_bytes, interval_ns)
        self.node_count = 0
        """The size of the cluster."""
        self._limit = PAYLOAD_BYTES_BASE
        """The largest UDP payload that the interface accepts."""
        self.max_payload = PAYLOAD_BYTES_MIN
        """The largest UDP payload to send."""
        self.settled = 0
        """The result of the last search, or 0."""
        self.is_too_narrow = False
        """Whether heartbeats get through but packets of the minimum size do not."""
        self.has_shrunk = False
        """Whether the size in use has failed its check, and no size has been verified since."""
        self._is_started = False
        self._loss_percent = 0
        """The recent loss among the link's heartbeats."""
        self._frames = 0
        self._polled_at = Nanos(0)
        """When `_frames` was last compared with the number of frames sent."""
        self._reset()

    def _configure(self, mtu_bytes: int, interval_ns: int) -> None:
        self._cap = _clamp(mtu_bytes - IP_HEADERS_BYTES) if mtu_bytes else UDP_PAYLOAD_BYTES_MAX
        self._interval_ns = max(interval_ns, SECOND)

    def _reset(self) -> None:
        self._confirmed = 0
        """The largest size that is known to arrive, or 0."""
        self._high = 0
        """The smallest size that is known or assumed to be too large."""
        self._guesses: list[int] = []
        self._trial: _Trial | None = None
        """The attempt at a larger size."""
        self._search_at: Nanos | None = None
        self._check: _Trial | None = None
        """The check of the size in use."""
        self._check_at: Nanos | None = None
        self._is_unverified = False

    @property
    def ceiling(self) -> int:
        """The largest UDP payload that the interface and the configuration allow."""
        return min(self._limit, self._cap)

    @property
    def deadline(self) -> Nanos | None:
        """When `due_probes` must be called next, or None."""
        search = self._search_at if self._trial is None else self._trial.due
        check = self._check_at if self._check is None else self._check.due
        return earliest(search, check)

    @property
    def is_narrow(self) -> bool:
        """Whether the last search has ended below the ceiling."""
        return self.is_too_narrow or 0 < self.settled < self.ceiling

    @property
    def is_open(self) -> bool:
        """Whether a probe of at least the minimum size has got through."""
        return self._confirmed > 0

    @property
    def is_blocked(self) -> bool:
        """Whether the size in use has failed its check, and no other has got through since."""
        return self.has_shrunk and not self.is_open

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the size in use has succeeded less than twice, or is being checked."""
        return not self._confirmed or self._is_unverified or self._check is not None

    # -- events ------------------------------------------------------------------------------------

    def start(self, now: Nanos) -> None:
        """Start the search from the minimum size, unless it is running."""
        if not self._is_started:
            self._is_started = True
            self._fall_back(now)

    def stop(self) -> None:
        """Stop the search, because the link is down and its path may change."""
        self._is_started = False
        # A multicast uses the smallest size of all its paths, so a dead one must not be too small.
        self.max_payload = min(self.max_payload, PAYLOAD_BYTES_BASE)
        self._reset()

    def restart(self, now: Nanos) -> None:
        """Discard the confirmed size and search again, unless the search is stopped."""
        if self._is_started:
            self._fall_back(now)

    def reconfigure(self, *, mtu_bytes: int, interval_ns: int, now: Nanos) -> None:
        """Apply new settings."""
        self._configure(mtu_bytes, interval_ns)
        self._apply_ceiling(now)

    def limit(self, payload: int, now: Nanos) -> None:
        """Set the largest UDP payload that the interface accepts."""
        if _clamp(payload) != self._limit:
            self._limit = _clamp(payload)
            self._apply_ceiling(now)

    def _apply_ceiling(self, now: Nanos) -> None:
        self.max_payload = min(self.max_payload, self.ceiling)
        self._confirmed = min(self._confirmed, self.ceiling)
        self._check = None
        if self._is_started:
            self._search([self.ceiling], now)

    def answered(self, size: int, now: Nanos) -> None:
        """Record that a probe of `size` bytes was answered."""
        if not self._is_started or not self._confirmed <= size <= self.ceiling:
            return
        self._check = None
        # Confirm a new size again: the probe may have taken another route or been relayed by an
        # attacker.
        self._is_unverified = size > self._confirmed
        self.has_shrunk &= self._is_unverified
        if self._is_unverified:
            self.max_payload = self._confirmed = size
            self.is_too_narrow = False
            self._check_at = self._check_at or Nanos(now + stretch(BUSY_CHECK_NS, self.node_count))
            if self._trial is None or self._trial.size <= size:
                self._next_trial(now)

    def on_heartbeat_answered(self, sent: Nanos, loss_percent: int, now: Nanos) -> None:
        """Prepare to give up on the probes that the heartbeat of time `sent` has overtaken."""
        self._loss_percent = loss_percent
        for trial in (self._trial, self._check):
            if trial is not None:
                trial.on_heartbeat_answered(sent, now)

    # -- probes ------------------------------------------------------------------------------------

    def due_probes(self, frames: int, now: Nanos, *, with_heartbeat: bool) -> list[int]:
        """Return the sizes of the probes to send now, which a heartbeat must accompany.

        `frames` is the total number of frames sent to the peer, and `with_heartbeat` says whether
        a heartbeat is about to be sent anyway.
        """
        # A due timer is never held back, or it would stay due after a reload has added nodes.
        is_due = self._check_at is not None and self._check_at <= now
        is_allowed = now - self._polled_at >= stretch(CHECK_NS, self.node_count)
        if is_due or (with_heartbeat and is_allowed):
            self._start_check(frames, now)
        return self._due_check(now) + self._due_trial(now)

    def _start_check(self, frames: int, now: Nanos) -> None:
        """Check the size in use, unless it is verified and the link has been idle."""
        elapsed = now - self._polled_at
        sent, self._frames, self._polled_at = frames - self._frames, frames, now
        is_busy = sent * CHECK_NS > 2 * IDLE_FRAMES_MAX * elapsed
        interval_ns = stretch(BUSY_CHECK_NS if is_busy else IDLE_POLL_NS, self.node_count)
        self._check_at = Nanos(now + interval_ns) if self._confirmed else None
        if sent > IDLE_FRAMES_MAX or self._is_unverified:
            self.check(now)

    def check(self, now: Nanos) -> None:
        """Check the size in use, unless there is none or a check is running."""
        if self._confirmed and self._check is None:
            self._check = _Trial(self._confirmed, now)

    def _due_check(self, now: Nanos) -> list[int]:
        check = self._check
        if check is None or not check.is_due(now):
            return []
        if check.try_again(self._loss_percent, now):
            return [check.size]
        self.has_shrunk = True
        self._fall_back(now, check.size)
        return []

    def _due_trial(self, now: Nanos) -> list[int]:
        if self._search_at is not None and self._search_at <= now:
            # If the ceiling does not fit, one small step shows whether the path has grown at all.
            step = self._confirmed + STEP_BYTES
            self._search(
                [self.ceiling, step] if self._confirmed else [PAYLOAD_BYTES_MIN, self.ceiling], now
            )
        while (trial := self._trial) is not None and trial.is_due(now):
            if trial.try_again(self._loss_percent, now):
                # The first guess is nearly always right, so the plateaus wait for its failure.
                plateaus = PLATEAUS if trial.lost and not self._confirmed else ()
                return [*(size for size in plateaus if size < trial.size), trial.size]
            self._high = trial.size
            self._next_trial(now)
        return []

    # -- the search --------------------------------------------------------------------------------

    def _fall_back(self, now: Nanos, previous: int = 0) -> None:
        """Use the minimum size until a larger one is confirmed, trying `previous` first."""
        self._reset()
        self.max_payload = PAYLOAD_BYTES_MIN
        self._search([previous, self.ceiling], now)

    def _search(self, guesses: list[int], now: Nanos) -> None:
        """Search for a larger payload, trying `guesses` first and then bisecting."""
        self._guesses = guesses
        self._high = self.ceiling + 1
        self._next_trial(now)

    def _next_trial(self, now: Nanos) -> None:
        """Schedule the next size to probe, or the next search if this one has converged."""
        size = self._next_size()
        self._trial = _Trial(size, now) if size else None
        self._search_at = None
        if not size:
            self.is_too_narrow = not self._confirmed
            self.settled = self._confirmed
            wait = TOO_NARROW_RETRY_NS if self.is_too_narrow else self._interval_ns
            self._search_at = Nanos(now + wait)

    def _next_size(self) -> int:
        low, high = self._confirmed, self._high
        while self._guesses:
            if low < (guess := self._guesses.pop(0)) < high:
                return guess
        if not low:
            return PAYLOAD_BYTES_MIN if high > PAYLOAD_BYTES_MIN else 0
        first, last = low // STEP_BYTES + 1, (high - 1) // STEP_BYTES
        return (first + last) // 2 * STEP_BYTES if first <= last else 0


def _clamp(payload: int) -> int:
    return min(max(payload, PAYLOAD_BYTES_MIN), UDP_PAYLOAD_BYTES_MAX)
