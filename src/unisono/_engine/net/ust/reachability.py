"""Handling of partial partitions, in which some pairs of nodes cannot communicate.

Nodes exchange reports of the peers that they cannot reach, and each excludes the peers outside its
own clique. A one-way path counts as broken. A transient loss excludes no node, and a newly started
node is admitted only once all members can reach it. Nothing is sent while the cluster is fully
connected. Corosync has no equivalent.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from unisono._base.ids import MS, Nanos, NodeId
from unisono._base.limits import NODES_MAX
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.limits import REACHABILITY_BYTES_MAX, UNREACHABLE_NODES_MAX
from unisono._engine.net.ust.cliques import BrokenPairs, clique_of, reachable_from
from unisono._engine.net.ust.wire.records import (
    UNHEARD_VERSION_MAX,
    ReachabilityReport,
    Record,
    encode_records,
)

GRACE_DIVISOR: Final = 2
"""The timeout divided by this is how long a pair must be broken before a node is excluded.

The delay is needed because nodes notice a crash at slightly different times.
"""
NEWCOMER_TIMEOUTS: Final = 5
"""How many timeouts a new node waits for full connectivity before it counts like any other.

Delayed or lost handshakes take a while, and the node is not yet part of any ring.
"""
STARTUP_TIMEOUTS: Final = 2
"""How many timeouts after start-up a node is assumed to have found all running peers."""
RENEW_TIMEOUTS: Final = 3
"""How many timeouts pass before an unchanged report is reissued with a new version."""
EXPIRY_TIMEOUTS: Final = 10
"""How many timeouts pass before a report that was not reissued expires."""
_ROTATION_NS: Final = 100 * MS
"""How often the starting point rotates when the reports do not fit in one heartbeat."""


@dataclass(slots=True)
class _ReportEntry:
    """The latest reachability report from another node."""

    report: ReachabilityReport
    since: Nanos
    """When this version was first received."""
    is_direct: bool
    """Whether this version came from the node itself rather than through a relay."""
    is_outdated: bool = False
    """Whether the node has restarted since, so that this report may be out of date."""


class Reachability:
    """One node's view of connectivity. A pair is broken if either side reports the other."""

    __slots__ = (
        "_changed_at", "_checked_at", "_created_at", "_differs_since", "_is_open", "_logged",
        "_newcomers", "_nodes", "_own", "_reached_at", "_reports", "_silent", "_timeout_ns",
        "excluded", "has_changed_report", "is_stale", "log_events",
    )  # fmt: skip

    def __init__(self, me: NodeId, now: Nanos, *, is_open: bool = False) -> None:
        """Create the view for node `me`.

        Set `is_open` if membership is dynamic, so that nodes may have different nodelists.
        """
        self.excluded: frozenset[NodeId] = frozenset()
        """The peers with which this node does not form a ring."""
        self.log_events: list[Log] = []
        """Pending log entries; drained by the transport."""
        self.has_changed_report = False
        """Whether our own report has changed and must be sent to all peers immediately.

        The next heartbeat could be too late to prevent an exclusion based on the old report.
        """
        self.is_stale = False
        """Whether to update immediately, because a report changed while a node is excluded."""
        self._is_open = is_open
        self._own = ReachabilityReport(me, 1, 0, ())
        self._changed_at = self._created_at = now
        self._nodes: frozenset[NodeId] = frozenset()
        self._timeout_ns = 0
        self._reports: dict[NodeId, _ReportEntry] = {}
        self._newcomers: dict[NodeId, Nanos] = {}
        """Nodes that have not been admitted yet, with the time at which they appeared."""
        self._reached_at: dict[NodeId, Nanos] = {}
        """When each node was last reachable, directly or through others."""
        self._checked_at = now
        self._silent: frozenset[NodeId] = frozenset()
        self._logged: frozenset[NodeId] = frozenset()
        """The excluded nodes as last logged."""
        self._differs_since: Nanos | None = None
        """Since when the computed exclusions have differed from the logged ones."""

    def reconfigure(self, nodes: Collection[NodeId], votes: int, timeout_ns: int) -> None:
        """Set the other configured nodes, this node's votes and the token timeout."""
        for node in self._nodes.difference(nodes):
            self._reports.pop(node, None)
            self._reached_at.pop(node, None)
        self._nodes = frozenset(nodes)
        self._timeout_ns = timeout_ns
        self._own = self._own._replace(votes=votes)

    def should_send_to(self, node: NodeId) -> bool:
        """Return True if frames should be sent to `node`.

        Nodes of another clique must not see our failed list, because they would adopt and spread
        it. That includes silent nodes, which may still be able to receive.
        """
        return not self.excluded or (node not in self.excluded and node not in self._silent)

    # -- reports -----------------------------------------------------------------------------------

    def on_report(self, report: ReachabilityReport, sender: NodeId, now: Nanos) -> None:
        """Record a report received from `sender`, which may be relaying it for another node."""
        node = NodeId(report.node)
        if node == self._own.node:
            if report.version >= self._own.version and report != self._own:  # from before a restart
                self._update_own_report(self._own.nodes, report.version, now)
            return
        entry = self._reports.get(node)
        if entry is None:
            if len(self._reports) >= NODES_MAX:
                return
        elif report.version <= entry.report.version:
            if node == sender:
                entry.is_outdated = report != entry.report
            return
        self._reports[node] = _ReportEntry(report, now, node == sender)
        self.is_stale |= bool(self.excluded)

    def _update_own_report(self, unseen: tuple[int, ...], version: int, now: Nanos) -> None:
        version = min(version + 1, UNHEARD_VERSION_MAX)
        self._own = self._own._replace(version=version, nodes=unseen)
        self._changed_at = now

    def reports_for(self, peer: NodeId, now: Nanos) -> list[Record]:
        """Return the reports to send to `peer`: ours, and those of nodes that it cannot reach."""
        if not self._reports and not self._own.version:
            return []
        is_new = self._own.version and now - self._changed_at < EXPIRY_TIMEOUTS * self._timeout_ns
        records: list[Record] = [self._own] if is_new or self._is_in_broken_pair(now) else []
        own = self._reports.get(peer)
        broken = own.report.nodes if own is not None else ()
        for node, entry in self._reports.items():
            if node == peer:
                if entry.report.nodes or entry.is_outdated:
                    records.append(entry.report)
            elif not self._is_expired(entry, now) and (
                peer in entry.report.nodes or node in broken
            ):
                records.append(entry.report)
        return _fit_heartbeat(records, now)

    def _is_in_broken_pair(self, now: Nanos) -> bool:
        """Return True if this node is part of any broken pair."""
        own = self._own
        return bool(own.nodes) or any(
            own.node in entry.report.nodes and not self._is_expired(entry, now)
            for entry in self._reports.values()
        )

    def _is_expired(self, entry: _ReportEntry, now: Nanos) -> bool:
        """Return True if the report's author has probably exited.

        Nodes that joined after it exited do not know it and cannot report it as unreachable, so
        several dead nodes could form the largest clique with them. With dynamic membership, a
        silent node therefore counts only if its report was relayed.
        """
        if self._is_open and entry.is_direct and entry.report.node in self._silent:
            return True
        return now - entry.since > EXPIRY_TIMEOUTS * self._timeout_ns

    # -- exclusion ---------------------------------------------------------------------------------

    def update(
        self,
        silent: Collection[NodeId],
        one_way: Collection[NodeId],
        now: Nanos,
        unseen: Collection[NodeId] = (),
        started: Collection[NodeId] = (),
    ) -> frozenset[NodeId]:
        """Recompute the excluded nodes, and return those that are newly excluded.

        Args:
            silent: Peers from which nothing has been received for a timeout.
            one_way: Peers whose packets arrive but that do not answer pings.
            now: The current time.
            unseen: Peers not yet seen since this node started. They are not reported and belong to
                no clique.
            started: Peers that have started or restarted since the last call.
        """
        was_paused = now - self._checked_at > self._timeout_ns // GRACE_DIVISOR
        self._checked_at = now
        self.is_stale = False
        for node in started:
            if (entry := self._reports.get(node)) is not None:
                entry.is_outdated = True
        self._silent = frozenset((*silent, *unseen))
        own = tuple(sorted((*silent, *one_way)))[:UNREACHABLE_NODES_MAX]
        is_due = now - self._changed_at > RENEW_TIMEOUTS * self._timeout_ns
        if own != self._own.nodes:
            self._update_own_report(own, self._own.version, now)
            self.has_changed_report = True
        elif is_due and self._is_in_broken_pair(now):
            self._update_own_report(own, self._own.version, now)
        if not own and not self._reports:
            self._update_newcomers(self._nodes - self._silent, {}, now)
            return self._apply_exclusions(frozenset(), {}, now, 0)
        votes, broken = self._build_graph(now)
        me = NodeId(self._own.node)
        self._update_newcomers(reachable_from(me, votes, broken) - {me}, broken, now)
        for node in self._newcomers:
            votes.pop(node, None)
        group = clique_of(me, votes, broken)
        # Keep silent nodes excluded, since they may return with the same broken pairs.
        wanted = self._nodes.difference(self._silent, group) | self.excluded & self._silent
        # Excluding a newcomer disturbs no ring, so do it immediately.
        self.excluded |= wanted.intersection(self._newcomers)
        # The minority goes silent first, so that its failed list cannot spread to the majority.
        is_majority = 2 * sum(votes[node] for node in group) > sum(votes.values())
        wait_ns = self._timeout_ns // GRACE_DIVISOR + is_majority * self._timeout_ns // 4
        return self._apply_exclusions(wanted, broken, now, 0 if was_paused else wait_ns)

    def _update_newcomers(
        self, reached: Collection[NodeId], broken: BrokenPairs, now: Nanos
    ) -> None:
        """Track new nodes until they can reach all nodes that were there before them.

        Nodes found soon after our own start are not newcomers. A node that no other can reach has
        probably exited, and its reports are disregarded.
        """
        present = {NodeId(self._own.node), *reached}
        new, last, timeout_ns = self._newcomers, self._reached_at, self._timeout_ns
        is_past_startup = now - self._created_at > STARTUP_TIMEOUTS * timeout_ns
        for node in reached:
            if is_past_startup and now - last.get(node, self._created_at) > timeout_ns:
                new[node] = now
            last[node] = now
        self._newcomers = {
            node: since
            for node, since in new.items()
            if now - since < NEWCOMER_TIMEOUTS * timeout_ns
            and not new.keys() >= present.intersection(broken.get(node, ()))
        }

    def _build_graph(self, now: Nanos) -> tuple[dict[NodeId, int], dict[NodeId, set[NodeId]]]:
        """Return the votes of all live nodes and the symmetric map of broken pairs.

        A node that we cannot reach is live if other nodes relay its report.
        """
        me = NodeId(self._own.node)
        entries = [entry for entry in self._reports.values() if not self._is_expired(entry, now)]
        votes = {**dict.fromkeys(self._nodes - self._silent, 1), me: self._own.votes}
        votes |= {NodeId(entry.report.node): entry.report.votes for entry in entries}
        broken: dict[NodeId, set[NodeId]] = {node: set() for node in votes}
        reports = [self._own, *(entry.report for entry in entries if not entry.is_outdated)]
        pairs = [(report.node, second) for report in reports for second in report.nodes]
        pairs += [(me, node) for node in votes if node != me and node not in self._nodes]
        for first, second in pairs:
            if first in broken and second in broken:
                broken[NodeId(first)].add(NodeId(second))
                broken[NodeId(second)].add(NodeId(first))
        return votes, broken

    def _apply_exclusions(
        self, wanted: frozenset[NodeId], broken: BrokenPairs, now: Nanos, wait_ns: int
    ) -> frozenset[NodeId]:
        """Readmit nodes immediately, but exclude them only after `wait_ns` without change.

        A `wait_ns` of 0 restarts the wait, for use after this process was paused.
        """
        if wanted < self.excluded:
            self.excluded = wanted
        if wanted == self._logged:
            self._differs_since = None
            return frozenset()
        if not wanted < self._logged:
            if self._differs_since is None or not wait_ns:
                self._differs_since = now
                return frozenset()
            if now - self._differs_since < wait_ns:
                return frozenset()
        new, self.excluded, self._logged = wanted - self.excluded, wanted, wanted
        self._differs_since = None
        self.log_events.append(
            Log(LogEvent.NODES_LEFT_OUT, len(wanted), text=self._describe_exclusion(broken))
        )
        return new

    def _describe_exclusion(self, broken: BrokenPairs) -> str:
        """Return a log message that names the excluded nodes and one broken pair."""
        if not self.excluded:
            return "All live nodes can reach each other again"
        me = NodeId(self._own.node)
        near = self.excluded | reachable_from(me, broken, broken)
        pairs = (
            (first, second) for first in near for second in near.intersection(broken.get(first, ()))
        )
        first, second = min(pairs, default=(me, min(self.excluded)))
        left = " ".join(map(str, sorted(self.excluded)))
        return (
            f"Nodes {first} and {second} cannot reach each other: "
            f"excluding node {left} from the ring"
        )


def _fit_heartbeat(records: list[Record], now: Nanos) -> list[Record]:
    """Return as many records as fit in a heartbeat, rotating so that all are eventually sent."""
    start = now // _ROTATION_NS % len(records) if records else 0
    space, chosen = REACHABILITY_BYTES_MAX, []
    for record in records[start:] + records[:start]:
        space -= len(encode_records([record]))
        if space >= 0:
            chosen.append(record)
    return chosen
