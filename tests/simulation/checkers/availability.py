"""Checkers of the service that a healthy majority provides while other nodes are sick.

A probe on every node commits one message after another, and `HealthKnown` facts tell which nodes
are healthy. A healthy node is *established* once it has committed; from then on it is entitled to
service. All limits follow from the settings; see `Bounds`.
"""

from dataclasses import dataclass
from typing import Final

from unisono._base.config.settings import Settings
from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.trace import (
    PROBE_GROUP,
    GroupCommitted,
    HealthKnown,
    Installed,
    QuorumReported,
)

QUARANTINE_MAX_NS: Final = 120 * SECOND
LOSS_WINDOW_PINGS: Final = 64
TOLERANT_PING_NS: Final = 200 * MS
FREE_DISTURBANCES: Final = 4
"""The ring changes that a change of faults may cause before back-off must take effect."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The availability that a configuration promises. The defaults are for a one-second token."""

    failover_ns: int = 0
    detection_ns: int = 2_200 * MS
    """The sum of the token and consensus timeouts."""
    retransmit_ns: int = 238 * MS
    poll_ns: int = 100 * MS
    """The interval between probes, which is part of every gap."""
    quarantine_ns: int = 2 * SECOND
    """The shortest quarantine."""
    quarantine_max_ns: int = QUARANTINE_MAX_NS

    @classmethod
    def of(cls, settings: Settings, poll_ns: int) -> "Bounds":
        """Derive the bounds from a daemon's settings."""
        ring = settings.ring
        return cls(
            failover_ns=settings.failover.timeout_ns,
            detection_ns=ring.token_timeout_ns + ring.consensus_ns,
            retransmit_ns=ring.token_retransmit_ns,
            poll_ns=poll_ns,
            quarantine_ns=5 * settings.failover.timeout_ns or 2 * ring.token_timeout_ns,
        )

    @property
    def outage_ns(self) -> int:
        """The longest gap in commits after a fault.

        It allows one detection time for the fault, one for a node that fails during the view
        change, and a second for links to come up and services to synchronise.
        """
        return 2 * (self.failover_ns or self.detection_ns) + SECOND + self.poll_ns

    @property
    def degraded_outage_ns(self) -> int:
        """The longest gap in commits if the majority needs degraded nodes or paths."""
        return self.outage_ns + 2 * self.detection_ns

    @property
    def stall_ns(self) -> int:
        """The longest gap in commits that is not a disturbance, such as that of a lost token."""
        return (self.failover_ns or 2 * self.retransmit_ns) + self.poll_ns

    @property
    def tolerance_ns(self) -> int:
        """The longest pause that Corosync's timers always tolerate.

        The token timer may have been running for as long as an idle ring holds the token.
        """
        return self.detection_ns - self.retransmit_ns

    @property
    def loss_window_ns(self) -> int:
        """How long a node can still count as lossy after its loss has ended."""
        return LOSS_WINDOW_PINGS * (self.failover_ns // 4 or TOLERANT_PING_NS)

    def disturbances(self, elapsed_ns: int) -> int:
        """Return how often one sick node may disturb the ring: twice per doubling quarantine."""
        doublings = (min(elapsed_ns, self.quarantine_max_ns) // self.quarantine_ns).bit_length()
        return FREE_DISTURBANCES + 2 * (doublings + elapsed_ns // self.quarantine_max_ns)

    def stalled_ns(self, elapsed_ns: int) -> int:
        """Return the total length of the stalls that unchanged faults may cause."""
        return self.outage_ns + elapsed_ns // 4

    def readmission_ns(self, exclusions: int) -> int:
        """Return the time within which a recovered node must commit again."""
        quarantine_ns = min(self.quarantine_ns << exclusions, self.quarantine_max_ns)
        return self.loss_window_ns + quarantine_ns + self.degraded_outage_ns


BOUNDS: Final = Bounds()


def is_probe_commit(record: GroupCommitted) -> bool:
    """Return True if the record shows that a probe was committed by a quorate ring."""
    return record.group == PROBE_GROUP and not record.doubt


class _Availability(Checker):
    """The base class that tracks which nodes are healthy and established."""

    def __init__(self, bounds: Bounds = BOUNDS) -> None:
        self._bounds = bounds
        self._health = HealthKnown(0, 0, frozenset(), False, False)
        self._established: dict[NodeId, int] = {}
        """The time of each established node's last commit."""

    def on_health_known(self, fact: HealthKnown) -> None:
        self._check(fact.time)
        self._health = fact
        for node in self._established.keys() - fact.healthy:
            del self._established[node]

    def on_group_committed(self, record: GroupCommitted) -> None:
        if is_probe_commit(record):
            self._check(record.time)
            self._on_commit(record.process.node, record.time)
            if record.process.node in self._health.healthy:
                self._established[record.process.node] = record.time

    def _check(self, time: int) -> None:
        """Raise Violation if a deadline has passed."""

    def _on_commit(self, node: NodeId, time: int) -> None:
        """Handle a commit, before `_established` is updated."""


class BoundedOutage(_Availability):
    """Detects an established node that cannot commit for too long after the last fault."""

    name = "bounded outage"
    properties = (
        (name, "after any fault, a healthy majority commits again within two detection times"),
    )

    def _check(self, time: int) -> None:
        limit_ns = self._bounds.outage_ns
        for node, committed_at in self._established.items():
            if time - max(committed_at, self._health.changed_at) > limit_ns:
                raise self.fail(
                    time,
                    f"healthy node {node} has not committed for {(time - committed_at) // MS} ms "
                    f"(limit {limit_ns // MS} ms)",
                )


class QuorumKept(_Availability):
    """Detects an established node that tells its clients that it has lost quorum."""

    name = "quorum kept"
    properties = ((name, "a member of a healthy majority never reports lost quorum"),)

    def on_quorum_reported(self, fact: QuorumReported) -> None:
        if not fact.quorate and fact.process.node in self._established:
            raise self.fail(fact.time, f"healthy node {fact.process} reported lost quorum")


class NoFalseExclusion(_Availability):
    """Detects a ring of an established node that lacks another established node."""

    name = "no false exclusion"
    properties = (
        (name, "no healthy node is excluded"),
        ("pause tolerance", "with Corosync's timers, a pause that it tolerates excludes no node"),
    )

    def on_installed(self, record: Installed) -> None:
        missing = self._established.keys() - set(record.members)
        if record.regular and missing and record.process.node in self._established:
            raise self.fail(
                record.time,
                f"node {record.process} installed ring {record.ring} without healthy node "
                f"{min(missing)}",
            )


class BackOff(_Availability):
    """Detects unchanged faults that keep causing ring changes or stalls on established nodes."""

    name = "back-off"
    properties = ((name, "a sick node disturbs a healthy majority at doubling intervals at most"),)

    def __init__(self, bounds: Bounds = BOUNDS) -> None:
        super().__init__(bounds)
        self._counts: dict[tuple[NodeId, str], int] = {}
        self._stalled_ns: dict[NodeId, int] = {}
        self._seen: set[NodeId] = set()

    def on_health_known(self, fact: HealthKnown) -> None:
        if fact.changed_at != self._health.changed_at:
            self._counts.clear()
            self._stalled_ns.clear()
        super().on_health_known(fact)

    def on_installed(self, record: Installed) -> None:
        self._seen.update(record.members)
        if record.regular:
            self._count(record.process.node, "ring changes", record.time)

    def _on_commit(self, node: NodeId, time: int) -> None:
        health = self._health
        gap_ns = time - max(self._established.get(node, time), health.changed_at)
        if gap_ns <= self._bounds.stall_ns or health.tolerates_stalls:
            return
        self._count(node, "stalls", time)
        stalled_ns = self._stalled_ns[node] = self._stalled_ns.get(node, 0) + gap_ns
        elapsed_ns = time - health.changed_at
        if stalled_ns > (limit_ns := self._bounds.stalled_ns(elapsed_ns)):
            raise self.fail(
                time,
                f"healthy node {node} was stalled for {stalled_ns // MS} of {elapsed_ns // MS} ms "
                f"(limit {limit_ns // MS} ms)",
            )

    def _count(self, node: NodeId, what: str, time: int) -> None:
        health = self._health
        if node not in self._established or health.tolerates_stalls:
            return
        count = self._counts[node, what] = self._counts.get((node, what), 0) + 1
        elapsed_ns = time - health.changed_at
        limit = self._bounds.disturbances(elapsed_ns) * max(1, len(self._seen - health.healthy))
        if count > limit:
            raise self.fail(
                time,
                f"healthy node {node} saw {count} {what} in {elapsed_ns // MS} ms (limit {limit})",
            )


class Readmission(_Availability):
    """Detects a healthy node that stays out for longer than its exclusions justify."""

    name = "readmission"
    properties = ((name, "a recovered node commits again once its quarantine has expired"),)

    def __init__(self, bounds: Bounds = BOUNDS) -> None:
        super().__init__(bounds)
        self._exclusions: dict[tuple[NodeId, NodeId], int] = {}
        """How often each node (first) has left the ring of each observer (second)."""

    def on_installed(self, record: Installed) -> None:
        for node in record.left:
            key = node, record.process.node
            self._exclusions[key] = self._exclusions.get(key, 0) + 1

    def _check(self, time: int) -> None:
        waited_ns = time - self._health.changed_at
        for node in self._health.healthy - self._established.keys():
            counts = [count for key, count in self._exclusions.items() if key[0] == node]
            limit_ns = self._bounds.readmission_ns(max(counts, default=0))
            if waited_ns > limit_ns:
                raise self.fail(
                    time,
                    f"node {node} has been healthy for {waited_ns // MS} ms without a commit "
                    f"(limit {limit_ns // MS} ms)",
                )


class DegradedService(_Availability):
    """Detects a cluster that stays down although degraded or quarantined nodes could serve."""

    name = "degraded service"
    properties = ((name, "excluding degraded or quarantined nodes never costs quorum"),)

    def __init__(self, bounds: Bounds = BOUNDS) -> None:
        super().__init__(bounds)
        self._committed_at = 0

    def _on_commit(self, node: NodeId, time: int) -> None:
        self._committed_at = time

    def _check(self, time: int) -> None:
        limit_ns = self._bounds.degraded_outage_ns
        gap_ns = time - max(self._committed_at, self._health.changed_at)
        if self._health.is_viable and gap_ns > limit_ns:
            raise self.fail(
                time,
                f"no node has committed for {gap_ns // MS} ms although a majority is usable "
                f"(limit {limit_ns // MS} ms)",
            )


class ClientIsolation(_Availability):
    """Detects a probe that is held up by the backlog of a client in another group."""

    name = "client isolation"
    properties = ((name, "a client's backlog delays no other group"),)

    def __init__(self, bounds: Bounds = BOUNDS) -> None:
        super().__init__(bounds)
        self._complete_at = 0
        """The last commit before the check applied."""

    def _on_commit(self, node: NodeId, time: int) -> None:
        health, limit_ns = self._health, 3 * self._bounds.poll_ns // 2
        # Until all nodes are back, a readmission can cause a gap.
        if health.has_only_bad_clients and self._established.keys() == health.healthy:
            gap_ns = time - max(self._established[node], self._complete_at)
            if gap_ns > limit_ns:
                raise self.fail(
                    time,
                    f"another group on node {node} waited {gap_ns // MS} ms between commits "
                    f"(limit {limit_ns // MS} ms)",
                )
        else:
            self._complete_at = time
