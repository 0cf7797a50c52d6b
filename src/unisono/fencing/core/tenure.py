"""Decides how far this host may rely on its table of owners.

A host acquires a VM by a *write*, which the VM's holders and a quorum of hosts sync to disk. A
quorum is more than half of the hosts, or all that are not out. The table is therefore complete

* for one VM, on a host that has held that VM ever since it acquired it in its current boot;
* for all VMs, in an *informed* group, which intersects every such quorum (Gifford, "Weighted Voting
  for Replicated Data", 1979).

The ring's quorum cannot replace this. Nodes without a daemon and quorum devices vote but store
nothing, and with `two_node` both halves have it.
"""

from collections.abc import Collection, Mapping, Set
from dataclasses import dataclass, field
from typing import Final

from unisono._base.ids import Nanos
from unisono.fencing.core.operations import Standing
from unisono.fencing.core.records import HostRecord

PAIR: Final = 2
"""With at most this many hosts, no majority excludes this one."""


@dataclass(slots=True)
class Tenure:
    """What this host knows because it has not been powered off. It survives the daemon."""

    standing: Standing = Standing.BLANK
    held: set[str] = field(default_factory=set)
    """The VMs that it has run or acquired in this boot, and has been a holder of ever since."""
    doubted_at: Nanos | None = None
    """The last time at which hosts that are out may have returned unobserved, or None
    if this host has been informed since.
    """
    reconfirmed: set[int] = field(default_factory=set)
    """The hosts that are known to have been out since that time."""

    def after_reboot(self, now: Nanos) -> "Tenure":
        """Return what remains if the host may have been fenced."""
        is_blank = self.standing is Standing.BLANK
        return Tenure(Standing.BLANK if is_blank else Standing.STALE, doubted_at=now)

    def on_lapse(self, others: Mapping[int, HostRecord], now: Nanos) -> None:
        """Record that the other hosts may have had quorum without this one."""
        if len(others) >= PAIR and self.find_out(others) != others.keys():
            self.doubted_at, self.reconfirmed = now, set()

    def doubts(self, host: HostRecord) -> bool:
        """Return True if the host may have returned without this one's knowledge."""
        return self.doubted_at is not None and host.node not in self.reconfirmed

    def find_out(self, hosts: Mapping[int, HostRecord]) -> set[int]:
        """Return the hosts that are certainly still fenced, retired or resigned."""
        return {node for node, host in hosts.items() if host.is_out and not self.doubts(host)}

    def is_write_quorum(self, nodes: Set[int], hosts: Mapping[int, HostRecord]) -> bool:
        """Return True if every informed group will know what `nodes` have stored."""
        return is_majority(nodes, hosts) or hosts.keys() <= nodes | self.find_out(hosts)

    def is_read_quorum(self, nodes: Set[int], hosts: Mapping[int, HostRecord]) -> bool:
        """Return True if the tables of `nodes` together contain every write.

        Half of the hosts intersect every majority. A smaller quorum leaves out only hosts that are
        not current, and that learn of its writes before they are current again.
        """
        standings = [hosts[node].standing for node in hosts.keys() & nodes]
        intact = len(standings) - standings.count(Standing.BLANK)
        is_half = 2 * intact >= len(hosts) and Standing.CURRENT in standings
        return is_half or hosts.keys() <= nodes | self.find_out(hosts)


def is_majority(nodes: Collection[int], hosts: Collection[int]) -> bool:
    """Return True if `nodes` include more than half of `hosts`."""
    return 2 * sum(node in hosts for node in nodes) > len(hosts)
