"""A simulated cluster: nodes, network, scheduler, trace and checkers.

The methods of `Cluster` start and stop nodes, inject faults and advance virtual time. Each fault is
recorded in the trace, and `clear_faults` undoes all of them. The fault descriptions enter the trace
hash, so rewording one changes the digest of every run that uses it.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from random import Random
from typing import Final, Protocol

from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.config.settings import (
    NodeSettings,
    QuorumSettings,
    RingSettings,
    Settings,
    TransportSettings,
)
from unisono.engine.core import Services
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Checker, GroupIntegrity, Liveness, SelfDelivery
from unisono.testing.simulator.network import (
    Network,
    NetworkOptions,
)
from unisono.testing.simulator.node import SimulatedNode, World
from unisono.testing.simulator.scheduler import CALLS_MAX, Scheduler

SETTLE_STEP_NS: Final = 5 * MS
"""The interval at which a run polls for convergence."""


class StallableClients(Protocol):
    """The clients of one node, which a fault can stop from reading."""

    def stall_all(self) -> None:
        """Make all clients stop reading until they are woken."""

    def wake_all(self) -> None:
        """Make all stalled clients resume reading."""


class Cluster:
    """A simulated cluster whose nodes share one network."""

    def __init__(
        self,
        node_ids: Sequence[NodeId],
        *,
        seed: str,
        settings: RingSettings,
        options: NetworkOptions,
        checkers: Iterable[Checker],
        create_services: Callable[[NodeId, RingSettings], Services],
    ) -> None:
        self.settings = settings
        self.is_byzantine = False
        """Whether a Byzantine fault has been injected, which may void the agreement properties."""
        self.seed = seed
        self.scheduler = Scheduler(self._calls_bound(len(node_ids)))
        self.network = self._create_network(options)
        self.trace = trace.Trace()
        self.checkers = list(checkers)
        self.liveness = Liveness()
        self._self_delivery_checkers: list[SelfDelivery | GroupIntegrity] = []
        for checker in self.checkers:
            checker.attach(self.trace)
            if isinstance(checker, Liveness):
                self.liveness = checker
            elif isinstance(checker, SelfDelivery | GroupIntegrity):
                self._self_delivery_checkers.append(checker)
        self.world = World(self.scheduler, self.network, self.trace, {}, {}, tuple(node_ids))
        self.ipc: dict[NodeId, StallableClients] = {}
        """The simulated clients of each node. Empty if the nodes run no services."""
        self._create_services = create_services
        self.nodes = {node: self._create_node(node, settings) for node in node_ids}

    def _calls_bound(self, nodes: int) -> int:
        return calls_bound(nodes)

    def _create_network(self, options: NetworkOptions) -> Network:
        return Network(self.scheduler, Random(f"{self.seed}/network"), options)

    def _create_node(
        self, node: NodeId, settings: RingSettings, previous_incarnations: int = 0
    ) -> SimulatedNode:
        return SimulatedNode(
            node,
            self.world,
            settings,
            self._create_services,
            previous_incarnations=previous_incarnations,
        )

    @property
    def now(self) -> int:
        """The current virtual time, in nanoseconds."""
        return self.scheduler.now

    # -- node faults -------------------------------------------------------------------------------

    def start(self, node: NodeId) -> None:
        """Start a node's daemon, or cancel its pending crash if it is already running."""
        host = self.nodes[node]
        if host.running:
            host.cancel_crash()
        else:
            host.start()

    def kill(self, node: NodeId) -> None:
        """Kill a node's daemon immediately (SIGKILL)."""
        self.nodes[node].crash()

    def leave(self, node: NodeId) -> None:
        """Make a node's daemon leave the ring cleanly and exit."""
        self.nodes[node].leave()

    def pause(self, node: NodeId) -> None:
        """Suspend a node's daemon (SIGSTOP)."""
        self._fault(f"pause {node}")
        self.nodes[node].pause()

    def resume(self, node: NodeId) -> None:
        """Resume a paused or frozen node (SIGCONT)."""
        self._fault(f"resume {node}")
        self.nodes[node].resume()

    def configure(self, node: NodeId, token_ms: int, omitted: Sequence[NodeId]) -> None:
        """Change the settings that a node will use at its next start.

        A `token_ms` of 0 selects the cluster's timeout. The nodes in `omitted` are left out of its
        nodelist.
        """
        host = self.nodes[node]
        settings = self._settings_with(token_ms) if token_ms else self.settings
        known = tuple(member for member in self.world.members if member not in omitted)
        if (settings, known) != (host.settings, host.known):
            without = ",".join(map(str, omitted)) or "nobody"
            self._fault(f"configure {node} token={token_ms} without {without}")
            host.settings, host.known = settings, known

    def _settings_with(self, token_ms: int) -> RingSettings:
        times = ring_settings(token_ms)
        return replace(
            self.settings,
            token_timeout_ns=times.token_timeout_ns,
            token_retransmit_ns=times.token_retransmit_ns,
            hold_ns=times.hold_ns,
            consensus_ns=times.consensus_ns,
        )

    # -- network faults ----------------------------------------------------------------------------

    def partition(self, sides: Sequence[Sequence[NodeId]]) -> None:
        """Cut all links between nodes that share no side. Sides may overlap."""
        self._fault("cut " + format_sides(sides))
        self.network.partition(sides)

    def cut_one_way(self, source: NodeId, target: NodeId) -> None:
        """Drop all datagrams from `source` to `target`."""
        self._fault(f"cut {source} > {target}")
        self.network.cut_one_way(source, target)

    def heal(self) -> None:
        """Remove all partitions and cuts."""
        self._fault("heal")
        self.network.heal()

    def set_network(self, **changes: float) -> None:
        """Change fields of the `NetworkOptions` of the whole network."""
        self._fault("network " + format_options(changes))
        self.network.change(**changes)

    # -- time -------------------------------------------------------------------------------------

    def run_until(self, time: int) -> None:
        """Advance virtual time to `time`."""
        self.scheduler.run_until(time)

    @property
    def settled(self) -> bool:
        """Whether all running nodes share a synced view and no message is queued or undelivered."""
        return (
            self.liveness.settled
            and self.liveness.is_caught_up
            and all(checker.all_delivered for checker in self._self_delivery_checkers)
            and all(node.idle for node in self.nodes.values() if node.running)
        )

    def run_until_settled(self, deadline: int) -> bool:
        """Run until the cluster is `settled`. Return False if `deadline` passes first."""
        return self._run_until(deadline, lambda: self.settled)

    def run_until_converged(self, deadline: int) -> bool:
        """Run until all nodes share a synced view. Return False if `deadline` passes first."""
        return self._run_until(deadline, lambda: self.liveness.settled)

    def _run_until(self, deadline: int, predicate: Callable[[], bool]) -> bool:
        while self.now < deadline and not predicate():
            self.scheduler.run_until(min(deadline, self.now + SETTLE_STEP_NS))
        return predicate()

    def clear_faults(self, options: NetworkOptions) -> int:
        """End all faults, restart stopped nodes, and return the deadline for recovery."""
        self.network.clear_faults(options)
        for server in self.ipc.values():
            server.wake_all()
        for node, host in self.nodes.items():
            host.cancel_crash()
            if host.active_config != (self.settings, self.world.members):
                host.crash()
            self.configure(node, 0, ())
            host.drift(0)
            host.slow_down(0)
            host.disk.set_latency(0)
            host.resume()
            self.start(node)
        deadline = self.now + self.recovery_bound(options)
        self.trace.add(trace.FaultsCleared(self.now, deadline))
        return deadline

    def recovery_bound(self, options: NetworkOptions) -> int:
        """Return the time, in nanoseconds, that a fault-free cluster may take to settle.

        The bound allows four membership rounds of one token and one consensus timeout each, one
        hold and merge period per node for separate rings to discover each other, and time to drain
        the queues. It counts from the arrival of the last datagram in flight, which can disturb the
        ring once more. After Byzantine faults, a ring may wait `fail_recv_const` rotations for
        messages that do not exist. Any remaining join back-off is added as well.
        """
        settings = self.settings
        count = len(self.nodes)
        rounds = 4 * (settings.token_timeout_ns + settings.consensus_ns)
        discovery = count * (settings.merge_ns + settings.hold_ns + settings.join_ns)
        hop = options.delay_min_ns + 4 * options.delay_mean_ns
        queued = sum(node.bytes_waiting for node in self.nodes.values())
        packets = queued // 1_000 + count * 4_000
        bound = rounds + discovery + packets * hop * count // 10 + SECOND
        if self.is_byzantine:
            turns = 2 * settings.fail_recv_const
            bound = 2 * bound + turns * (count * hop + settings.hold_ns)
        bound += max(node.backoff_remaining_ns for node in self.nodes.values())
        return bound + max(0, self.network.last_arrival - self.now)

    def conclude(self) -> None:
        """Run every checker's final checks. Raises Violation if one fails."""
        self.trace.add(trace.Ended(self.now, self.network.delivered))
        for checker in self.checkers:
            checker.conclude(self.now)

    def _fault(self, description: str) -> None:
        self.trace.add(trace.Faulted(self.now, description))


def ring_settings(token_ms: int) -> RingSettings:
    """Return ring settings derived from `totem.token`, as described in corosync.conf(5)."""
    retransmit = int(token_ms / 4.2)
    return RingSettings(
        token_timeout_ns=token_ms * MS,
        token_retransmit_ns=max(30, retransmit) * MS,
        hold_ns=max(14, int(retransmit * 0.8 - 10)) * MS,
        consensus_ns=int(token_ms * 1.2) * MS,
        start_delay_ns=10 * MS,
    )


def engine_settings(
    node: NodeId,
    nodes: Sequence[NodeId],
    ring: RingSettings,
    *,
    votequorum: bool,
    config_version: int = 0,
) -> Settings:
    """Return one daemon's settings, which differ between nodes only in the node ID."""
    return Settings(
        node_id=node,
        nodes=tuple(NodeSettings(entry, f"node{entry}", (f"10.0.0.{entry}",)) for entry in nodes),
        transport=TransportSettings("udpu", ""),
        quorum=QuorumSettings(votequorum=votequorum, expected_votes=len(nodes)),
        config_version=config_version,
        ring=ring,
    )


def calls_bound(nodes: int) -> int:
    """Return the scheduler call limit for a run. Forming a ring costs O(nodes^3) calls."""
    return CALLS_MAX + 40 * nodes**3


def format_sides(sides: Sequence[Sequence[NodeId]]) -> str:
    """Format the sides of a partition for the description of a fault."""
    return " | ".join(",".join(map(str, side)) for side in sides)


def format_options(changes: dict[str, float]) -> str:
    """Format changes of `NetworkOptions` for the description of a fault."""
    return " ".join(f"{name}={value:g}" for name, value in changes.items())
