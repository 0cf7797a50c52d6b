"""The ground truth about which nodes are healthy, derived from the injected faults.

The availability checkers must be sound, so every doubt is resolved in favour of the cluster. A
fault still counts for a while after its repair, and a node is healthy only if no combination of the
current faults gives a reason to exclude it.
"""

from collections.abc import Collection, Sequence
from enum import IntEnum
from itertools import combinations
from typing import Final, TypeAlias

from tests.simulation.checkers.availability import Bounds
from tests.simulation.gray.fault import CLIENT_KINDS, NETWORK_KINDS, GrayFault
from unisono._base.ids import MS, NodeId
from unisono.testing.simulator import trace

MILD_LOSS: Final = 0.15
"""The largest loss in each direction that must not cost a node."""
HEAVY_LOSS: Final = 0.5
"""The loss at which a node must not keep stalling the others."""
HEAVY_PAUSES: Final = 0.8
"""The share of its time in long pauses at which the same holds."""
USABLE_DELAY_MS: Final = 100
"""The largest delay over which any ring must work."""
MTU_BYTES_MIN: Final = 576
"""The smallest path MTU over which a ring must work (RFC 791)."""
COMBINED_FAULTS_MAX: Final = 8
"""With more simultaneous faults than this, no node counts as healthy."""

Pair: TypeAlias = frozenset[NodeId]


class Severity(IntEnum):
    """How a fault affects a node or a path."""

    HARMLESS = 0
    """It is no reason for an exclusion."""
    DEGRADED = 1
    """It justifies an exclusion, but not at the cost of quorum."""
    BROKEN = 2


class Oracle:
    """The record of current and recent faults."""

    def __init__(self, nodes: Sequence[NodeId], links: int, bounds: Bounds) -> None:
        self._nodes = nodes
        self._links = links
        self._bounds = bounds
        self._faults: dict[GrayFault, int | None] = {}
        """For each fault, the time until which it counts, or None if it has not been repaired."""
        self._known: trace.HealthKnown | None = None

    def begin(self, fault: GrayFault) -> None:
        """Record that a fault has begun."""
        self._faults[fault] = None
        self._known = None

    def end(self, fault: GrayFault, now: int) -> None:
        """Record a repair. The fault counts until the cluster has had time to notice it."""
        if self._faults.get(fault, 0) is None:
            is_late = fault.kind in ("delay", "slow_disk")
            in_flight_ns = int(2 * fault.values[0] * MS) if is_late else 0
            self._faults[fault] = now + in_flight_ns + self._bounds.outage_ns
            self._known = None

    def forget(self, fault: GrayFault) -> None:
        """Stop counting a repaired fault, because the cluster is known to have recovered."""
        if self._faults.get(fault) is not None:
            del self._faults[fault]
            self._known = None

    def judge(self, now: int) -> trace.HealthKnown:
        """Return the health of the cluster at `now`."""
        for fault, until in list(self._faults.items()):
            if until is not None and until <= now:
                self.forget(fault)
        if self._known is None:
            faults = list(self._faults)
            self._known = trace.HealthKnown(
                time=now,
                changed_at=now,
                healthy=self._healthy(faults),
                is_viable=self._suspects(faults, Severity.BROKEN) is not None,
                tolerates_stalls=any(map(self._is_tolerated_stall, faults)),
                has_only_bad_clients=bool(faults) and all(f.kind in CLIENT_KINDS for f in faults),
                has_sick_node=any(
                    fault.kind in ("loss", "delay") and self._severity(fault) > Severity.HARMLESS
                    for fault in faults
                ),
            )
        return self._known._replace(time=now)

    def _healthy(self, faults: Sequence[GrayFault]) -> frozenset[NodeId]:
        if len(faults) > COMBINED_FAULTS_MAX:
            return frozenset()
        healthy = frozenset(self._nodes)
        for count in range(len(faults), 0, -1):
            for subset in combinations(faults, count):
                suspects = self._suspects(subset, Severity.DEGRADED)
                if suspects is None:
                    return frozenset()
                healthy -= suspects
        return healthy

    def _suspects(self, faults: Sequence[GrayFault], least: Severity) -> set[NodeId] | None:
        """Return the nodes outside some largest clique, or None if no clique is a majority.

        Only faults of severity `least` or worse count.
        """
        serious = [fault for fault in faults if self._severity(fault) >= least]
        sick = {
            node
            for fault in serious
            if fault.kind not in NETWORK_KINDS
            for node in fault.nodes or self._nodes
        }
        pairs = {pair for pair in self._bad_pairs(serious) if not pair & sick}
        for size in range((len(self._nodes) - 1) // 2 - len(sick) + 1):
            if covers := _vertex_covers(pairs, size):
                return sick.union(*covers)
        return None

    def _bad_pairs(self, faults: Sequence[GrayFault]) -> set[Pair]:
        """Return the pairs of nodes for which every link is affected in some direction."""
        per_link = [
            {
                frozenset(path)
                for fault in faults
                if fault.link in (None, link)
                for path in fault.paths(self._nodes)
            }
            for link in range(self._links)
        ]
        return set.intersection(*per_link)

    def _severity(self, fault: GrayFault) -> Severity:
        match fault.kind:
            case kind if kind in CLIENT_KINDS:
                return Severity.HARMLESS
            case "slow_disk":
                return Severity.DEGRADED
            case "loss":
                return Severity.HARMLESS if self._total("loss") <= MILD_LOSS else Severity.BROKEN
            case "delay":
                if self._rotation_ns() <= self._bounds.timeout_ns // 4:
                    return Severity.HARMLESS
                is_usable = self._total("delay") <= USABLE_DELAY_MS
                return Severity.DEGRADED if is_usable else Severity.BROKEN
            case "flap" if self._is_brief(fault) and 2 * fault.values[0] <= fault.values[1]:
                return Severity.HARMLESS
            case "mtu":
                return Severity.DEGRADED if fault.values[0] >= MTU_BYTES_MIN else Severity.BROKEN
            case "pause" | "stutter":
                return self._pause_severity(fault)
            case _:
                return Severity.BROKEN

    def _total(self, *kinds: str) -> float:
        return sum(fault.values[0] for fault in self._faults if fault.kind in kinds)

    def _rotation_ns(self) -> float:
        """Return the most that the delays can add to a rotation of the token."""
        return sum(
            fault.values[0] * MS * (2 if len(fault.nodes) == 1 else len(self._nodes))
            for fault in self._faults
            if fault.kind == "delay"
        )

    def _is_brief(self, fault: GrayFault) -> bool:
        """Return True for the only fault, if Corosync's timers let its outages miss no deadline."""
        is_alone = len(self._faults) == 1 and not self._bounds.failover_ns
        return is_alone and 2 * fault.values[0] * MS < self._bounds.token_ns

    def _pause_severity(self, fault: GrayFault) -> Severity:
        bounds, length_ns = self._bounds, self._total("pause", "stutter") * MS
        if bounds.failover_ns:
            if length_ns > bounds.failover_ns // 2:
                return Severity.BROKEN
            return Severity.HARMLESS if fault.kind == "pause" else Severity.DEGRADED
        if fault.kind == "pause" and not fault.nodes and len(self._faults) == 1:
            return Severity.HARMLESS  # no node can move on without another
        # If something else has already broken the ring, only the consensus timeout remains.
        is_alone = len(self._faults) == len(fault.nodes) == 1
        limit_ns = bounds.tolerance_ns if is_alone else bounds.tolerance_ns // 3
        if fault.kind == "stutter" and fault.values[1] * MS < bounds.removal_ns:
            limit_ns = min(limit_ns, bounds.token_ns // 2)
        return Severity.HARMLESS if length_ns < limit_ns else Severity.BROKEN

    def _is_tolerated_stall(self, fault: GrayFault) -> bool:
        """Return True for a fault that may stall the ring, but need not keep its node out."""
        timeout_ms = self._bounds.timeout_ns / MS
        if fault.kind in ("stutter", "flap"):
            down_ms, period_ms = fault.values
            is_heavy = down_ms >= max(timeout_ms, HEAVY_PAUSES * period_ms)
            return not is_heavy or period_ms - down_ms > timeout_ms
        if fault.kind == "loss":
            return MILD_LOSS < self._total("loss") < HEAVY_LOSS
        is_noticeable = fault.kind == "delay" and self._severity(fault) > Severity.HARMLESS
        return is_noticeable and fault.values[0] < timeout_ms


def _vertex_covers(pairs: Collection[Pair], size: int) -> list[frozenset[NodeId]]:
    """Return the minimal sets of at most `size` nodes that touch every pair, and maybe others."""
    if not pairs:
        return [frozenset()]
    if not size:
        return []
    return [
        cover | {node}
        for node in next(iter(pairs))
        for cover in _vertex_covers([pair for pair in pairs if node not in pair], size - 1)
    ]
