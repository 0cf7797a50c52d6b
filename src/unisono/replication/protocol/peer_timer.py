"""Measurement of how long peers have been silent while the group was working.

Elapsed time is no evidence against a peer, because a ring that has lost its token delays everyone.
A waiting replica therefore multicasts a probe on each tick, and stops counting until that probe has
been delivered. Compare local health awareness in Dadgar et al., "Lifeguard".
"""


class PeerTimer:
    """A tick counter that pauses while the replica's own probe is in flight."""

    def __init__(self, timeout_ticks: int) -> None:
        self._timeout_ticks = timeout_ticks
        self.reset()

    @property
    def has_expired(self) -> bool:
        """Whether the peers have had the full timeout in which to respond."""
        return self._ticks >= self._timeout_ticks

    def reset(self) -> None:
        """Start a new wait."""
        self._ticks = 0
        self._is_probe_in_flight = False

    def tick(self) -> bool:
        """Count a tick, and return True if the caller must send a probe."""
        if self._is_probe_in_flight or self.has_expired:
            return False
        self._ticks += 1
        # The first tick can follow the start of a wait immediately, even in a healthy cluster.
        self._is_probe_in_flight = self._ticks > 1 and not self.has_expired
        return self._is_probe_in_flight

    def on_probe(self) -> None:
        """Resume counting, because the group has delivered the probe."""
        self._is_probe_in_flight = False
