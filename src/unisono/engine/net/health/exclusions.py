"""Deciding when to act on a selection, and keeping the record of what was decided.

Keeping a non-member out costs nothing, so it happens immediately. Removing a member may get it
fenced, so it happens only when the ring has failed to make progress. Following Rapid (Suresh et
al., USENIX ATC 2018), it also needs the evidence of several observers, and waits until that
evidence has stopped changing.
"""

from collections.abc import Collection, Mapping
from typing import Final

from unisono._base.ids import Nanos, NodeId
from unisono.engine.net.health.peer import PeerHealth
from unisono.engine.net.health.reports import BROKEN, Report, Verdict
from unisono.engine.net.health.selection import Selection
from unisono.engine.net.health.timing import NEVER, Timing
from unisono.engine.quorum import Electorate
from unisono.engine.ring_interface import Exclude

BACKUP_GRACES: Final = 3
"""How many grace periods a node that is not the arbiter waits, in case the arbiter does not act."""
GRACE_ROUND_TRIPS: Final = 5
"""How many round trips two other nodes may need to connect, measure each other and report it."""


class Exclusions:
    """The peers that this node keeps out of its ring."""

    __slots__ = (
        "_me", "_peers", "_returns_at", "_settled_at", "_wanted_since", "decided", "due_at",
        "effective", "expelled_by", "members", "_concedes_at", "stalled_until",
    )  # fmt: skip

    def __init__(self, me: NodeId, peers: Mapping[NodeId, PeerHealth]) -> None:
        self._me = me
        self._peers = peers
        self._wanted_since: dict[NodeId, Nanos] = {}
        """Since when the selection has left out each live member."""
        self._returns_at = Nanos(0)
        """When this node lifts its own exclusions, after the main ring has readmitted it."""
        self._concedes_at = NEVER
        """When the selection will have left this node out for a grace period."""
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
        self._settled_at = Nanos(0)
        """The time until which the reports may still describe an outage that has just ended."""
        self.stalled_until = Nanos(0)
        """Until when the ring counts as stalled, having made no progress for a whole timeout."""
        self.due_at = NEVER
        """When the exclusions change next if the reports do not."""

    def update(
        self, selection: Selection, reports: Mapping[NodeId, Report], timing: Timing, now: Nanos
    ) -> None:
        """Recompute `decided` and `effective`."""
        unwanted = selection.live - selection.group
        if selection.is_quorate and self._me not in selection.best:
            unwanted -= selection.best  # only the main ring decides who leaves it
        self._wanted_since = {node: self._wanted_since.get(node, now) for node in sorted(unwanted)}
        missing = [n for n, p in self._peers.items() if n not in selection.live and not p.is_unseen]
        times = {node: self._eviction_time(node, selection, timing, now) for node in unwanted}
        times |= self._failure_times(missing, selection, timing)
        self.decided = frozenset(node for node, time in times.items() if time <= now)
        self.due_at = min((time for time in times.values() if time > now), default=NEVER)
        self._update_concession(selection, timing, now)
        was_expelled = self.expelled_by is not None
        adopted = self._adopt(selection, reports) | self._find_unwelcome(selection, reports)
        if was_expelled and self.expelled_by is None:
            # The members readmit us one after another, and would disagree if we spoke too early.
            self._returns_at = Nanos(now + timing.probe_ns)
        if now < self._returns_at:
            adopted |= self.effective - self.members
            self.due_at = min(self.due_at, self._returns_at)
        self.effective = self.decided.union(adopted & self._peers.keys())
        self._record(selection, now)

    def _update_concession(self, selection: Selection, timing: Timing, now: Nanos) -> None:
        if timing.is_fast or self._me in selection.best or self._me in selection.sick:
            self._concedes_at = NEVER
        else:
            self._concedes_at = Nanos(min(self._concedes_at, now + timing.grace_ns))
        if now < self._concedes_at:
            self.due_at = min(self.due_at, self._concedes_at)

    def has_quorum(self, electorate: Electorate) -> bool:
        """Return True if the current ring has a quorum without its excluded members."""
        return electorate.is_majority(self.members - self.effective)

    def make_request(
        self, selection: Selection, timing: Timing, failover_ns: int, now: Nanos
    ) -> Exclude:
        """Return the request that tells the ring about the current exclusions."""
        failed = self.effective
        if selection.group & selection.corosync:
            # A Corosync member may reach a starting node before we do, and insist on it.
            failed &= selection.live | self.members
        pending = frozenset(() if timing.is_fast else selection.live - selection.group - failed)
        if now < self._concedes_at < NEVER:  # the choice may yet fall on the pair's other end
            pending &= selection.broken[self._me]
        if (lossy := self._lossy()) & selection.group:  # loss can make any pair look broken
            pending &= lossy
        distrusted = pending
        if not timing.is_fast and selection.electorate.is_majority(selection.group - lossy):
            distrusted |= lossy  # their consensus timeout can expire before they are blamed
        spare = set(selection.sick)
        if selection.electorate.is_majority(self.members):
            spare |= selection.live - (self.members - failed - pending)
        if not spare or (selection.is_quorate and self._me not in selection.best):
            return Exclude(failed, pending=pending, failover_ns=failover_ns, distrusted=distrusted)
        standby = {n: frozenset(() if n in lossy else selection.broken[n]) for n in spare}
        return Exclude(failed, standby, selection.electorate, pending, failover_ns, distrusted)

    def postpone(self, until: Nanos) -> None:
        """Remove no member on the strength of the reports before `until`, as they may be stale."""
        self._settled_at = max(self._settled_at, until)

    def _lossy(self) -> set[NodeId]:
        """Return the peers that lose packets, even if that is no complaint yet."""
        return {node for node, peer in self._peers.items() if peer.quality.is_losing_packets}

    def _is_inside(self, node: NodeId) -> bool:
        return node in self.members and node not in self.effective

    def _eviction_time(
        self, node: NodeId, selection: Selection, timing: Timing, now: Nanos
    ) -> Nanos:
        """Return when to exclude a live node that the selection leaves out."""
        if not self._is_inside(node):
            # Another member may have just installed a ring that includes both the node and us.
            is_behind = bool(selection.authorities) and self._me not in selection.authorities
            is_joining = is_behind and node not in self.effective
            return Nanos(self._wanted_since[node] + timing.probe_ns if is_joining else 0)
        is_stalled = now < self.stalled_until or selection.stalls_store(self.members)
        if node not in selection.sick and not is_stalled:
            return NEVER  # the token and retransmission get around the broken pair
        is_first = selection.is_quorate and selection.is_arbiter
        wait_ns = timing.grace_ns * (1 if is_first else BACKUP_GRACES)
        if is_first and timing.is_fast and selection.is_conclusive(node):
            wait_ns = 0  # every node has spoken, so there is nothing to wait for
        if node in selection.degraded and not timing.is_fast:
            # It has already cost the ring a token timeout.
            wait_ns = timing.probe_ns * (1 if is_first else BACKUP_GRACES)
        if node not in selection.sick:
            wait_ns += timing.repair_ns
        peers = [peer for peer in self._peers.values() if peer.state not in BROKEN]
        if self._may_be_wrong_end(node, selection, timing):
            wait_ns += 2 * timing.timeout_ns  # our own complaint may yet point to the other end
        if round_trips := sorted(peer.quality.round_trip_ns for peer in peers):
            wait_ns += GRACE_ROUND_TRIPS * round_trips[(len(round_trips) - 1) // 2]
        informed_at = min(
            self._quorum_at([self._me, *(peer.node for peer in peers)], selection),
            max((peer.current_at for peer in peers), default=0),
        )
        return Nanos(max(self._wanted_since[node] + wait_ns, informed_at, self._settled_at))

    def _may_be_wrong_end(self, node: NodeId, selection: Selection, timing: Timing) -> bool:
        """Return True if another node's loss may explain the bad path that leaves `node` out."""
        unsteady, since = self._lossy(), self._wanted_since[node]
        if timing.is_fast:  # heavy loss begins as a stall, which the loss window does not count
            peers = (peer for peer in self._peers.values() if peer.state not in BROKEN)
            unsteady.update(peer.node for peer in peers if peer.current_at > since)
        if node in selection.blamed:
            return bool(unsteady & selection.best)
        is_sound = node not in unsteady and node not in selection.sick
        return timing.is_fast and is_sound and bool(unsteady & selection.conflicts(node))

    def _failure_times(
        self, nodes: Collection[NodeId], selection: Selection, timing: Timing
    ) -> dict[NodeId, Nanos]:
        """Return when to exclude each of the `nodes`, which no one can reach."""
        times = dict.fromkeys(nodes, Nanos(0))
        peers = (self._peers[node] for node in nodes if self._is_inside(node))
        lost = [peer for peer in peers if peer.state is not Verdict.ABSENT]
        # A node without witnesses is probably the one that is cut off, or the whole network is
        # down. Its lease ends its quorum, so it can keep its ring for another timeout. It drops all
        # these members in one step, because those that still hear it would adopt a partial list.
        alone_at = Nanos(min((peer.since for peer in lost), default=0) + timing.timeout_ns)
        for peer in lost:
            # Totem's timers wait this long too, unless a node that joins meanwhile restarts them.
            repair_ns = timing.repair_ns
            corroborated_at = self._quorum_at(selection.witnesses(peer.node), selection)
            due = max(peer.since + repair_ns, corroborated_at, self._settled_at)
            times[peer.node] = Nanos(min(alone_at + repair_ns, due))
        return times

    def _quorum_at(self, nodes: Collection[NodeId], selection: Selection) -> Nanos:
        """Return when enough of `nodes` for a quorum have reports that are up to date.

        If the latency of the whole network jumps, every node briefly misses all the others. Their
        reports then arrive late, and accuse nodes that have answered in the meantime.
        """
        current: list[NodeId] = []
        for node in sorted(nodes, key=self._current_at):
            current.append(node)
            if selection.electorate.is_majority(current):
                return self._current_at(node)
        return NEVER

    def _current_at(self, node: NodeId) -> Nanos:
        return Nanos(0) if node == self._me else self._peers[node].current_at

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

    def _find_unwelcome(
        self, selection: Selection, reports: Mapping[NodeId, Report]
    ) -> set[NodeId]:
        """Return the non-members that exclude another member, or are excluded by one.

        Admitting them before the views have converged would split the ring.
        """
        fellows = (self.members & selection.group).intersection(reports) - {self._me}
        unwelcome: set[NodeId] = set().union(*(reports[node].excluded for node in fellows))
        unwelcome.update(node for node in reports if not fellows.isdisjoint(reports[node].excluded))
        return unwelcome - self.members

    def _record(self, selection: Selection, now: Nanos) -> None:
        # A node that has lost the majority cannot tell whose fault that is.
        is_quorate = self.has_quorum(selection.electorate)
        for node in self.effective:
            peer = self._peers[node]
            peer.on_excluded(now)
            peer.exclusions += peer.is_member and is_quorate
            peer.is_member = False
