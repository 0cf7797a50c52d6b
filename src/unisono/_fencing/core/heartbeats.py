"""Tracks when each host was last known to be alive, by the local wall clock.

A cluster manager records when it fenced a host. That entry proves a lost host to be off only if the
host has been silent since; otherwise the host has restarted or the fencing failed. The manager
knows nothing of our total order, so each host compares two readings of its own clock: the time of
the entry and the time of the last heartbeat.

The time at which the loss was detected would not do: detection takes seconds, and a host that is
fenced while healthy is often off by then. Daemons therefore send a heartbeat every second.

For the same reason, the time at which a message commits says nothing by itself. If its sender dies
while it is in flight, it commits only after the loss has been detected. A daemon waits for each
heartbeat to commit before it sends the next, so a heartbeat counts once its successor has arrived.

Recorded times never decrease, even if the clock is set back.
"""

from collections.abc import Iterable

from unisono._base.ids import SECOND, Nanos


class Heartbeats:
    """When each host was last known to be alive, as wall-clock time in nanoseconds."""

    def __init__(self, now: Nanos) -> None:
        self._start = now
        self._last: dict[int, Nanos] = {}
        self._latest_commit: dict[int, Nanos] = {}
        """When each host's latest heartbeat committed, which the host may not have lived to see."""
        self._ring: frozenset[int] = frozenset()
        self._daemons: frozenset[int] = frozenset()
        self._failed: frozenset[int] = frozenset()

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

    def on_heartbeat(self, node: int, now: Nanos) -> None:
        """Handle a committed heartbeat, which shows that its sender outlived the previous one."""
        if node in self._latest_commit:
            self.record(node, self._latest_commit[node])
        self._latest_commit[node] = now

    def on_view(self, daemons: Iterable[int], failed: Iterable[int], now: Nanos) -> None:
        """Install a new view. `failed` lists the daemons that left because their node went down."""
        previous, self._daemons = self._daemons, frozenset(daemons)
        self._failed |= frozenset(failed)
        # A view that only reports a change of quorum may still list hosts that have died.
        for node in self._daemons - (previous - self._failed):
            self.record(node, now)

    def on_ring(self, nodes: Iterable[int], now: Nanos) -> None:
        """Install a new ring. A node without a daemon counts as alive while it is in the ring."""
        previous, self._ring = self._ring, frozenset(nodes)
        for node in (previous | self._ring) - self._daemons - (self._failed - self._ring):
            self.record(node, now)
        self._failed = frozenset()

    def on_gap(self, now: Nanos) -> None:
        """Treat every host as alive at `now`, because heartbeats may have been missed."""
        self._start = max(now, self._start)
        for node in self._last:
            self.record(node, now)


def is_after_heartbeat(fenced_seconds: float, heartbeat: Nanos) -> bool:
    """Return True if a fencing completed after the given heartbeat."""
    return fenced_seconds * SECOND > heartbeat
