"""Deciding when to act on a selection, and keeping the record of what was decided.

Keeping a non-member out costs nothing, so it happens immediately. Removing a member must be right.
Following Rapid (Suresh et al., USENIX ATC 2018), it needs the evidence of several observers, and
waits until that evidence has stopped changing.
"""

from collections.abc import Mapping
from typing import Final

from unisono._base.ids import Nanos, NodeId
from unisono._engine.net.health.peer import PeerHealth
from unisono._engine.net.health.reports import Report, Verdict
from unisono._engine.net.health.selection import Selection
from unisono._engine.net.health.timing import NEVER, Timing

BACKUP_GRACES: Final = 3
"""How many grace periods a node that is not the arbiter waits, in case the arbiter does not act."""


class Exclusions:
    """The peers that this node keeps out of its ring."""

    __slots__ = (
        "_me", "_peers", "_wanted_since", "decided", "due_at", "effective", "expelled_by",
        "members", "settled_at",
    )  # fmt: skip

    def __init__(self, me: NodeId, peers: Mapping[NodeId, PeerHealth]) -> None:
        self._me = me
        self._peers = peers
        self._wanted_since: dict[NodeId, Nanos] = {}
        """Since when the selection has left out each live member."""
        self.members: frozenset[NodeId] = frozenset()
        """The members of the current ring."""
        self.decided: frozenset[NodeId] = frozenset()
        """The peers excluded on this node's own judgement, which it reports."""
        self.effective: frozenset[NodeId] = frozenset()
        """`decided`, plus the peers excluded to match the decisions of others.

        These are not reported, or two nodes could uphold each other's decision forever.
        """
        self.expelled_by: NodeId | None = None
        """A member of the main ring that has excluded this node."""
        self.settled_at = Nanos(0)
        """The time until which the reports may still describe an outage that has just ended."""
        self.due_at = NEVER
        """When the next member is to be removed if nothing changes."""

    def update(
        self, selection: Selection, reports: Mapping[NodeId, Report], timing: Timing, now: Nanos
    ) -> None:
        """Recompute `decided` and `effective`."""
        unwanted = selection.live - selection.group
        if selection.is_quorate and self._me not in selection.best:
            unwanted -= selection.best  # only the main ring decides who leaves it
        self._wanted_since = {node: self._wanted_since.get(node, now) for node in sorted(unwanted)}
        missing = [n for n, p in self._peers.items() if n not in selection.live and not p.is_unseen]
        times = {n: self._removal_time(n, selection, timing) for n in (*unwanted, *missing)}
        self.decided = frozenset(node for node, time in times.items() if time <= now)
        self.due_at = min((time for time in times.values() if time > now), default=NEVER)
        adopted = self._adopt(selection, reports)
        self.effective = self.decided.union(adopted & self._peers.keys())

    def compensate_pause(self, timing: Timing, now: Nanos) -> None:
        """Postpone all removals, because newer reports may be waiting to be read."""
        self.settled_at = Nanos(max(self.settled_at, now + timing.probe_ns))

    def _removal_time(self, node: NodeId, selection: Selection, timing: Timing) -> Nanos:
        peer = self._peers[node]
        if node not in self.members or node in self.effective:
            return Nanos(0)
        if node in selection.live:
            is_first = selection.is_quorate and selection.is_arbiter
            wait_ns = timing.grace_ns * (1 if is_first else BACKUP_GRACES)
            if is_first and timing.is_fast and selection.is_conclusive(node):
                wait_ns = 0  # every node has spoken, so there is nothing to wait for
            return Nanos(max(self._wanted_since[node] + wait_ns, self.settled_at))
        if peer.state is Verdict.ABSENT:
            return Nanos(0)
        if not timing.is_fast and peer.state is not Verdict.NARROW:  # a pause cannot cause that
            return NEVER
        # A node without witnesses is probably the one that is cut off, or the whole network is
        # down. It gives up its quorum one timeout after the others may have moved on.
        alone_at = Nanos(peer.since + timing.timeout_ns)
        return min(alone_at, self.settled_at) if selection.is_corroborated(node) else alone_at

    def _adopt(self, selection: Selection, reports: Mapping[NodeId, Report]) -> set[NodeId]:
        """Return the nodes that we cannot share a ring with, given the others' decisions."""
        adopted: set[NodeId] = set()
        self.expelled_by = None
        for author in sorted(selection.live.intersection(reports) - {self._me}):
            excluded, is_authority = reports[author].excluded, author in selection.authorities
            if self._me not in excluded:
                if is_authority and author in selection.group:
                    adopted |= excluded
            elif is_authority:
                self.expelled_by = self.expelled_by or author
                adopted |= self._peers.keys() - excluded
            else:
                adopted.add(author)
        return adopted
