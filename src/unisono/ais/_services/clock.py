"""The cluster time with which a daemon stamps its operations.

Only the node that creates a new state reads its wall clock, and only once. After that the time
advances with the monotonic clock, so setting a system clock never expires anything.
"""


class ClusterClock:
    """A local estimate of the replicated state's current time."""

    __slots__ = ("_offset",)

    def __init__(self, wall: int, monotonic: int) -> None:
        self._offset = wall - monotonic

    def read(self, monotonic: int) -> int:
        """Return the cluster time that corresponds to a monotonic time."""
        return monotonic + self._offset

    def follow(self, cluster_time: int, monotonic: int) -> None:
        """Advance the clock if the state's time is ahead of it."""
        self._offset = max(self._offset, cluster_time - monotonic)

    def adopt(self, cluster_time: int, monotonic: int) -> None:
        """Set the clock to the time of a state received from another node."""
        self._offset = cluster_time - monotonic

    def convert(self, time: int, wall: int, monotonic: int) -> int:
        """Convert a local wall-clock time to cluster time."""
        return time - wall + self.read(monotonic)
