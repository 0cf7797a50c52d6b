"""The health monitor's intervals, all derived from the failover timeout or the token timeout."""

from dataclasses import dataclass, replace
from typing import Final

from unisono._base.ids import MS, SECOND, Nanos
from unisono.engine.limits import extra_nodes, stretch

NEVER: Final = Nanos(1 << 63)
RETRY_NS: Final = 200 * MS
"""The shortest ping interval for a silent peer, which bounds the time that it needs to rejoin."""
RETRY_FOR_NS: Final = 60 * SECOND
"""How long a silent peer is pinged at that rate. The links' own heartbeats continue afterwards."""
HEARTBEATS_PER_TOKEN: Final = 15
"""Three per deadline of a small ring. With fewer, outages that miss one look like random loss."""
ROUND_NS: Final = 100 * MS
"""The interval whose stretching limits a large cluster to under 20 packets of a kind per second."""
EVALUATION_NS: Final = MS
"""The minimum time between evaluations per peer, since their cost grows with the cluster."""


@dataclass(frozen=True, slots=True)
class Timing:
    """A set of intervals, in nanoseconds."""

    is_fast: bool
    """Whether these are the intervals for fast failover, or else for Corosync's timers."""
    timeout_ns: int
    """The silence after which a peer counts as unreachable."""
    heartbeat_ns: int
    """The ping interval while frames are flowing, or while a peer is under observation."""
    probe_ns: int
    """The ping interval while a pong is overdue."""
    slow_ns: int
    """The round-trip time above which a peer is slow."""
    pause_ns: int
    """How late a pong must be to count as a pause. libknet tolerates half a token timeout."""
    paused_share: float
    """The share of its time that a stuttering peer spends in such pauses."""
    grace_ns: int
    """How long the choice of a member to remove must be stable."""
    repair_ns: int
    """How much longer a broken pair may take to recover. Corosync waits for consensus that long."""
    token_ns: int
    """The token timeout, which paces whatever is not urgent."""
    node_count: int = 1

    @classmethod
    def derive(cls, failover_ns: int, token_ns: int, consensus_ns: int) -> "Timing":
        """Return the intervals for fast failover, or tolerant ones if `failover_ns` is 0."""
        if failover_ns:
            return cls(
                is_fast=True,
                timeout_ns=failover_ns,
                heartbeat_ns=failover_ns // 4,
                probe_ns=failover_ns // 12,
                slow_ns=failover_ns,
                pause_ns=failover_ns // 4,
                paused_share=0.4,
                grace_ns=failover_ns // 8,
                repair_ns=0,
                token_ns=token_ns,
            )
        heartbeat_ns = min(RETRY_NS, token_ns // HEARTBEATS_PER_TOKEN)
        return cls(
            is_fast=False,
            timeout_ns=token_ns,
            heartbeat_ns=heartbeat_ns,
            probe_ns=heartbeat_ns // 2,
            slow_ns=token_ns // 2,
            pause_ns=token_ns // 2,
            paused_share=0.75,
            grace_ns=token_ns // 4,
            repair_ns=max(consensus_ns, token_ns),
            token_ns=token_ns,
        )

    def for_cluster(self, node_count: int) -> "Timing":
        """Adapt the intervals that do not already grow with the failover timeout."""
        if self.is_fast:
            return replace(self, node_count=node_count)
        return replace(
            self,
            node_count=node_count,
            heartbeat_ns=min(stretch(self.heartbeat_ns, node_count), self.token_ns // 4),
            probe_ns=min(stretch(self.probe_ns, node_count), self.token_ns // 8),
        )

    def paced(self, *, overdue: int, watched: int) -> "Timing":
        """Return the ping intervals while this many peers need probes and heartbeats.

        If many peers are late, the likely cause is overload, which more pings would prolong. This
        corresponds to the local health multiplier of Lifeguard's probes.
        """
        if not extra_nodes(max(overdue, watched)):
            return self
        return replace(
            self,
            probe_ns=max(self.probe_ns, self.round_ns(min(2 * overdue, self.node_count))),
            heartbeat_ns=max(self.heartbeat_ns, self.round_ns(watched)),
        )

    def round_ns(self, node_count: int) -> int:
        """Return the time to allow for one packet to each of these nodes; 0 if they are few."""
        return min(stretch(ROUND_NS, node_count) - ROUND_NS, self.timeout_ns)

    @property
    def evaluation_ns(self) -> int:
        """The minimum time between evaluations."""
        return max(EVALUATION_NS * (self.node_count - 1), self.round_ns(self.node_count) // 8)

    @property
    def retry_ns(self) -> int:
        """The ping interval for a silent peer."""
        return max(RETRY_NS, self.round_ns(self.node_count))

    @property
    def suspect_ns(self) -> int:
        """How late a pong must be before the other nodes are asked to check the peer."""
        return self.timeout_ns // 4

    @property
    def settle_ns(self) -> int:
        """How long to wait for the other peers to recover too, after one of them has."""
        return self.timeout_ns // 2

    @property
    def idle_ns(self) -> int:
        """The interval at which an idle node pings its successor, with fast failover."""
        return self.timeout_ns * 5 // 4
