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
from unisono._engine.limits import HEARING_BYTES_MAX, UNHEARD_NODES_MAX
from unisono._engine.net.ust.cliques import Broken, clique_of, within_reach
from unisono._engine.net.ust.wire.records import (
    UNHEARD_VERSION_MAX,
    Record,
    Unheard,
    encode_records,
)

SETTLE_PARTS: Final = 2
"""The timeout divided by this is how long a pair must be broken before a node is excluded.

The delay is needed because nodes notice a crash at slightly different times.
"""
NEWCOMER_TIMES: Final = 5
"""How many timeouts a new node waits for full connectivity before it counts like any other.

Delayed or lost handshakes take a while, and the node is not yet part of any ring.
"""
START_TIMES: Final = 2
"""How many timeouts after start-up a node is assumed to have found all running peers."""
RENEW_TIMES: Final = 3
"""How many timeouts pass before an unchanged report is reissued with a new version."""
FORGET_TIMES: Final = 10
"""How many timeouts pass before a report that was not reissued expires."""
_TURN_NS: Final = 100 * MS
"""How often the starting point rotates when the reports do not fit in one heartbeat."""


@dataclass(slots=True)
class _Row:
    """The latest reachability report from another node."""

    said: Unheard
    since: Nanos
    """When this version was first received."""
    is_direct: bool
    """Whether this version came from the node itself rather than through a relay."""
    is_doubted: bool = False
    """Whether the node has restarted since, so that this report may be out of date."""


class Reachability:
    """One node's view of connectivity. A pair is broken if either side reports the other."""

    __slots__ = (
        "_born",
        "_changed_at",
        "_is_open",
        "_looked_at",
        "_newcomers",
        "_nodes",
        "_own",
        "_reached_at",
        "_rows",
        "_settled",
        "_silent",
        "_timeout_ns",
        "_unlike_since",
        "apart",
        "has_news",
        "is_stale",
        "log_events",
    )  # fmt: skip

    def __init__(self, me: NodeId, now: Nanos, *, is_open: bool = False) -> None:
        """Create the view for node `me`.

        Set `is_open` if membership is dynamic, so that nodes may have different nodelists.
        """
        self.apart: frozenset[NodeId] = frozenset()
        """The peers with which this node does not form a ring."""
        self.log_events: list[Log] = []
        """Pending log entries; drained by the transport."""
        self.has_news = False
        """Whether our own report has changed and must be sent to all peers immediately.

        The next heartbeat could be too late to prevent an exclusion based on the old report.
        """
        self.is_stale = False
        """Whether to update immediately, because a report changed while a node is excluded."""
        self._is_open = is_open
        self._own = Unheard(me, 1, 0, ())
        self._changed_at = self._born = now
        self._nodes: frozenset[NodeId] = frozenset()
        self._timeout_ns = 0
        self._rows: dict[NodeId, _Row] = {}
        self._newcomers: dict[NodeId, Nanos] = {}
        """Nodes that have not been admitted yet, with the time at which they appeared."""
        self._reached_at: dict[NodeId, Nanos] = {}
        """When each node was last reachable, directly or through others."""
        self._looked_at = now
        self._silent: frozenset[NodeId] = frozenset()
        self._settled: frozenset[NodeId] = frozenset()
        """The excluded nodes as last logged."""
        self._unlike_since: Nanos | None = None
        """Since when the computed exclusions have differed from the logged ones."""

    def replan(self, nodes: Collection[NodeId], votes: int, timeout_ns: int) -> None:
        """Set the other configured nodes, this node's votes and the token timeout."""
        for node in self._nodes.difference(nodes):
            self._rows.pop(node, None)
            self._reached_at.pop(node, None)
        self._nodes = frozenset(nodes)
        self._timeout_ns = timeout_ns
        self._own = self._own._replace(votes=votes)

    def may_hear(self, node: NodeId) -> bool:
        """Return True if frames should be sent to `node`.

        Nodes of another clique must not see our failed list, because they would adopt and spread
        it. That includes silent nodes, which may still be able to receive.
        """
        return not self.apart or (node not in self.apart and node not in self._silent)

    # -- reports -----------------------------------------------------------------------------------

    def learn(self, said: Unheard, teller: NodeId, now: Nanos) -> None:
        """Record a report received from `sender`, which may be relaying it for another node."""
        node = NodeId(said.node)
        if node == self._own.node:
            if said.version >= self._own.version and said != self._own:  # from before a restart
                self._say(self._own.nodes, said.version, now)
            return
        row = self._rows.get(node)
        if row is None:
            if len(self._rows) >= NODES_MAX:
                return
        elif said.version <= row.said.version:
            if node == teller:
                row.is_doubted = said != row.said
            return
        self._rows[node] = _Row(said, now, node == teller)
        self.is_stale |= bool(self.apart)

    def _say(self, unheard: tuple[int, ...], version: int, now: Nanos) -> None:
        version = min(version + 1, UNHEARD_VERSION_MAX)
        self._own = self._own._replace(version=version, nodes=unheard)
        self._changed_at = now

    def told_to(self, peer: NodeId, now: Nanos) -> list[Record]:
        """Return the reports to send to `peer`: ours, and those of nodes that it cannot reach."""
        if not self._rows and not self._own.version:
            return []
        is_new = self._own.version and now - self._changed_at < FORGET_TIMES * self._timeout_ns
        records: list[Record] = [self._own] if is_new or self._is_concerned(now) else []
        own = self._rows.get(peer)
        broken = own.said.nodes if own is not None else ()
        for node, row in self._rows.items():
            if node == peer:
                if row.said.nodes or row.is_doubted:
                    records.append(row.said)
            elif not self._is_past(row, now) and (peer in row.said.nodes or node in broken):
                records.append(row.said)
        return _within(records, now)

    def _is_concerned(self, now: Nanos) -> bool:
        """Return True if this node is part of any broken pair."""
        own = self._own
        return bool(own.nodes) or any(
            own.node in row.said.nodes and not self._is_past(row, now)
            for row in self._rows.values()
        )

    def _is_past(self, row: _Row, now: Nanos) -> bool:
        """Return True if the report's author has probably exited.

        Nodes that joined after it exited do not know it and cannot report it as unreachable, so
        several dead nodes could form the largest clique with them. With dynamic membership, a
        silent node therefore counts only if its report was relayed.
        """
        if self._is_open and row.is_direct and row.said.node in self._silent:
            return True
        return now - row.since > FORGET_TIMES * self._timeout_ns

    # -- exclusion ---------------------------------------------------------------------------------

    def look(
        self,
        silent: Collection[NodeId],
        one_way: Collection[NodeId],
        now: Nanos,
        unheard: Collection[NodeId] = (),
        started: Collection[NodeId] = (),
    ) -> frozenset[NodeId]:
        """Recompute the excluded nodes, and return those that are newly excluded.

        Args:
            silent: Peers from which nothing has been received for a timeout.
            one_way: Peers whose packets arrive but that do not answer pings.
            now: The current time.
            unheard: Peers not yet seen since this node started. They are not reported and belong to
                no clique.
            started: Peers that have started or restarted since the last call.
        """
        was_away = now - self._looked_at > self._timeout_ns // SETTLE_PARTS
        self._looked_at = now
        self.is_stale = False
        for node in started:
            if (row := self._rows.get(node)) is not None:
                row.is_doubted = True
        self._silent = frozenset((*silent, *unheard))
        own = tuple(sorted((*silent, *one_way)))[:UNHEARD_NODES_MAX]
        is_due = now - self._changed_at > RENEW_TIMES * self._timeout_ns
        if own != self._own.nodes:
            self._say(own, self._own.version, now)
            self.has_news = True
        elif is_due and self._is_concerned(now):
            self._say(own, self._own.version, now)
        if not own and not self._rows:
            self._note_newcomers(self._nodes - self._silent, {}, now)
            return self._settle(frozenset(), {}, now, 0)
        votes, broken = self._picture(now)
        me = NodeId(self._own.node)
        self._note_newcomers(within_reach(me, votes, broken) - {me}, broken, now)
        for node in self._newcomers:
            votes.pop(node, None)
        group = clique_of(me, votes, broken)
        # Keep silent nodes excluded, since they may return with the same broken pairs.
        wanted = self._nodes.difference(self._silent, group) | self.apart & self._silent
        # Excluding a newcomer disturbs no ring, so do it immediately.
        self.apart |= wanted.intersection(self._newcomers)
        # The minority goes silent first, so that its failed list cannot spread to the majority.
        is_majority = 2 * sum(votes[node] for node in group) > sum(votes.values())
        wait_ns = self._timeout_ns // SETTLE_PARTS + is_majority * self._timeout_ns // 4
        return self._settle(wanted, broken, now, 0 if was_away else wait_ns)

    def _note_newcomers(self, reached: Collection[NodeId], broken: Broken, now: Nanos) -> None:
        """Track new nodes until they can reach all nodes that were there before them.

        Nodes found soon after our own start are not newcomers. A node that no other can reach has
        probably exited, and its reports are disregarded.
        """
        here = {NodeId(self._own.node), *reached}
        new, last, timeout_ns = self._newcomers, self._reached_at, self._timeout_ns
        is_old = now - self._born > START_TIMES * timeout_ns
        for node in reached:
            if is_old and now - last.get(node, self._born) > timeout_ns:
                new[node] = now
            last[node] = now
        self._newcomers = {
            node: since
            for node, since in new.items()
            if now - since < NEWCOMER_TIMES * timeout_ns
            and not new.keys() >= here.intersection(broken.get(node, ()))
        }

    def _picture(self, now: Nanos) -> tuple[dict[NodeId, int], dict[NodeId, set[NodeId]]]:
        """Return the votes of all live nodes and the symmetric map of broken pairs.

        A node that we cannot reach is live if other nodes relay its report.
        """
        me = NodeId(self._own.node)
        rows = [row for row in self._rows.values() if not self._is_past(row, now)]
        votes = {**dict.fromkeys(self._nodes - self._silent, 1), me: self._own.votes}
        votes |= {NodeId(row.said.node): row.said.votes for row in rows}
        broken: dict[NodeId, set[NodeId]] = {node: set() for node in votes}
        words = [self._own, *(row.said for row in rows if not row.is_doubted)]
        pairs = [(said.node, other) for said in words for other in said.nodes]
        pairs += [(me, node) for node in votes if node != me and node not in self._nodes]
        for one, other in pairs:
            if one in broken and other in broken:
                broken[NodeId(one)].add(NodeId(other))
                broken[NodeId(other)].add(NodeId(one))
        return votes, broken

    def _settle(
        self, wanted: frozenset[NodeId], broken: Broken, now: Nanos, wait_ns: int
    ) -> frozenset[NodeId]:
        """Readmit nodes immediately, but exclude them only after `wait_ns` without change.

        A `wait_ns` of 0 restarts the wait, for use after this process was paused.
        """
        if wanted < self.apart:
            self.apart = wanted
        if wanted == self._settled:
            self._unlike_since = None
            return frozenset()
        if not wanted < self._settled:
            if self._unlike_since is None or not wait_ns:
                self._unlike_since = now
                return frozenset()
            if now - self._unlike_since < wait_ns:
                return frozenset()
        new, self.apart, self._settled = wanted - self.apart, wanted, wanted
        self._unlike_since = None
        self.log_events.append(Log(LogEvent.NODES_LEFT_OUT, len(wanted), text=self._why(broken)))
        return new

    def _why(self, broken: Broken) -> str:
        """Return a log message that names the excluded nodes and one broken pair."""
        if not self.apart:
            return "All live nodes can reach each other again"
        me = NodeId(self._own.node)
        near = self.apart | within_reach(me, broken, broken)
        pairs = ((one, other) for one in near for other in near.intersection(broken.get(one, ())))
        one, other = min(pairs, default=(me, min(self.apart)))
        left = " ".join(map(str, sorted(self.apart)))
        return (
            f"Nodes {one} and {other} cannot reach each other: excluding node {left} from the ring"
        )


def _within(records: list[Record], now: Nanos) -> list[Record]:
    """Return as many records as fit in a heartbeat, rotating so that all are eventually sent."""
    start = now // _TURN_NS % len(records) if records else 0
    max_payload, chosen = HEARING_BYTES_MAX, []
    for record in records[start:] + records[:start]:
        max_payload -= len(encode_records([record]))
        if max_payload >= 0:
            chosen.append(record)
    return chosen
