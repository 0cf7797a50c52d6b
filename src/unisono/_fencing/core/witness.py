"""Tracks the hosts for which this daemon's records cannot have missed the start of a VM.

The libvirt hook lets a VM start only after every daemon in a quorate group has recorded it. The
records are in memory, however, and whoever is present forms the group. A daemon that was away may
therefore hold the only surviving records, and they may be out of date. A daemon relies on the hook
of an absent host only if it has been in the majority ever since it last heard from that host, or if
a daemon for which this holds says so.
"""

from collections.abc import Collection, Iterable


class Witness:
    """The set of hosts whose records are known to be complete."""

    def __init__(self) -> None:
        self.nodes: set[int] = set()
        self.cluster_size = 0
        """The number of configured nodes, or 0 if a majority does not exclude other quorums."""

    def add(self, nodes: Iterable[int]) -> None:
        """Record that nothing has been missed from these hosts so far."""
        self.nodes.update(nodes)

    def is_majority(self, nodes: Collection[int]) -> bool:
        """Return True if no quorum can exist without one of `nodes`."""
        return 0 < self.cluster_size < 2 * len(nodes)

    def on_partition(self, remaining: Collection[int]) -> None:
        """Record that daemons may be running outside `remaining`, the nodes that stayed with us."""
        if not self.is_majority(remaining):
            self.reset()

    def reset(self) -> None:
        """Record that other daemons may have formed a quorate group without this one."""
        self.nodes.clear()
