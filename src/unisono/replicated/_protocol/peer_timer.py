"""Measurement of how long peers have been silent while the group was working.

Elapsed time is no evidence against a peer, because a ring that has lost its token delays everyone.
A waiting replica therefore multicasts a probe on each tick, and stops counting until that probe has
been delivered. Compare local health awareness in Dadgar et al., "Lifeguard".
"""


class PeerTimer:
    """A tick counter that pauses while the replica's own probe is in flight."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start a new wait."""
        self.ticks = 0
        self._is_probe_in_flight = False

    def tick(self, limit: int) -> bool:
        """Count a tick, up to `limit`, and return True if the caller must send a probe."""
        if self._is_probe_in_flight or self.ticks >= limit:
            return False
        self.ticks += 1
        # The first tick can follow the start of a wait immediately, even in a healthy cluster.
        self._is_probe_in_flight = 1 < self.ticks < limit
        return self._is_probe_in_flight

    def on_probe(self) -> None:
        """Resume counting, because the group has delivered the probe."""
        self._is_probe_in_flight = False
