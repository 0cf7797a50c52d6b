"""A simulated cluster with production settings, gray faults and a probe on every node."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from tests.simulation.attacked_cluster import AttackedCluster
from tests.simulation.campaign_cluster import LinkedCampaignCluster
from tests.simulation.checkers import availability_checkers
from tests.simulation.checkers.availability import RETURN_NS, Bounds
from tests.simulation.clients import SimulatedIpc, ipc_of
from tests.simulation.gray.clients import Probe, poll_probes
from tests.simulation.gray.deployment import CONFIG_VERSION, Deployment
from tests.simulation.gray.fault import GrayFault, parse_fault
from tests.simulation.gray.injector import Injector
from tests.simulation.gray.meter import Meter
from tests.simulation.gray.oracle import Oracle
from tests.simulation.knet_cluster import KnetCluster
from tests.simulation.knet_node import KnetOptions
from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.config.settings import KNET, RingSettings, Settings
from unisono.engine.services import ServiceManager
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Checker, group_checkers, ring_checkers
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import SecureOptions

POLL_NS: Final = 100 * MS
"""The default interval at which the probes write."""
LAN: Final = NetworkOptions()


class GrayCluster(LinkedCampaignCluster):
    """A cluster that measures its own availability. Create it with `gray_cluster`."""

    def __init__(
        self, node_ids: Sequence[NodeId], deployment: Deployment, **arguments: Any
    ) -> None:
        self.deployment = deployment
        self._current = deployment.settings(node_ids)
        super().__init__(
            node_ids, settings=self._current.ring, create_services=self._services, **arguments
        )
        self.bounds = Bounds.of(self._current, POLL_NS)
        self.meter = Meter(self.scheduler, self.trace, self.bounds.stall_ns)
        self.poll_ns = POLL_NS
        self.ipc = {node: SimulatedIpc(host) for node, host in self.nodes.items()}
        self.probes = {node: Probe(ipc_of(self, node), self.payload_generator) for node in node_ids}
        """The nodes that write. The availability checkers need all of them."""
        self.probes_in_turn = False
        self._injector = Injector(self, self._set_stale)
        self._oracle = Oracle(node_ids, deployment.links, self.bounds)
        self._is_polling = True
        for node in node_ids:
            self._set_stale(node, False)
            self._oracle.begin(_down(node))
        self.trace.listen(trace.Booted, self._on_booted)
        self.trace.listen(trace.Crashed, self._on_crashed)
        self.trace.listen(trace.GroupCommitted, self._on_commit)
        self.scheduler.after(0, self._poll)

    def _services(self, node: NodeId, ring: RingSettings) -> ServiceManager:
        # The base constructor calls this before the nodes exist.
        loaded = self.nodes[node].loaded if hasattr(self, "nodes") else None
        return ServiceManager(loaded or replace(self._current, node_id=node))

    def _set_stale(self, node: NodeId, is_stale: bool) -> None:
        settings: Settings = self._current
        if is_stale:
            missing = [other for other in self.nodes if other != node][-1:]
            listed = [other for other in self.nodes if other not in missing]
            settings = self.deployment.settings(listed, CONFIG_VERSION - 1)
        self.nodes[node].load(replace(settings, node_id=node))

    # -- for tests and scenarios -------------------------------------------------------------------

    def form(self, nodes: Iterable[int] | None = None) -> None:
        """Start `nodes` (default: all), wait until they share a ring, and reset the meter."""
        for node in self.nodes if nodes is None else nodes:
            self.start(NodeId(node))
        if not self.run_until_converged(self.now + self.recovery_bound(self.fabric.options)):
            raise self.liveness.fail(self.now, "the nodes did not form a ring")
        self.wait(1)
        self.meter.reset()

    def wait(self, seconds: float) -> None:
        """Advance virtual time."""
        self.run_until(self.now + int(seconds * SECOND))

    def start(self, node: NodeId, **options: Any) -> None:
        """Start a node's daemon, unless a `crash` or `stop` fault keeps it down."""
        if not self._injector.keeps_down(node):
            super().start(node, **options)

    def degrade(self, text: str) -> None:
        """Inject the fault that `text` describes, unless it is active. See `parse_fault`."""
        fault = parse_fault(text)
        if unknown := {*fault.nodes, *fault.peers} - self.nodes.keys():
            raise ValueError(f"unknown node {min(unknown)} in {text!r}")
        if not 0 <= (fault.link or 0) < self.deployment.links:
            raise ValueError(f"unknown link in {text!r}: there are {self.deployment.links}")
        if fault in self._injector.active:
            return
        self._fault(f"degrade {fault}")
        self._oracle.begin(fault)
        self._report_health()
        self._injector.begin(fault)
        if fault.kind == "pause":
            handle = self._injector.active[fault]
            self.scheduler.after(int(fault.values[0] * MS), self._end_pause, text, handle)

    def _end_pause(self, text: str, handle: object) -> None:
        """End a pause, but not an equal one that has begun since it was repaired."""
        if self._injector.active.get(parse_fault(text), handle) is handle:
            self.restore(text)

    def restore(self, text: str = "") -> None:
        """Repair the fault that `text` describes if it is active, or all faults by default."""
        for fault in [parse_fault(text)] if text else list(self._injector.active):
            if fault in self._injector.active:
                self._fault(f"restore {fault}")
                self._oracle.end(fault, self.now)
                self._injector.end(fault)
        self._report_health()

    def stop_probes(self) -> None:
        """Stop writing and checking availability, so that the cluster can become idle."""
        self._is_polling = False

    def clear_faults(self, options: NetworkOptions) -> int:
        """Repair all faults, restart stopped nodes, and return the deadline for recovery."""
        self.restore()
        return super().clear_faults(options)

    def recovery_bound(self, options: NetworkOptions) -> int:
        """Return the time that the cluster may take to settle, including readmissions."""
        return super().recovery_bound(options) + RETURN_NS

    # -- observation -------------------------------------------------------------------------------

    def _poll(self) -> None:
        if not self._is_polling:
            return
        self.scheduler.after(self.poll_ns, self._poll)
        if self.liveness.settled:
            for node in self.nodes:
                if len(self.meter.members(node)) > 1:
                    self._oracle.forget(_down(node))
        self._report_health()
        poll_probes(self.probes.values(), self.scheduler, in_turn=self.probes_in_turn)
        self._injector.poll_clients()

    def _report_health(self) -> None:
        if self._is_polling:
            self.trace.emit(self._oracle.judge(self.now))

    def _on_booted(self, record: trace.Booted) -> None:
        self._oracle.end(_down(record.process.node), record.time)

    def _on_crashed(self, record: trace.Crashed) -> None:
        self._oracle.begin(_down(record.process.node))
        self._report_health()

    def _on_commit(self, record: trace.GroupCommitted) -> None:
        if record.group == trace.PROBE_GROUP:
            self.probes[record.process.node].on_commit()


class _SecureGrayCluster(GrayCluster, AttackedCluster):
    pass


class _KnetGrayCluster(GrayCluster, KnetCluster):
    pass


def _down(node: NodeId) -> GrayFault:
    """Return the oracle's entry for a daemon that is not running, for whatever reason."""
    return GrayFault("down", (node,))


def gray_checkers(nodes: Sequence[NodeId], deployment: Deployment) -> list[Checker]:
    """Return new checkers for safety and for the availability that the deployment promises."""
    bounds = Bounds.of(deployment.settings(nodes), POLL_NS)
    return ring_checkers() + group_checkers() + availability_checkers(bounds)


def gray_cluster(
    nodes: int | Sequence[NodeId],
    deployment: Deployment,
    *,
    seed: int = 1,
    options: NetworkOptions = LAN,
    checkers: Iterable[Checker] | None = None,
) -> GrayCluster:
    """Create a cluster whose daemons are not running yet.

    Args:
        nodes: The node IDs, or their number.
        deployment: The transport and its settings.
        seed: The seed of the network's random choices.
        options: The behaviour of the network without faults.
        checkers: The checkers to run, by default `gray_checkers`. To only measure, pass
            `[Liveness()]`, which `form` needs.
    """
    ids = [NodeId(node) for node in range(1, nodes + 1)] if isinstance(nodes, int) else nodes
    arguments = {
        "seed": str(seed),
        "options": options,
        "checkers": gray_checkers(ids, deployment) if checkers is None else checkers,
    }
    links = deployment.links
    if deployment.transport == KNET:
        return _KnetGrayCluster(ids, deployment, knet_options=KnetOptions(links), **arguments)
    return _SecureGrayCluster(ids, deployment, secure_options=SecureOptions(links), **arguments)
