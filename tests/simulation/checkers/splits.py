"""Checkers of what libquorum's clients are told while the cluster splits.

They count no votes and read no daemon's state. README.md derives the limits.
"""

from dataclasses import dataclass
from typing import NamedTuple

from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing.simulator.checkers.checker import Checker
from unisono.testing.simulator.trace import Crashed, Installed, Process, TokenPassed, Trace


class QuorumNotified(NamedTuple):
    """A libquorum client has received a notification."""

    time: int
    process: Process
    quorate: bool
    ring_seq: int
    members: frozenset[NodeId]

    def __str__(self) -> str:
        state = "quorate" if self.quorate else "inquorate"
        return f"{self.process} is {state} with {sorted(self.members)}"

    def supersedes(self, other: "QuorumNotified") -> bool:
        """Return True if this ring has moved on without the process of `other`."""
        if other.process.node in self.members:
            return False
        is_separate = self.process.node not in other.members
        return self.ring_seq >= other.ring_seq or (is_separate and self.time >= other.time)


class PauseChanged(NamedTuple):
    """A node has been paused or resumed."""

    time: int
    node: NodeId
    is_paused: bool
    stops_clock: bool = False


class Conditions(NamedTuple):
    """The configured timers and the injected faults, from now on."""

    time: int
    token_ns: int = SECOND
    consensus_ns: int = 1_200 * MS
    rotation_ns: int = 238 * MS
    """The longest rotation of the token on a healthy ring."""
    latency_ns: int = 5 * MS
    """The time that the members of a new ring need to agree on it and tell their clients."""
    entitled: frozenset[NodeId] = frozenset()
    """The nodes that no fault gives a reason to lose quorum."""
    is_clean_split: bool = False
    """Whether the only fault so far has cut a healthy ring in two."""
    size: int = 3
    is_fast: bool = False
    """Whether fast failover may apply."""
    is_two_node: bool = False
    is_brief: bool = False
    """Whether Corosync's timers apply, and all faults fit into one token timeout."""


class _SplitChecker(Checker):
    """The base class that tracks the conditions and the quorate processes."""

    def __init__(self) -> None:
        self._conditions = Conditions(0)
        self._quorate: dict[NodeId, QuorumNotified] = {}

    def attach(self, trace: Trace) -> None:
        super().attach(trace)
        trace.listen(Conditions, self.on_conditions)
        trace.listen(QuorumNotified, self.on_quorum_notified)

    def on_conditions(self, fact: Conditions) -> None:
        self._conditions = fact

    def on_quorum_notified(self, fact: QuorumNotified) -> None:
        self._quorate.pop(fact.process.node, None)
        if fact.quorate:
            self._quorate[fact.process.node] = fact

    def on_crashed(self, record: Crashed) -> None:
        self._quorate.pop(record.process.node, None)


@dataclass(slots=True)
class _Overlap:
    """A process that still reports quorum after `rival` has moved on without it."""

    rival: QuorumNotified
    is_early: bool
    """Whether the rival moved on sooner than Totem's timers could have let it."""
    has_witness: bool
    """Whether any process on the rival's ring has come from the old one."""
    elapsed_ns: int = 0


class TwoQuorateSides(_SplitChecker):
    """Detects a running process that keeps quorum for too long after the others have moved on."""

    name = "two quorate sides"
    properties = (
        (name, "a node that is dropped keeps quorum no longer than Corosync's timers would let it"),
        ("early exclusion", "a node that is dropped before those timers expire has no quorum"),
    )

    def __init__(self) -> None:
        super().__init__()
        self._overlaps: dict[NodeId, _Overlap] = {}
        self._time = 0
        self._joined_at: dict[tuple[Process, int], int] = {}
        """The first notification of each ring, on which quorum may come and go."""
        self._tokens: dict[NodeId, TokenPassed] = {}
        self._stalled_at: dict[NodeId, int] = {}
        """When each node last ended a wait for the token of at least one consensus timeout."""
        self._crashed_at: dict[NodeId, int] = {}
        self._paused_at: dict[NodeId, int] = {}
        self._frozen_at: dict[NodeId, int] = {}
        self._paused: set[NodeId] = set()

    @property
    def is_counting(self) -> bool:
        """Whether two sides are quorate, and both are running."""
        return any(map(self._is_contested, self._overlaps))

    def _is_contested(self, node: NodeId) -> bool:
        """Return True if `node` and one of its rivals run. A paused node answers no client."""
        running = [view for each, view in self._quorate.items() if each not in self._paused]
        view = self._quorate[node]
        return view in running and any(rival.supersedes(view) for rival in running)

    def attach(self, trace: Trace) -> None:
        super().attach(trace)
        trace.listen(PauseChanged, self.on_pause_changed)

    def on_pause_changed(self, fact: PauseChanged) -> None:
        self._advance(fact.time)
        self._paused.discard(fact.node)
        if fact.is_paused:
            self._paused.add(fact.node)
            self._paused_at[fact.node] = fact.time
        if fact.stops_clock:
            self._frozen_at[fact.node] = fact.time

    def on_token_passed(self, fact: TokenPassed) -> None:
        node = fact.process.node
        last = self._tokens.setdefault(node, fact)
        if (last.ring, last.token_seq) != (fact.ring, fact.token_seq):
            self._tokens[node] = fact
            if fact.time - last.time >= self._conditions.consensus_ns:
                self._stalled_at[node] = fact.time

    def on_installed(self, record: Installed) -> None:
        """End the wait of a node that is now alone, since its token never reaches the network."""
        if record.regular and len(record.members) == 1:
            last = self._tokens.pop(record.process.node, None)
            if last and record.time - last.time >= self._conditions.consensus_ns:
                self._stalled_at[record.process.node] = record.time

    def on_conditions(self, fact: Conditions) -> None:
        self._advance(fact.time)
        super().on_conditions(fact)

    def on_quorum_notified(self, fact: QuorumNotified) -> None:
        self._advance(fact.time)
        since = self._joined_at.setdefault((fact.process, fact.ring_seq), fact.time)
        super().on_quorum_notified(fact._replace(time=since))
        self._find_overlaps()

    def on_crashed(self, record: Crashed) -> None:
        self._advance(record.time)
        super().on_crashed(record)
        self._crashed_at[record.process.node] = record.time
        self._paused.discard(record.process.node)
        self._tokens.pop(record.process.node, None)
        self._find_overlaps()

    def _find_overlaps(self) -> None:
        before, self._overlaps = self._overlaps, {}
        if self._conditions.is_two_node:
            return
        for node, view in self._quorate.items():
            for rival in self._quorate.values():
                if rival.supersedes(view):
                    self._overlaps.setdefault(node, before.get(node) or self._classify(view, rival))

    def _classify(self, view: QuorumNotified, rival: QuorumNotified) -> _Overlap:
        common = rival.members & view.members
        return _Overlap(
            rival,
            is_early=all(self._stalled_at.get(node, 0) <= view.time for node in rival.members),
            has_witness=any(self._crashed_at.get(node, 0) <= view.time for node in common),
        )

    def _limit(self, view: QuorumNotified, overlap: _Overlap) -> tuple[int, str]:
        conditions, node = self._conditions, view.process.node
        detection_ns = conditions.token_ns + conditions.consensus_ns + conditions.rotation_ns
        if self._frozen_at.get(node, -1) >= view.time:
            return detection_ns, "a stopped clock"
        if not overlap.has_witness:
            return detection_ns, "a ring of newcomers"
        was_paused = self._paused_at.get(node, -1) >= view.time
        if overlap.is_early and was_paused and not conditions.is_fast:
            return conditions.token_ns // 2, "a resumed node that asks its peers"
        if overlap.is_early:
            return 0, "an early exclusion"
        if was_paused:
            return detection_ns, "a pause"
        if conditions.is_clean_split:
            return conditions.rotation_ns, "a clean split"
        return conditions.token_ns + conditions.rotation_ns, "Totem's timers"

    def _advance(self, time: int) -> None:
        conditions = self._conditions
        elapsed_ns, self._time = time - self._time, time
        for node, overlap in self._overlaps.items():
            if self._is_contested(node):
                overlap.elapsed_ns += elapsed_ns
            view = self._quorate[node]
            limit_ns, case = self._limit(view, overlap)
            limit_ns += conditions.latency_ns
            if overlap.elapsed_ns > limit_ns:
                raise self.fail(
                    time,
                    f"{view} and {overlap.rival}, for {overlap.elapsed_ns // MS} ms "
                    f"(limit {limit_ns // MS} ms for {case})",
                )


class EntitledQuorum(_SplitChecker):
    """Detects a node that loses quorum although every fault leaves it on the winning side."""

    name = "entitled quorum"
    properties = (
        (name, "a connected majority, or a half that wins the tie, keeps its quorum in a split"),
    )

    def on_quorum_notified(self, fact: QuorumNotified) -> None:
        if not fact.quorate and fact.process.node in self._conditions.entitled:
            raise self.fail(fact.time, f"healthy node {fact}")


class SteadyMajority(_SplitChecker):
    """Detects a loss of quorum that is reported although the majority has not come apart."""

    name = "steady majority"
    properties = (
        (name, "with Corosync's timers, a majority that stays together reports no loss of quorum"),
    )

    def __init__(self) -> None:
        super().__init__()
        self._views: dict[NodeId, QuorumNotified] = {}
        self._fellows: dict[NodeId, set[NodeId]] = {}
        """The members of each node's last quorate ring that have not been on a ring without it."""

    def on_quorum_notified(self, fact: QuorumNotified) -> None:
        node, conditions = fact.process.node, self._conditions
        before, self._views[node] = self._views.get(node, fact), fact
        for other, fellows in self._fellows.items():
            if other not in fact.members:
                fellows.discard(node)
        fellows = self._fellows.get(node, set()) & fact.members
        is_regained = fact.quorate and not before.quorate
        if is_regained and 2 * len(fellows) > conditions.size and not conditions.is_fast:
            raise self.fail(fact.time, f"{before}, but has stayed with {sorted(fellows)}")
        self._fellows[node] = set(fact.members) if fact.quorate else fellows

    def on_crashed(self, record: Crashed) -> None:
        self._fellows.pop(record.process.node, None)
        for fellows in self._fellows.values():
            fellows.discard(record.process.node)


class BriefFaults(_SplitChecker):
    """Detects a node that is dropped, or gives up quorum, because of a brief fault."""

    name = "brief faults"
    properties = (
        (name, "with Corosync's timers, faults shorter than the token timeout remove no node"),
    )

    def on_quorum_notified(self, fact: QuorumNotified) -> None:
        before = self._quorate.get(fact.process.node, fact)
        if self._conditions.is_brief and (not fact.quorate or before.members - fact.members):
            raise self.fail(fact.time, f"node {fact}, after {sorted(before.members)}")
        super().on_quorum_notified(fact)
