"""Evidence that a replica's disk still works.

A new view relies on the replicas that report to store its record, and may make them voters.
Storing a promise normally shows that they can. A replica that has stored promises in advance must
instead have completed a write recently, or it would keep reporting while its disk hangs.
"""

from unisono.replicated._log.protocol.settings import Tuning


class DiskMonitor:
    """A failure detector that expects each write to take about as long as the previous one."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._write_ticks = 0
        self._remaining_ticks = 0

    @property
    def is_slow(self) -> bool:
        """Whether the last write was slow, and is recent enough to show that the disk works."""
        return self._remaining_ticks > 0

    def tick(self) -> None:
        """Count a tick."""
        self._write_ticks += 1
        self._remaining_ticks = max(self._remaining_ticks - 1, 0)

    def on_write_started(self) -> None:
        """Start timing a write."""
        self._write_ticks = 0

    def on_write_completed(self) -> None:
        """Trust a slow disk for as long as the write took, plus a margin."""
        timeout = self._tuning.eviction_ticks
        # A promise may queue behind another write. Both must fit well within the timeout.
        if 3 * self._write_ticks < timeout:
            self._remaining_ticks = 0
        else:
            self._remaining_ticks = min(self._write_ticks + timeout, self._tuning.backoff_ticks_max)
