"""A simulated cluster whose nodes speak over several links, with verbs to break single ones.

Interface:   what `Cluster` speaks; faults of one link, hints of closed ports.
Corosync:    the interfaces of corosync.conf(5), each with a network of its own.
Invariants:  a transport derives from it and makes its nodes.
"""

from enum import IntEnum
from random import Random
from typing import Final, cast

from unisono._base.config.settings import RingSettings
from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing._simulator.cluster import Cluster, calls_bound
from unisono.testing._simulator.fabric import Fabric
from unisono.testing._simulator.link_options import Addresses, LinkOptions
from unisono.testing._simulator.linked_node import LinkedNode
from unisono.testing._simulator.network import Link, Network, NetworkOptions
from unisono.testing._simulator.node import SimulatedNode

MEETING_NS: Final = 8 * SECOND
"""What links may need after faults: a silence is noticed, and greetings are a second apart."""
CALLS_PER_RING_CALL: Final = 20
"""Pieces, heartbeats and reads: what one call of a ring's run comes to here, at most."""


class LinkedCluster(Cluster):
    """All that a run acts upon, with `link_options` below the rings."""

    nodes: dict[NodeId, LinkedNode]  # type: ignore[assignment]  # made by `_make_node`, and only there

    # -- what a transport says ---------------------------------------------------------------------

    node_class: type[LinkedNode]
    link_options: LinkOptions
    addresses: Addresses
    """Whoever derives sets this one and the options before the rest is made."""

    def _packet_type(self, packet: bytes) -> IntEnum | None:
        """What anybody sees of a packet's kind."""
        raise NotImplementedError

    # -- the cluster ------------------------------------------------------------------------------

    def _calls_bound(self, nodes: int) -> int:
        return CALLS_PER_RING_CALL * calls_bound(nodes)

    def _make_network(self, options: NetworkOptions) -> Network:
        self._hints = Random(f"{self.seed}/hints")
        how = self.link_options
        self.fabric = Fabric(
            self.scheduler, self.seed, options, how.links, how.path_bytes, self._packet_type
        )
        # In all that a cluster asks of a network a fabric is one; nodes of this kind ask for more.
        return cast("Network", self.fabric)

    def _make_node(self, node: NodeId, settings: RingSettings, lives_before: int = 0) -> LinkedNode:
        self.world.network = self.fabric.planes[0]
        machine = self.node_class(
            node,
            self.world,
            settings,
            self._make_group,
            fabric=self.fabric,
            link_options=self.link_options,
            addresses=self.addresses,
            seed=self.seed,
            lives_before=lives_before,
        )
        machine.hint = self._hint_of_closed_port
        return machine

    def _attach(self, *machines: SimulatedNode) -> None:
        def each(packet: bytes, source: NodeId, link: int) -> None:
            for machine in machines:
                if isinstance(machine, LinkedNode):
                    machine.arrive_over(packet, source, link)

        self.fabric.attach(machines[0].node, each)

    @property
    def datagrams_sent(self) -> int:
        """Datagrams that the rings gave away, one for each target."""
        return sum(node.frames_sent for node in self.nodes.values())

    def _hint_of_closed_port(self, source: NodeId, node: NodeId, link: int) -> None:
        """The kernel of `node` answers a packet of `source` to a port that is closed."""
        if self._hints.random() < self.link_options.hints and self.fabric.is_open(
            node, source, link
        ):
            delay = self.fabric.options.delay_min_ns
            self.scheduler.after(delay, self.nodes[source].unreachable, node, link)

    def recovery_bound(self, options: NetworkOptions) -> int:
        """Links come before rings."""
        return super().recovery_bound(options) + MEETING_NS

    # -- verbs: one link --------------------------------------------------------------------------

    def _plane(self, link: int) -> Network:
        return self.fabric.planes[link % len(self.fabric.planes)]

    def _ends(self, link: int, source: NodeId, target: NodeId) -> list[Link]:
        """One direction; all of a node (target 0); all (both 0)."""
        plane = self._plane(link)
        if source and target:
            return [(source, target)]
        return plane.links_of(source) if source else plane.links_between([])

    def cut_link(self, link: int, source: NodeId, target: NodeId) -> None:
        """Lose everything on one link: one direction, one node's (target 0), or all (both 0)."""
        self._fault(f"cut link {link} {source} > {target}")
        self._plane(link).cut(self._ends(link, source, target))

    def join_link(self, link: int, source: NodeId, target: NodeId) -> None:
        """End one such cut."""
        self._fault(f"rejoin link {link} {source} > {target}")
        self._plane(link).join(self._ends(link, source, target))

    def flap_link(self, link: int, period_ns: int) -> None:
        """Cut one link for all, and join it, in turns."""
        self._fault(f"flap link {link} every {period_ns / MS:g} ms")
        self._plane(link).flap(self._ends(link, NodeId(0), NodeId(0)), period_ns)

    def unflap_link(self, link: int) -> None:
        """No longer."""
        self._fault(f"unflap link {link}")
        self._plane(link).unflap(self._ends(link, NodeId(0), NodeId(0)))

    def set_network_of_link(self, link: int, **named: float) -> None:
        """Change the probabilities and durations of one link."""
        named_text = " ".join(f"{name}={value:g}" for name, value in named.items())
        self._fault(f"network of link {link} {named_text}")
        self._plane(link).change(**named)

    def narrow(self, link: int, max_payload: int) -> None:
        """The path of a link carries UDP payloads of at most `max_payload` bytes; 0: as before."""
        self._fault(f"link {link} carries {max_payload} bytes")
        payloads = self.fabric.max_payload
        payloads[link % len(payloads)] = max_payload or self.link_options.path_bytes

    def limit_path(self, node: NodeId, link: int, max_payload: int) -> None:
        """The node's own interface takes no more than that, and says so."""
        self._fault(f"interface {link} of {node} takes {max_payload} bytes")
        self.nodes[node].limit_path(link % self.link_options.links, max_payload)

    def hint(self, target: NodeId, about: NodeId, link: int) -> None:
        """Somebody says that the port of `about` is closed."""
        self._fault(f"hint {target} about {about} link {link}")
        if about != target:
            self.nodes[target].unreachable(about, link % self.link_options.links)
