"""Tracks each host's current life, by the local monotonic clock.

`unisono.replication.takeover.evidence` needs to know when that life had begun and when the host was last
alive. The time at which its loss was detected would not do: detection takes seconds, and a host
that is fenced while healthy is often off by then. Daemons therefore send a heartbeat every second.

A heartbeat returns only after the whole ring has received it, so it shows that every node was alive
when it was sent, whether or not that node runs a daemon.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from unisono._base.ids import Nanos


@dataclass(slots=True)
class Life:
    """What is known about the time since a host last booted."""

    incarnation: int
    """The host's latest daemon, or 0."""
    started_at: Nanos
    """When that daemon was first seen."""
    born_at: Nanos
    """The host is not known to have booted after this time."""
    alive_at: Nanos


class Heartbeats:
    """The life of each host. One that has not been observed may have booted at the start."""

    def __init__(self, now: Nanos) -> None:
        self._start = now
        self.lives: dict[int, Life] = {}

    def get(self, node: int) -> Life:
        """Return a host's life."""
        return self.lives.setdefault(node, Life(0, self._start, self._start, self._start))

    def record(self, node: int, now: Nanos) -> None:
        """Record that a host was alive at `now`."""
        life = self.get(node)
        life.alive_at = max(now, life.alive_at)

    def on_return(self, node: int, now: Nanos) -> None:
        """Record that a host may have booted unobserved, at any time until `now`."""
        self.get(node).born_at = now
        self.record(node, now)

    def on_heartbeat(self, nodes: Iterable[int], daemons: Collection[int], sent_at: Nanos) -> None:
        """Record that a heartbeat has passed `nodes`, of which `daemons` are present."""
        for node in nodes:
            self.record(node, sent_at)
            if node in daemons and (life := self.get(node)).born_at < sent_at:
                life.born_at = life.started_at  # no daemon survives a reboot

    def on_incarnation(self, node: int, incarnation: int, now: Nanos) -> None:
        """Note a host's latest daemon. An unfamiliar one may have been running until now."""
        if self.get(node).incarnation != incarnation:
            self.lives[node] = Life(incarnation, now, now, now)
