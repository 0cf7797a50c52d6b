"""The two clocks of the replicated state.

Both start at the wall clock of the node that creates the state, and then advance with the monotonic
clock, so setting a system clock while the cluster is serving never expires anything.

* The *cluster time* stamps operations and measures retention and timeouts. It stands still while
  the cluster cannot serve, so that an outage does not use up the time that clients have to return.
* The *steady time* also counts outages. Sections expire by it, because a client has chosen the
  moment at which their data stops being valid.

A daemon that was away on its own catches up from the operations of the others.
"""

from typing import Final

from unisono._base.ids import SECOND

CLOCK_TOLERANCE_NS: Final = SECOND
"""Shorter outages and smaller differences between wall clocks are ignored."""
_SKEW_TOLERANCE_NS: Final = SECOND // 100


class ClusterClock:
    """A local estimate of one of the replicated state's clocks."""

    __slots__ = ("_offset", "_paused_at", "_skew")

    def __init__(self, wall: int, monotonic: int) -> None:
        self._offset = wall - monotonic
        self._paused_at: int | None = None
        self._skew = 0
        """How far the cluster time is ahead of the local wall clock, within the tolerance."""

    def read(self, monotonic: int) -> int:
        """Return the cluster time that corresponds to a monotonic time."""
        return self._offset + (monotonic if self._paused_at is None else self._paused_at)

    def pause(self, monotonic: int) -> None:
        """Stop the clock. This is idempotent."""
        if self._paused_at is None:
            self._paused_at = monotonic

    def resume(self, monotonic: int) -> None:
        """Let the clock continue from where it was stopped. This is idempotent."""
        self._offset, self._paused_at = self.read(monotonic) - monotonic, None

    def follow(self, cluster_time: int, monotonic: int) -> None:
        """Advance the clock if the state's time is ahead of it."""
        self._offset += max(0, cluster_time - self.read(monotonic))

    def adopt(self, cluster_time: int, monotonic: int) -> None:
        """Set the clock to the time of a state that was loaded or received from another node."""
        self._offset += cluster_time - self.read(monotonic)

    def convert(self, time: int, wall: int, monotonic: int) -> int:
        """Convert a local wall-clock time to this clock's time.

        The two clocks are not read at the same instant. That jitter is ignored, so that equal
        times remain equal, for example a section's expiration and the limit of an iteration.
        """
        skew = self.read(monotonic) - wall
        if abs(skew - self._skew) > _SKEW_TOLERANCE_NS:
            self._skew = skew
        return time + self._skew
