"""Path MTU discovery for one link, after RFC 8899 and knet's pmtud.

A size is considered too large only if smaller pings sent after it are answered. ICMP is ignored,
because it can be forged. The size in use is rechecked periodically to detect black holes.
"""

from typing import Final

from unisono._base.ids import SECOND, Nanos
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._engine.limits import SECURE_PAYLOAD_BYTES_FLOOR, SECURE_PAYLOAD_BYTES_MIN

STEP_BYTES: Final = 16
"""The resolution of the search."""
PROBE_ATTEMPTS: Final = 3
"""The number of lost probes after which a size is too large (MAX_PROBES in RFC 8899)."""
CHECKS_LOST_MAX: Final = 2
"""The number of consecutive lost checks of the current size that indicates a black hole."""
IP_HEADERS_BYTES: Final = 48
"""The size of the IPv6 and UDP headers, which `knet_mtu` includes; IPv4 needs 20 bytes less."""


class PathMtu:
    """Discovers and monitors the largest UDP payload that one link carries."""

    __slots__ = (
        "_attempts", "_check_at", "_fixed", "_guesses", "_high", "_interval_ns", "_is_unverified",
        "_last_attempt_at", "_limit", "_lost", "_next_at", "_size", "_started", "_wait_ns",
        "max_payload",
    )  # fmt: skip

    def __init__(self, *, mtu_bytes: int, interval_ns: int, wait_ns: int) -> None:
        """Create a stopped search.

        `mtu_bytes` is a fixed IP packet size as in `knet_mtu`, or 0 to probe. `wait_ns` is the
        interval between attempts.
        """
        self._configure(mtu_bytes, interval_ns)
        self._wait_ns = wait_ns
        self._limit = 0
        """The largest UDP payload that the interface accepts, or 0 if unknown."""
        self.max_payload = self._base
        """The largest UDP payload that is known to arrive."""
        self._started = False
        self._reset_search()

    def _configure(self, mtu_bytes: int, interval_ns: int) -> None:
        self._fixed = _clamp(mtu_bytes - IP_HEADERS_BYTES) if mtu_bytes else 0
        self._interval_ns = max(interval_ns, SECOND)

    def reconfigure(self, *, mtu_bytes: int, interval_ns: int, now: Nanos) -> None:
        """Apply new settings and restart the search."""
        self._configure(mtu_bytes, interval_ns)
        was_started = self._started
        self.stop()
        if was_started:
            self.start(now)

    def _reset_search(self) -> None:
        """Clear the search state."""
        self._guesses: list[int] = []
        self._high = 0
        """The smallest size that is known or assumed to be too large."""
        self._size = 0
        """The size being probed, or 0."""
        self._attempts = 0
        self._last_attempt_at = Nanos(0)
        self._next_at: Nanos | None = None
        self._check_at: Nanos | None = None
        """When the outstanding check of `max_payload` was sent, or None."""
        self._lost = 0
        self._is_unverified = False

    @property
    def _base(self) -> int:
        """The payload size that is assumed to work without probing."""
        return min(self._fixed or SECURE_PAYLOAD_BYTES_MIN, self._limit or UDP_PAYLOAD_BYTES_MAX)

    @property
    def deadline(self) -> Nanos | None:
        """When the next probe is due, or None."""
        return self._next_at

    @property
    def is_narrow(self) -> bool:
        """Whether packets of the interface's size are wanted, but not known to arrive."""
        return not self._fixed and self.max_payload < self._limit

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the current size has succeeded only once, or its last check is unanswered."""
        return self._check_at is not None or self._lost > 0 or self._is_unverified

    # -- events ------------------------------------------------------------------------------------

    def start(self, now: Nanos) -> None:
        """Start the search, now that the link is up."""
        self._started = True
        self._search([self._limit], now)

    def stop(self) -> None:
        """Stop the search and fall back to the base size, since the path may change while down."""
        self._started = False
        self.max_payload = self._base
        self._reset_search()

    def limit(self, payload: int, now: Nanos) -> None:
        """Set the largest UDP payload that the interface accepts."""
        limit = _clamp(payload)
        if limit == self._limit:
            return
        self._limit = limit
        self.max_payload = self._base if self._fixed else min(self.max_payload, limit)
        if self._started:
            self._search([limit], now)

    def answered(self, size: int, now: Nanos) -> None:
        """Record that a probe of `size` bytes was answered."""
        if size == self.max_payload:
            self._check_at, self._lost, self._is_unverified = None, 0, False
        if self.max_payload < size <= self._limit and not self._fixed and self._started:
            self.max_payload = size
            # Confirm it again: one probe may have taken another route or been relayed by an
            # attacker.
            self._check_at, self._lost, self._is_unverified = None, 0, True
            self._choose(now)

    def on_heartbeat_answered(self, sent: Nanos, now: Nanos) -> None:
        """Treat probes sent before the answered heartbeat of time `sent` as lost."""
        # Allow half an interval, so that reordering is not mistaken for loss.
        before = sent - self._wait_ns // 2
        if self._size and self._attempts == PROBE_ATTEMPTS and self._last_attempt_at <= before:
            self._high = self._size
            self._choose(now)
        if self._check_at is not None and self._check_at <= before:
            self._check_at = None
            self._lost += 1
            if self._lost == CHECKS_LOST_MAX:
                previous, self.max_payload = self.max_payload, self._base
                self._is_unverified = False
                self._search([previous, self._limit], now)

    # -- probes ------------------------------------------------------------------------------------

    def probe(self, now: Nanos) -> int:
        """Return the size of the probe to send now, or 0 if none is due."""
        if self._next_at is None or now < self._next_at:
            return 0
        if not self._size:
            # If the limit does not fit, one small step shows whether the path has grown at all.
            self._search([self._limit, self.max_payload + STEP_BYTES], now)
            if not self._size:
                return 0
        self._attempts += 1
        self._last_attempt_at = now
        self._next_at = Nanos(now + self._wait_ns) if self._attempts < PROBE_ATTEMPTS else None
        return self._size

    def check(self, now: Nanos) -> int:
        """Return the size of a probe that rechecks the current payload, or 0 if none is needed."""
        if self._fixed or not self._started or self.max_payload <= self._base:
            return 0
        self._check_at = now
        return self.max_payload

    # -- the search --------------------------------------------------------------------------------

    def _search(self, guesses: list[int], now: Nanos) -> None:
        """Search for a larger payload, trying `guesses` first and then bisecting."""
        self._check_at, self._lost = None, 0
        self._guesses = guesses
        self._high = self._limit + 1
        self._choose(now)

    def _choose(self, now: Nanos) -> None:
        """Schedule the next size to probe, or the next search if this one has converged."""
        self._attempts = 0
        self._size = 0
        if self._fixed or not self._limit:
            self._next_at = None
            return
        while self._guesses and not self._size:
            guess = self._guesses.pop(0)
            if self.max_payload < guess < self._high:
                self._size = guess
        if not self._size and self._high - self.max_payload > STEP_BYTES:
            self._size = (self.max_payload + self._high) // 2
        self._next_at = now if self._size else Nanos(now + self._interval_ns)


def _clamp(payload: int) -> int:
    return min(max(payload, SECURE_PAYLOAD_BYTES_FLOOR), UDP_PAYLOAD_BYTES_MAX)
