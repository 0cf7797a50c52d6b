"""Tracks when each host was last known to be alive, by the local wall clock.

A cluster manager records when it fenced a host. That entry proves a lost host to be off only if the
host has been silent since; otherwise the host has restarted or the fencing failed. The manager
knows nothing of our total order, so each host compares two readings of its own clock: the time of
the entry and the time of the last heartbeat.

The time at which the loss was detected would not do: detection takes seconds, and a host that is
fenced while healthy is often off by then. Daemons therefore send a heartbeat every second.

A heartbeat returns only after the whole ring has received it, so it shows that every node was alive
when it was sent, whether or not that node runs a daemon.

Recorded times never decrease, even if the clock is set back.
"""

from collections.abc import Iterable

from unisono._base.ids import SECOND, Nanos


class Heartbeats:
    """When each host was last known to be alive, as wall-clock time in nanoseconds."""

    def __init__(self, now: Nanos) -> None:
        self._start = now
        self._last: dict[int, Nanos] = {}
        self._incarnations: dict[int, int] = {}

    def get(self, node: int) -> Nanos:
        """Return when a host was last known to be alive, or else the start of observation."""
        return self._last.get(node, self._start)

    def record(self, node: int, now: Nanos) -> None:
        """Record that a host was alive at `now`."""
        self._last[node] = max(now, self.get(node))

    def record_past_fencing(self, node: int, fenced_seconds: float | None) -> None:
        """Invalidate a fencing that predates the host's daemon, whichever clock dated it."""
        if fenced_seconds is not None:
            self.record(node, Nanos(int(fenced_seconds * SECOND)))

    def on_heartbeat(self, nodes: Iterable[int], sent_at: Nanos) -> None:
        """Record that a heartbeat has passed `nodes`. Pacemaker rounds down to whole seconds."""
        for node in nodes:
            self.record(node, Nanos(sent_at - SECOND))

    def on_incarnation(self, node: int, incarnation: int, now: Nanos) -> None:
        """Note a host's latest daemon. An unfamiliar one may have been running until now."""
        if self._incarnations.get(node, 0) != incarnation:
            self._incarnations[node] = incarnation
            self.record(node, now)

    def resume(self, node: int, incarnation: int, alive_at: Nanos) -> None:
        """Continue from what an earlier daemon on this host has observed."""
        self._incarnations[node], self._last[node] = incarnation, alive_at


def is_after_heartbeat(fenced_seconds: float, heartbeat: Nanos) -> bool:
    """Return True if a fencing completed after the given heartbeat."""
    return fenced_seconds * SECOND > heartbeat
