"""Choosing the nodes of the ring from everyone's health reports.

The choice depends only on the reports, so nodes with the same reports agree without a vote. The
ring is the best clique of the connectivity graph. Degraded nodes are left out of it, unless their
votes are needed for quorum. That includes the quorum of the store.

The search for cliques is deterministic too, and its effort is bounded. Corosync has no equivalent.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from typing import Final, TypeAlias

from unisono._base.ids import NodeId
from unisono.engine.limits import CLIQUE_STEPS_MAX
from unisono.engine.net.health.reports import (
    BROKEN,
    DEGRADED,
    RESPONSIVE,
    UNRESPONSIVE,
    Report,
    Verdict,
)
from unisono.engine.quorum import Electorate

BrokenPairs: TypeAlias = Mapping[NodeId, Collection[NodeId]]
"""For each node, the nodes that it cannot communicate with. The relation is symmetric."""
_Score: TypeAlias = tuple[int, int, tuple[int, ...]]
"""A clique's total weight, its size, and its negated node IDs, so that lower IDs win ties."""
_NO_CLIQUE: Final[_Score] = (-1, 0, ())
_COMPLAINTS: Final = UNRESPONSIVE | DEGRADED
# The criteria for ranking cliques are digits of one additive weight, the most significant first.
_PER_INCUMBENT_FIRST: Final = 1 << 136
_PER_STORE_VOTER: Final = 1 << 120
_PER_VOTE: Final = 1 << 80
_PER_NODE: Final = 1 << 64
_PER_INCUMBENT: Final = 1 << 48
_PER_REJECTION: Final = 1 << 24


class Selection:
    """The conclusions that one node draws from the current reports.

    Attributes:
        electorate: The votes on which the selection is based.
        live: This node, the peers that it reaches, and those that any of them vouches for.
        authorities: The reports from the newest ring that has a majority.
        broken: For each live node, the live nodes that it cannot communicate with.
        degraded: The nodes that most of the others find degraded, and one end of each path that
            both its ends find degraded, with the verdict.
        blamed: The nodes that count as degraded only because they are one end of such a path.
        sick: The degraded nodes that can be excluded.
        best: The nodes that should form the cluster's main ring.
        group: The nodes with which this node should form a ring.
    """

    def __init__(
        self,
        me: NodeId,
        reports: Mapping[NodeId, Report],
        electorate: Electorate,
        reachable: Collection[NodeId],
        corosync: Collection[NodeId],
    ) -> None:
        """Evaluate `reports`. `corosync` holds the peers that send none and ignore ours."""
        self._me = me
        self.electorate = electorate
        self.live = _find_live({me, *reachable}, reports, electorate.votes.keys())
        self._reports = {node: report for node, report in reports.items() if node in self.live}
        self._store_voters = {node for node, each in self._reports.items() if each.store_quorum}
        self._store_quorum = max((each.store_quorum for each in self._reports.values()), default=0)
        self.corosync = self.live.intersection(corosync)
        # Corosync members would keep inviting one another back, so only a single one can be
        # excluded. An excluded Unisono node withdraws by itself.
        self._exempt = self.corosync if len(self.corosync) > 1 else set()
        self.authorities = self._find_authorities()
        self.broken = self._pairs(BROKEN)
        self.degraded = self._find_degraded()
        self.blamed: set[NodeId] = set()
        self._blame_degraded_paths()
        self.sick = self.degraded.keys() - self._exempt
        clique = self._choose()
        is_guest = any(self._reports[node].is_store_guest for node in self._store_voters)
        if is_guest and not (self._heeds_guest() and self._can_serve(clique)):
            # The ring's other users must not lose their majority, or lose a node for nothing.
            self._store_voters, self._store_quorum = set(), 0
            clique = self._choose()
        self.best = self._keep_unless_cured(self._keep_needed_members(clique))
        self.group = self.best
        if me not in self.best:
            others = {n: weight for n, weight in self._weights().items() if n not in self.best}
            self.group = clique_of(me, others, self.broken)

    @property
    def is_quorate(self) -> bool:
        """Whether `best` has a quorum."""
        return self.electorate.is_majority(self.best)

    @property
    def is_arbiter(self) -> bool:
        """Whether this node is the first to act on a broken pair: the lowest impartial one."""
        impartial = [node for node in self.best - self.corosync if not self.broken[node]]
        return self._me == min(impartial or self.best)

    def witnesses(self, node: NodeId) -> list[NodeId]:
        """Return the nodes of our group that are getting no answer from `node`."""
        return [
            witness
            for witness, report in self._reports.items()
            if witness in self.group and report.verdict_on(node) in UNRESPONSIVE
        ]

    def is_conclusive(self, node: NodeId) -> bool:
        """Return True if each node of the main ring vouches for `node` or has mutually lost it."""
        lost = self._reports.get(node, Report()).nodes(UNRESPONSIVE)
        return all(
            node
            in self._reports.get(other, Report()).nodes(
                UNRESPONSIVE if other in lost else RESPONSIVE
            )
            for other in self.best - {node}
        )

    def stalls_store(self, members: frozenset[NodeId]) -> bool:
        """Return True if the store has too few voters among `members`, and `best` has more."""
        voters = self._store_voters
        return len(voters & members) < min(self._store_quorum, len(voters & self.best))

    def conflicts(self, node: NodeId) -> set[NodeId]:
        """Return the nodes of the main ring that the live `node` cannot communicate with."""
        return self.broken[node] & self.best

    def _find_authorities(self) -> dict[NodeId, Report]:
        opposed = {node for report in self._reports.values() for node in report.excluded}
        claims = {
            author: report
            for author, report in self._reports.items()
            if report.quorate_ring and (author not in opposed or self._has_support(author))
        }
        newest = max((report.quorate_ring for report in claims.values()), default=0)
        return {
            author: report for author, report in claims.items() if report.quorate_ring == newest
        }

    def _has_support(self, author: NodeId) -> bool:
        """Return False if `author` has lost its majority, even if it has not noticed yet."""
        opponents = {node for node, report in self._reports.items() if author in report.excluded}
        rest = self.electorate.votes.keys() - opponents - self._reports[author].excluded
        return self.electorate.is_majority(rest)

    def _pairs(self, verdicts: frozenset[Verdict]) -> dict[NodeId, set[NodeId]]:
        """Return the symmetric relation in which either node has one of these verdicts."""
        pairs: dict[NodeId, set[NodeId]] = {node: set() for node in self.live}
        for author, report in self._reports.items():
            for node in report.nodes(verdicts).intersection(self.live) - self._exempt:
                pairs[author].add(node)
                pairs[node].add(author)
        return pairs

    def _find_degraded(self) -> dict[NodeId, Verdict]:
        complaints: dict[NodeId, Counter[Verdict]] = {}
        for report in self._reports.values():
            for node in report.nodes(DEGRADED) & self.live:
                complaints.setdefault(node, Counter())[report.entries[node].verdict] += 1
        witnesses = self.live - self.corosync
        return {
            node: max(sorted(verdicts), key=verdicts.__getitem__)
            for node, verdicts in complaints.items()
            if 2 * verdicts.total() > len(witnesses - {node})
        }

    def _blame_degraded_paths(self) -> None:
        """Count one end of each degraded path as degraded, since the ring uses every path.

        Both ends must complain. A node that is itself at fault rarely does: all peers look alike.
        If it does by chance, the complaints of other nodes tell it from the healthy end.
        """
        complaints = Counter(n for report in self._reports.values() for n in report.nodes(DEGRADED))
        paths = self._degraded_paths()
        while paths := {p: v for p, v in paths.items() if self.degraded.keys().isdisjoint(p)}:
            outsiders, ends = self._outsiders(), Counter(author for author, _ in paths)
            *_, blamed = max((n in outsiders, count, complaints[n], n) for n, count in ends.items())
            self.blamed.add(blamed)
            self.degraded[blamed] = min(v for (author, _), v in paths.items() if author == blamed)

    def _degraded_paths(self) -> dict[tuple[NodeId, NodeId], Verdict]:
        """Return the paths whose ends complain about each other, in both directions."""
        return {
            (author, node): report.entries[node].verdict
            for author, report in self._reports.items()
            for node in report.nodes(DEGRADED).intersection(self._reports)
            if author in self._reports[node].nodes(DEGRADED)
        }

    def _outsiders(self) -> set[NodeId]:
        """Return the nodes that the main ring excludes, or that say they are not part of it.

        The latter include a member that has just restarted, which no one has excluded yet.
        """
        if not self.authorities:
            return set()
        ringless = {node for node, report in self._reports.items() if not report.quorate_ring}
        return ringless.union(*(report.excluded for report in self.authorities.values()))

    def _heeds_guest(self) -> bool:
        """Return True if the store may influence a daemon's ring.

        With Corosync's timers, stopping a member of the store would get a healthy node fenced.
        A main ring that reports no voter may include a release that ignores votes.
        """
        is_fast = not self.corosync and all(each.failover_ms for each in self._reports.values())
        return is_fast and bool(self._store_voters - self._outsiders())

    def _can_serve(self, nodes: Collection[NodeId]) -> bool:
        """Return True if `nodes` have a majority of the ring, and a quorum of its store, if any.

        Otherwise a spare, or a member whose disk has failed, could keep a working voter out.
        """
        voters = self._store_voters.intersection(nodes)
        return len(voters) >= self._store_quorum and self.electorate.is_majority(nodes)

    def _choose(self) -> frozenset[NodeId]:
        """Return the least disruptive clique that has a quorum, or else the one with most votes."""
        if not self.sick and not any(self.broken.values()):
            return frozenset(self.live)
        by_incumbency, by_votes = self._weights(_PER_INCUMBENT_FIRST), self._weights()
        # If no ring has a quorum, the healthy nodes are evidently not enough.
        spared = sorted(self.sick if self.authorities else ())

        @cache
        def attempt(count: int) -> frozenset[NodeId]:
            nodes = self.live.difference(spared[count:])
            clique = best_clique({node: by_incumbency[node] for node in nodes}, self.broken)
            if self._can_serve(clique):
                return clique
            return best_clique({node: by_votes[node] for node in nodes}, self.broken)

        def suffices(count: int) -> bool:
            return self._can_serve(attempt(count))

        if suffices(0):
            return attempt(0)
        if not suffices(len(spared)):
            return attempt(len(spared))
        # Searches can be expensive, so bisect for the fewest sick nodes that give a quorum.
        return attempt(bisect_left(range(len(spared)), True, key=suffices))

    def _keep_needed_members(self, clique: frozenset[NodeId]) -> frozenset[NodeId]:
        """Add the sick members whose votes the ring needs until their replacements have joined.

        Otherwise the ring would lose its quorum, call them back, and drop them again, indefinitely.
        """
        ring = {*self.authorities, *self.corosync} - self._outsiders()
        for node in sorted((self.sick & ring) - clique):
            if not self._can_serve(ring & clique) and not self.broken[node] & clique:
                clique |= {node}
        return clique

    def _keep_unless_cured(self, clique: frozenset[NodeId]) -> frozenset[NodeId]:
        """Add the degraded members if the ring would still have a degraded path without them."""
        if any(clique.issuperset(path) for path in self._degraded_paths()):
            for node in sorted(self.degraded.keys() - clique - self._outsiders()):
                if not self.broken[node] & clique:
                    clique |= {node}
        return clique

    def _weights(self, per_incumbent: int = _PER_INCUMBENT) -> dict[NodeId, int]:
        """Rank nodes by votes, then incumbents first, then by fewest rejections and complaints."""
        outsiders = self._outsiders()
        rejections, complaints = self._count_rejections(), self._pairs(_COMPLAINTS)
        return {
            node: self.electorate.votes[node] * _PER_VOTE
            + (node in self._store_voters) * _PER_STORE_VOTER
            + _PER_NODE
            + (node not in outsiders) * per_incumbent
            - rejections[node] * _PER_REJECTION
            - len(complaints[node])
            for node in self.live
        }

    def _count_rejections(self) -> Counter[NodeId]:
        """Count how many nodes exclude each node although they can communicate with it.

        This upholds the choice of one end of a broken pair while no ring has a quorum. The ring
        that is forming has already declared the other end failed, and cannot switch back to it.
        """
        return Counter(
            node
            for author, report in self._reports.items()
            for node in report.excluded - self.broken[author]
        )


def _find_live(
    reachable: set[NodeId], reports: Mapping[NodeId, Report], configured: Collection[NodeId]
) -> set[NodeId]:
    live, unvisited = set(reachable), list(reachable)
    while unvisited:
        if (report := reports.get(unvisited.pop())) is not None:
            found = {node for node in report.nodes(RESPONSIVE) - live if node in configured}
            live |= found
            unvisited += found
    return live


# -- Cliques ---------------------------------------------------------------------------------------


def best_clique(weights: Mapping[NodeId, int], broken: BrokenPairs) -> frozenset[NodeId]:
    """Return the heaviest clique. Ties go to the larger clique, then to the lower IDs."""
    return _CliqueSearch(weights, broken).best(frozenset(weights))


def clique_of(me: NodeId, weights: Mapping[NodeId, int], broken: BrokenPairs) -> frozenset[NodeId]:
    """Partition the nodes of `weights` into cliques, and return the one that contains `me`.

    Cliques are chosen greedily: the best one first, then the best of the remaining nodes, and so
    on. Nodes that `me` cannot reach even indirectly are ignored.
    """
    remaining = _reachable_from(me, weights, broken)
    search = _CliqueSearch(weights, broken)
    while True:
        clique = search.best(remaining)
        if me in clique:
            return clique
        remaining -= clique


def _reachable_from(me: NodeId, nodes: Iterable[NodeId], broken: BrokenPairs) -> frozenset[NodeId]:
    """Return `me` and all nodes that it can reach, directly or through other nodes."""
    unvisited = {*nodes, me}
    reached: set[NodeId] = set()
    frontier = {me}
    while frontier:
        reached |= frontier
        unvisited -= frontier
        frontier = {
            node
            for node in unvisited
            if any(node not in broken.get(neighbour, ()) for neighbour in frontier)
        }
    return frozenset(reached)


class _CliqueSearch:
    """A branch-and-bound search for the best clique, exact unless it exceeds the step limit.

    It branches on the node with the most broken pairs, so the cost depends on the number of broken
    pairs rather than on the number of nodes.
    """

    __slots__ = ("_best", "_broken", "_steps", "_weights")

    def __init__(self, weights: Mapping[NodeId, int], broken: BrokenPairs) -> None:
        self._weights = weights
        self._broken = broken
        self._steps = 0
        self._best: _Score = _NO_CLIQUE

    def best(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """Return the best clique among `nodes`."""
        self._best = _NO_CLIQUE
        self._search(nodes, frozenset())
        return frozenset(NodeId(-node) for node in self._best[2])

    def _search(self, undecided: frozenset[NodeId], chosen: frozenset[NodeId]) -> None:
        """Extend the clique `chosen` with nodes from `undecided`, all of which can reach it."""
        self._steps += 1
        if self._score(undecided | chosen)[:2] < self._best[:2]:
            return  # even taking every remaining node cannot beat the best clique
        degree, last = max(
            ((self._degree(node, undecided), -node) for node in undecided), default=(0, 0)
        )
        if degree <= 1:
            outranked = {node for node in undecided if self._is_outranked(node, undecided)}
            self._best = max(self._best, self._score(undecided - outranked | chosen))
            return
        node = NodeId(-last)
        self._search(undecided - {node}, chosen)
        if self._steps < CLIQUE_STEPS_MAX:
            self._search(undecided.difference(self._broken.get(node, ()), {node}), chosen | {node})

    def _is_outranked(self, node: NodeId, among: frozenset[NodeId]) -> bool:
        """Return True if the other node in the only broken pair of `node` ranks higher."""
        others = among.intersection(self._broken.get(node, ()))
        return any(self._rank(other) > self._rank(node) for other in others)

    def _rank(self, node: NodeId) -> tuple[int, int]:
        return self._weights.get(node, 1), -node

    def _degree(self, node: NodeId, among: frozenset[NodeId]) -> int:
        return len(among.intersection(self._broken.get(node, ())))

    def _score(self, nodes: frozenset[NodeId]) -> _Score:
        weight = sum(self._weights.get(node, 1) for node in nodes)
        return weight, len(nodes), tuple(-node for node in sorted(nodes))
