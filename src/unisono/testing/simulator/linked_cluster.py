"""The base class of simulated clusters that have several links.

Each link, like an interface in corosync.conf(5), has its own network. This class adds faults on
individual links and port-unreachable errors; each transport provides a subclass.
"""

from enum import IntEnum
from random import Random
from typing import Final, cast

from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.config.settings import RingSettings
from unisono.testing.simulator.cluster import Cluster, calls_bound
from unisono.testing.simulator.fabric import Fabric
from unisono.testing.simulator.link_options import Addresses, LinkOptions
from unisono.testing.simulator.linked_node import LinkedNode
from unisono.testing.simulator.network import Link, Network, NetworkOptions
from unisono.testing.simulator.node import SimulatedNode

LINK_RECOVERY_NS: Final = 8 * SECOND
"""Extra recovery time for links to detect silence and retry handshakes, one second apart."""
CALLS_PER_RING_CALL: Final = 20
"""The factor by which fragments, heartbeats and reads multiply a run's scheduler calls."""


class LinkedCluster(Cluster):
    """A simulated cluster whose nodes communicate over several links."""

    nodes: dict[NodeId, LinkedNode]  # type: ignore[assignment]  # `_create_node` creates only this type.

    # -- provided by subclasses --------------------------------------------------------------------

    node_class: type[LinkedNode]
    link_options: LinkOptions
    addresses: Addresses
    """Subclasses must set this and `link_options` before calling the base constructor."""

    def _packet_type(self, packet: bytes) -> IntEnum | None:
        """Return the packet's type as visible on the wire, or None if it is not visible."""
        raise NotImplementedError

    # -- overrides ---------------------------------------------------------------------------------

    def _calls_bound(self, nodes: int) -> int:
        return CALLS_PER_RING_CALL * calls_bound(nodes)

    def _create_network(self, options: NetworkOptions) -> Network:
        self._unreachable_random = Random(f"{self.seed}/hints")
        link_options = self.link_options
        self.fabric = Fabric(
            self.scheduler,
            self.seed,
            options,
            link_options.links,
            link_options.path_bytes,
            self._packet_type,
        )
        # A Fabric provides every Network method that the cluster itself uses.
        return cast("Network", self.fabric)

    def _create_node(
        self, node: NodeId, settings: RingSettings, previous_incarnations: int = 0
    ) -> LinkedNode:
        self.world.network = self.fabric.planes[0]
        host = self.node_class(
            node,
            self.world,
            settings,
            self._create_services,
            fabric=self.fabric,
            link_options=self.link_options,
            addresses=self.addresses,
            seed=self.seed,
            previous_incarnations=previous_incarnations,
        )
        host.on_closed_port = self._report_closed_port
        return host

    def _attach(self, *hosts: SimulatedNode) -> None:
        def deliver(packet: bytes, source: NodeId, link: int) -> None:
            for host in hosts:
                if isinstance(host, LinkedNode):
                    host.arrive_over(packet, source, link)

        self.fabric.attach(hosts[0].node, deliver)

    @property
    def datagrams_sent(self) -> int:
        """The number of datagrams that the rings passed to their transports, per destination."""
        return sum(node.frames_sent for node in self.nodes.values())

    def _report_closed_port(self, source: NodeId, node: NodeId, link: int) -> None:
        """Possibly return a port-unreachable error from `node` to `source`."""
        if self._unreachable_random.random() < self.link_options.hints and self.fabric.is_open(
            node, source, link
        ):
            delay = self.fabric.options.delay_min_ns
            self.scheduler.after(delay, self.nodes[source].unreachable, node, link)

    def run_until_converged(self, deadline: int) -> bool:
        """Also wait until no peer is suspect. Loss is measured over a window that outlasts it."""
        return self._run_until(deadline, lambda: self.liveness.settled and not self._has_suspect())

    def _has_suspect(self) -> bool:
        return any(
            peer["state"] == "suspect"
            for host in self.nodes.values()
            if host.transport is not None
            for peer in host.transport.status(self.now)["health"]
        )

    def recovery_bound(self, options: NetworkOptions) -> int:
        """Return the ring's recovery time plus the time that the links need to come back."""
        return super().recovery_bound(options) + LINK_RECOVERY_NS

    # -- faults on one link ------------------------------------------------------------------------

    def _plane(self, link: int) -> Network:
        return self.fabric.planes[link % len(self.fabric.planes)]

    def _ends(self, link: int, source: NodeId, target: NodeId) -> list[Link]:
        """Return the directions that `source` and `target` select; see `cut_link`."""
        plane = self._plane(link)
        if source and target:
            return [(source, target)]
        return plane.links_of(source) if source else plane.links_between([])

    def cut_link(self, link: int, source: NodeId, target: NodeId) -> None:
        """Cut one link in one direction, for one node (`target` 0), or for all (both 0)."""
        self._fault(f"cut link {link} {source} > {target}")
        self._plane(link).cut(self._ends(link, source, target))

    def join_link(self, link: int, source: NodeId, target: NodeId) -> None:
        """Undo one `cut_link` with the same arguments."""
        self._fault(f"rejoin link {link} {source} > {target}")
        self._plane(link).join(self._ends(link, source, target))

    def flap_link(self, link: int, period_ns: int) -> None:
        """Alternately cut and restore one link for all nodes, switching every `period_ns`."""
        self._fault(f"flap link {link} every {period_ns / MS:g} ms")
        self._plane(link).flap(self._ends(link, NodeId(0), NodeId(0)), period_ns)

    def unflap_link(self, link: int) -> None:
        """Stop the flapping of one link."""
        self._fault(f"unflap link {link}")
        self._plane(link).unflap(self._ends(link, NodeId(0), NodeId(0)))

    def set_network_of_link(self, link: int, **changes: float) -> None:
        """Change fields of the `NetworkOptions` of one link."""
        changes_text = " ".join(f"{name}={value:g}" for name, value in changes.items())
        self._fault(f"network of link {link} {changes_text}")
        self._plane(link).change(**changes)

    def narrow(self, link: int, max_payload: int) -> None:
        """Limit a link's path to UDP payloads of `max_payload` bytes; 0 restores the default."""
        self._fault(f"link {link} carries {max_payload} bytes")
        payloads = self.fabric.max_payload
        payloads[link % len(payloads)] = max_payload or self.link_options.path_bytes

    def limit_path(self, node: NodeId, link: int, max_payload: int) -> None:
        """Set the MTU of a node's own interface, which its transport is told about."""
        self._fault(f"interface {link} of {node} takes {max_payload} bytes")
        self.nodes[node].limit_path(link % self.link_options.links, max_payload)

    def forge_unreachable(self, target: NodeId, reported: NodeId, link: int) -> None:
        """Send `target` a forged port-unreachable error about node `reported`."""
        self._fault(f"hint {target} about {reported} link {link}")
        if reported != target:
            self.nodes[target].unreachable(reported, link % self.link_options.links)
