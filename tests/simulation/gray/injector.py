"""Injection and repair of gray faults. Overlapping faults add up, and each is repaired alone."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from tests.simulation.campaign_cluster import CampaignCluster, LinkedCampaignCluster
from tests.simulation.clients import ipc_of
from tests.simulation.gray.clients import GreedyClient, StoppedClient
from tests.simulation.gray.fault import NETWORK_KINDS, GrayFault
from unisono._base.ids import MS, NodeId

IPV4_UDP_HEADER_BYTES: Final = 28
_CLIENTS: Final[dict[str, type[GreedyClient | StoppedClient]]] = {
    "greedy_client": GreedyClient,
    "stopped_client": StoppedClient,
}


class Injector:
    """The active gray faults of one cluster."""

    def __init__(self, cluster: CampaignCluster, set_stale: Callable[[NodeId, bool], None]) -> None:
        """Create the injector. `set_stale` replaces a node's configuration file."""
        self._cluster = cluster
        self._set_stale = set_stale
        self._members = cluster.world.members
        self.active: dict[GrayFault, object] = {}
        """The active faults, each with a handle that identifies its timers."""
        self._outages: set[tuple[GrayFault, NodeId]] = set()
        """The intermittent faults that are in the bad part of their period, with their node."""
        self._clients: dict[tuple[GrayFault, NodeId], GreedyClient | StoppedClient] = {}
        self._planes = [cluster.network]
        if isinstance(cluster, LinkedCampaignCluster):
            self._planes = list(cluster.fabric.planes)
            cluster.fabric.listeners.append(partial(self._reject, cluster))

    def begin(self, fault: GrayFault) -> None:
        """Inject a fault that is not active yet."""
        handle = self.active[fault] = object()
        nodes = fault.nodes or self._members
        if fault.kind == "flap":
            self._toggle(fault, nodes[0], handle)
        elif fault.kind in NETWORK_KINDS:
            self._update_paths(fault)
        elif fault.kind in ("pause", "stutter"):
            for at, node in enumerate(nodes):
                # Stagger stuttering nodes, since a common pause is indistinguishable from none.
                offset_ns = int(fault.values[-1] * MS) * at // len(nodes)
                delay_ns = offset_ns if fault.kind == "stutter" else 0
                self._cluster.scheduler.after(delay_ns, self._toggle, fault, node, handle)
        else:
            for node in nodes:
                self._begin_on_node(fault, node)

    def end(self, fault: GrayFault) -> None:
        """Repair an active fault."""
        del self.active[fault]
        self._outages = {outage for outage in self._outages if outage[0] != fault}
        if fault.kind in NETWORK_KINDS:
            self._update_paths(fault)
        else:
            for node in fault.nodes or self._members:
                self._end_on_node(fault, node)

    def poll_clients(self) -> None:
        """Let the badly behaved clients act."""
        for client in self._clients.values():
            client.poll()

    def keeps_down(self, node: NodeId) -> bool:
        """Return True if an active fault keeps the node's daemon from running."""
        return any(self._on_node(node, "crash", "stop"))

    # -- nodes -------------------------------------------------------------------------------------

    def _on_node(self, node: NodeId, *kinds: str) -> Iterator[GrayFault]:
        for fault in self.active:
            if fault.kind in kinds and node in (fault.nodes or self._members):
                yield fault

    def _begin_on_node(self, fault: GrayFault, node: NodeId) -> None:
        cluster = self._cluster
        host = cluster.nodes[node]
        if fault.kind == "crash" or (fault.kind == "stop" and host.paused):
            host.crash()
        elif fault.kind == "stop":
            host.leave()
        elif fault.kind == "freeze":
            self._update_pause(node)
        elif fault.kind == "slow_disk":
            self._update_disk(node)
        elif fault.kind == "stale":
            self._update_file(node)
        else:
            self._clients[fault, node] = _CLIENTS[fault.kind](
                ipc_of(cluster, node), cluster.payload_generator
            )

    def _end_on_node(self, fault: GrayFault, node: NodeId) -> None:
        if fault.kind in ("crash", "stop"):
            self._restart(node)
        elif fault.kind == "slow_disk":
            self._update_disk(node)
        elif fault.kind == "stale":
            self._update_file(node)
        elif fault.kind in _CLIENTS:
            self._clients.pop((fault, node)).close()
        else:
            self._update_pause(node)

    def _restart(self, node: NodeId) -> None:
        self._cluster.nodes[node].crash()
        self._cluster.start(node)

    def _update_file(self, node: NodeId) -> None:
        self._set_stale(node, any(self._on_node(node, "stale")))
        self._restart(node)

    def _update_disk(self, node: NodeId) -> None:
        latency_ms = sum(fault.values[0] for fault in self._on_node(node, "slow_disk"))
        self._cluster.nodes[node].disk.set_latency(int(latency_ms * MS))

    def _update_pause(self, node: NodeId) -> None:
        host = self._cluster.nodes[node]
        if any(self._on_node(node, "freeze")):
            host.pause(clock_too=True)
        elif any(
            (fault, node) in self._outages for fault in self._on_node(node, "pause", "stutter")
        ):
            host.pause()
        else:
            host.resume()

    def _toggle(self, fault: GrayFault, node: NodeId, handle: object) -> None:
        """Begin or end one outage of an intermittent fault, and schedule the next change."""
        if self.active.get(fault) is not handle:
            return
        self._outages ^= {(fault, node)}
        is_out = (fault, node) in self._outages
        if is_out or fault.kind != "pause":
            delay_ms = fault.values[0] if is_out else fault.values[1] - fault.values[0]
            self._cluster.scheduler.after(int(delay_ms * MS), self._toggle, fault, node, handle)
        if fault.kind == "flap":
            self._update_paths(fault)
        else:
            self._update_pause(node)

    # -- paths -------------------------------------------------------------------------------------

    def _reject(
        self,
        cluster: LinkedCampaignCluster,
        source: NodeId,
        target: NodeId,
        link: int,
        _packet: bytes,
    ) -> None:
        for fault in self.active:
            if fault.kind == "reject" and fault.link in (None, link):
                if (source, target) in fault.paths(self._members):
                    report = cluster.nodes[source].unreachable
                    cluster.scheduler.after(MS, report, target, link)

    def _update_paths(self, changed: GrayFault) -> None:
        """Recompute the options of the paths that `changed` affects from all active faults."""
        paths = {fault: set(fault.paths(self._members)) for fault in self.active}
        for link, plane in enumerate(self._planes):
            for path in changed.paths(self._members):
                faults = [
                    fault for fault in paths if fault.link in (None, link) and path in paths[fault]
                ]
                plane.change_link(path)
                if faults:
                    plane.change_link(path, **self._options(faults, link))

    def _options(self, faults: list[GrayFault], link: int) -> dict[str, float]:
        base = self._planes[link].options
        delay_ns, passing, sizes = base.delay_min_ns, 1.0 - base.loss, []
        for fault in faults:
            if fault.kind == "delay":
                delay_ns += int(fault.values[0] * MS)
            elif fault.kind == "loss":
                passing *= 1.0 - fault.values[0]
            elif fault.kind == "mtu":
                sizes.append(int(fault.values[0]) - IPV4_UDP_HEADER_BYTES)
            elif fault.kind != "flap" or any(fault == item for item, _ in self._outages):
                passing = 0.0
        return {
            "delay_min_ns": delay_ns,
            "loss": 1.0 - passing,
            "datagram_bytes_max": min(sizes, default=0),
        }
