"""The simulated clusters of the campaigns and scenarios.

They add the faults and the messages that `testing.Cluster` and corosync-vqsim do not need. The
fault descriptions enter the trace hash, so rewording one changes the digest of every run that uses
it.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from enum import IntEnum
from typing import Any, Final

from tests.simulation.payloads import PayloadGenerator
from tests.simulation.stub_services import APPLICATION, StubServices
from unisono._base.ids import MS, NodeId
from unisono.engine.net.ust.wire import PacketType
from unisono.engine.ring_interface import Guarantee, Multicast
from unisono.testing.simulator.checkers import SelfDelivery
from unisono.testing.simulator.cluster import Cluster, format_options, format_sides
from unisono.testing.simulator.linked_cluster import LinkedCluster, LinkedNode
from unisono.testing.simulator.local_clients import PendingRequest
from unisono.testing.simulator.network import (
    DatagramKind,
    Fabric,
    Link,
    LossFilter,
    Network,
    NetworkOptions,
)
from unisono.testing.simulator.node import SimulatedNode, Trap
from unisono.testing.simulator.secure_cluster import SecureCluster, SecureNode

DATAGRAM_COST_NS: Final = 5_000
"""The nominal processing time of one datagram. A slow process takes a multiple of it."""
TWIN_INCARNATION_OFFSET: Final = 1_000
"""The offset of a twin's incarnation numbers, which keeps them distinct from the original's."""
_PACKET_TYPES: Final = {kind.name.lower(): kind for kind in PacketType}


class CampaignCluster(Cluster):
    """A cluster with every fault that does not depend on the transport.

    Its nodes run `StubServices`, unless `create_services` is given.
    """

    def __init__(self, node_ids: Sequence[NodeId], **options: Any) -> None:
        options.setdefault("create_services", StubServices)
        super().__init__(node_ids, **options)
        self.payload_generator = PayloadGenerator()
        self.twins: dict[NodeId, SimulatedNode] = {}
        self._twin_count = 0

    @property
    def datagrams_sent(self) -> int:
        """The number of ring datagrams sent so far, counting each destination separately."""
        return self.network.sent

    # -- node faults -------------------------------------------------------------------------------

    def start(
        self,
        node: NodeId,
        *,
        keep_store: bool = True,
        stores_back: int = 0,
        force: bool = False,
    ) -> None:
        """Start a node's daemon, or cancel its pending crash if it is already running.

        `keep_store=False` discards the stored ring sequence, and `stores_back` restores an older
        one. Both are ignored while another node may still refer to a ring that this node created,
        because the ring ID could be reused. `force` applies them anyway, which is a Byzantine
        fault.
        """
        host = self.nodes[node]
        if host.running:
            host.cancel_crash()
            return
        if force:
            self._byzantine_fault(f"store of {node} is not what it was")
        elif (not keep_store or stores_back) and self._is_ring_referenced(node):
            keep_store, stores_back = True, 0
        host.start(keep_store=keep_store, stores_back=stores_back)

    def _is_ring_referenced(self, node: NodeId) -> bool:
        """Return True if another node may still act on a ring that `node` created."""
        return self.network.has_stale_datagrams or any(
            other.is_involved_with(node) for other in self.nodes.values()
        )

    def kill_within(self, node: NodeId, effects: int) -> None:
        """Kill a node's daemon after it has executed `effects` more effects."""
        if self.nodes[node].running:
            self.nodes[node].crash_after = effects

    def kill_in_send(self, node: NodeId, skips: int, choice: int) -> None:
        """Kill a daemon partway through a multicast, after letting `skips` others complete.

        `choice` determines which datagrams are still sent.
        """
        if self.nodes[node].running:
            self.nodes[node].crash_in_send = (skips, choice)

    def kill_in_state(self, node: NodeId, state: str, effects: int, within_ns: int) -> None:
        """Kill a daemon `effects` effects after it enters `state`, if that happens in time."""
        if self.nodes[node].running:
            self.nodes[node].trap = Trap(state, effects, self.now + within_ns)

    def freeze(self, node: NodeId) -> None:
        """Suspend a node and stop its clock, as when a virtual machine is paused."""
        self._fault(f"freeze {node}")
        self.nodes[node].pause(clock_too=True)

    def slow(self, node: NodeId, factor: int) -> None:
        """Make a node take `factor` times the nominal time per datagram; 1 restores full speed."""
        self._fault(f"slow {node} x{factor}")
        self.nodes[node].slow_down(DATAGRAM_COST_NS * factor if factor > 1 else 0)

    def disk_latency(self, node: NodeId, latency_ns: int) -> None:
        """Set how long each write to a node's disk takes. 0 restores full speed."""
        self._fault(f"disk {node} latency {latency_ns // MS} ms")
        self.nodes[node].disk.set_latency(latency_ns)

    def drift(self, node: NodeId, parts_per_million: int) -> None:
        """Make a node's clock run fast by the given rate, or slow if negative."""
        self._fault(f"drift {node} {parts_per_million:+} ppm")
        self.nodes[node].drift(parts_per_million)

    def leap(self, node: NodeId, nanoseconds: int) -> None:
        """Jump a node's clock forward."""
        self._fault(f"leap {node} {nanoseconds / MS:g} ms")
        self.nodes[node].leap(nanoseconds)

    def stall_clients(self, node: NodeId, is_stalled: bool) -> None:
        """Make all clients of a node stop reading, or resume."""
        self._fault(f"clients of {node} {'stop' if is_stalled else 'resume'} reading")
        server = self.ipc.get(node)
        if server is not None and is_stalled:
            server.stall_all()
        elif server is not None:
            server.wake_all()

    def write_files(self, window: int, maximum: int, mtu: int, broken: int) -> None:
        """Write new flow control settings to every node's configuration file.

        Unless `mtu` is 0, it becomes `netmtu`, which awaits a restart. The file of node `broken`
        becomes invalid. Do nothing during a reload, since some nodes would already have read the
        old files.
        """
        if any(host.is_reloading for host in self.nodes.values()):
            return
        values = f"window {window}, {maximum} a visit" + (f", netmtu {mtu}" if mtu else "")
        self._fault(f"files: {values}, broken at {broken or 'nobody'}")
        for node, host in self.nodes.items():
            host.file.is_broken = node == broken
            host.file.ring = replace(
                host.settings,
                window_size=window,
                max_messages=maximum,
                all_unisono_window_size=window,
                all_unisono_max_messages=maximum,
                net_mtu_bytes=mtu or host.settings.net_mtu_bytes,
            )

    def reload(self, node: NodeId) -> None:
        """Send SIGHUP to a daemon, which makes the whole ring reload its configuration."""
        self._fault(f"reload {node}")
        self.nodes[node].request_reload()

    # -- network faults ----------------------------------------------------------------------------

    def rejoin(self, sides: Sequence[Sequence[NodeId]]) -> None:
        """Undo one `partition` with the same sides, leaving other cuts in place."""
        self._fault("rejoin " + format_sides(sides))
        self.network.join(self.network.links_between(sides))

    def rejoin_one_way(self, source: NodeId, target: NodeId) -> None:
        """Undo one `cut_one_way` between the same nodes."""
        self._fault(f"rejoin {source} > {target}")
        self.network.join([(source, target)])

    def flap(self, sides: Sequence[Sequence[NodeId]], period_ns: int) -> None:
        """Alternately partition and rejoin the sides, switching every `period_ns`."""
        self._fault(f"flap {format_sides(sides)} every {period_ns / MS:g} ms")
        self.network.flap(self.network.links_between(sides), period_ns)

    def unflap(self, sides: Sequence[Sequence[NodeId]]) -> None:
        """Stop the flapping between these sides."""
        self._fault(f"unflap {format_sides(sides)}")
        self.network.unflap(self.network.links_between(sides))

    def clog(self, links: Sequence[Link]) -> None:
        """Hold back all datagrams on `links`. The pair (n, n) stands for all links of node n."""
        self._fault(f"clog {_format_links(links)}")
        self.network.clog(self._all_links(links))

    def unclog(self, links: Sequence[Link]) -> None:
        """Undo one `clog`, delivering the datagrams that were held back."""
        self._fault(f"unclog {_format_links(links)}")
        self.network.unclog(self._all_links(links))

    def _all_links(self, links: Sequence[Link]) -> list[Link]:
        expanded: list[Link] = []
        for source, target in links:
            expanded += self.network.links_of(source) if source == target else [(source, target)]
        return expanded

    def add_loss_filter(self, kind: str, source: NodeId, target: NodeId, loss: float) -> None:
        """Drop a fraction of one kind of datagram. "" matches any kind, and 0 any node."""
        self._fault(f"sieve {kind or 'any'} {source} > {target} {loss:g}")
        self.network.add_loss_filter(self._loss_filter(kind, source, target, loss))

    def remove_loss_filter(self, kind: str, source: NodeId, target: NodeId, loss: float) -> None:
        """Remove the loss filter that was added with the same arguments."""
        self._fault(f"unsieve {kind or 'any'} {source} > {target} {loss:g}")
        self.network.remove_loss_filter(self._loss_filter(kind, source, target, loss))

    def _loss_filter(self, kind: str, source: NodeId, target: NodeId, loss: float) -> LossFilter:
        matched = self._find_kind(kind) if kind else None
        return LossFilter(matched, source or None, target or None, loss)

    def _find_kind(self, name: str) -> IntEnum | None:
        """Return the packet type that the network sees for this datagram kind, if it sees one."""
        return DatagramKind[name.upper()]

    def set_network_of_pair(self, source: NodeId, target: NodeId, **changes: float) -> None:
        """Override the network options of one link, or reset them if none are given.

        The pair (n, n) stands for all links of node n.
        """
        self._fault(f"network {_format_links([(source, target)])} {format_options(changes)}")
        for link in self._all_links([(source, target)]):
            self.network.change_link(link, **changes)

    # -- Byzantine faults --------------------------------------------------------------------------

    def corrupt(self, fraction: float) -> None:
        """Corrupt or truncate the given fraction of datagrams."""
        self._byzantine_fault(f"corrupt {fraction:g}")
        self.network.change(corrupt=fraction)

    def twin(self, node: NodeId) -> None:
        """Start a clone of a node, with the same ID, storage and addresses."""
        if node in self.twins:
            return
        self._byzantine_fault(f"twin of {node}")
        original = self.nodes[node]
        self._twin_count += 1
        twin = self._create_node(
            node, original.settings, TWIN_INCARNATION_OFFSET * self._twin_count
        )
        twin.disk.ring_seq = original.disk.ring_seq
        self.twins[node] = twin
        self._attach(original, twin)
        twin.start()

    def end_twin(self, node: NodeId) -> None:
        """Kill the clone that `twin` started."""
        twin = self.twins.pop(node, None)
        if twin is not None:
            self._fault(f"end of the twin of {node}")
            self._attach(self.nodes[node])
            twin.crash()

    def _attach(self, *hosts: SimulatedNode) -> None:
        """Deliver datagrams for a shared address to each of the given nodes."""

        def deliver(datagram: bytes, source: NodeId) -> None:
            for host in hosts:
                host.arrive(datagram, source)

        self.network.attach(hosts[0].node, deliver)

    def _byzantine_fault(self, description: str) -> None:
        self.is_byzantine = True
        self._fault(description)

    # -- messages ----------------------------------------------------------------------------------

    def send(self, node: NodeId, size: int, *, safe: bool) -> bytes:
        """Multicast a unique payload of `size` bytes from `node`, and return the payload."""
        payload = self.payload_generator.generate(size)
        self.send_payload(node, payload, safe=safe)
        return payload

    def send_payload(self, node: NodeId, payload: bytes, *, safe: bool) -> None:
        """Multicast `payload` from `node` as an application message."""
        guarantee = Guarantee.SAFE if safe else Guarantee.AGREED
        self.nodes[node].offer(PendingRequest(Multicast(APPLICATION, payload, guarantee)))

    # -- recovery ----------------------------------------------------------------------------------

    def clear_faults(self, options: NetworkOptions) -> int:
        """Kill the twins and end all other faults."""
        for node in list(self.twins):
            self.end_twin(node)
        return super().clear_faults(options)

    def enable_self_delivery_check(self) -> None:
        """Check self delivery for all messages sent from now on.

        This is for Byzantine runs, in which delivery is guaranteed only after the faults have
        ended.
        """
        checker = SelfDelivery()
        checker.attach(self.trace)
        self.checkers.append(checker)
        self._self_delivery_checkers.append(checker)


class CampaignFabric(Fabric):
    """A fabric with the further methods of `Network` that `CampaignCluster` and its runs use."""

    @property
    def replays(self) -> int:
        """The number of replayed packets still in flight."""
        return sum(plane.replays for plane in self.planes)

    @property
    def replays_until(self) -> int:
        """The arrival time of the last replayed packet."""
        return max(plane.replays_until for plane in self.planes)

    def links_of(self, node: NodeId) -> list[Link]:
        return self.planes[0].links_of(node)

    def join(self, links: Iterable[Link]) -> None:
        links = list(links)
        for plane in self.planes:
            plane.join(links)

    def flap(self, links: Sequence[Link], period_ns: int) -> None:
        for plane in self.planes:
            plane.flap(links, period_ns)

    def unflap(self, links: Sequence[Link]) -> None:
        for plane in self.planes:
            plane.unflap(links)

    def clog(self, links: Iterable[Link]) -> None:
        links = list(links)
        for plane in self.planes:
            plane.clog(links)

    def unclog(self, links: Iterable[Link]) -> None:
        links = list(links)
        for plane in self.planes:
            plane.unclog(links)

    def add_loss_filter(self, loss_filter: LossFilter) -> None:
        for plane in self.planes:
            plane.add_loss_filter(loss_filter)

    def remove_loss_filter(self, loss_filter: LossFilter) -> None:
        for plane in self.planes:
            plane.remove_loss_filter(loss_filter)

    def change_link(self, link: Link, **changes: float) -> None:
        for plane in self.planes:
            plane.change_link(link, **changes)


class LinkedCampaignCluster(LinkedCluster, CampaignCluster):
    """A cluster with several links, and the faults that affect one of them."""

    nodes: dict[NodeId, LinkedNode]  # type: ignore[assignment]  # `_create_node` creates only this type.
    fabric_class = CampaignFabric

    @property
    def datagrams_sent(self) -> int:
        """The number of datagrams that the rings passed to their transports, per destination."""
        return sum(node.frames_sent for node in self.nodes.values())

    def _attach(self, *hosts: SimulatedNode) -> None:
        def deliver(link: int, packet: bytes, source: NodeId) -> None:
            for host in hosts:
                if isinstance(host, LinkedNode):
                    host.arrive_over(link, packet, source)

        self.fabric.attach(hosts[0].node, deliver)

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
        self._fault(f"network of link {link} {format_options(changes)}")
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


class SecureCampaignCluster(SecureCluster, LinkedCampaignCluster):
    """A cluster that uses the secure transport."""

    nodes: dict[NodeId, SecureNode]  # type: ignore[assignment]  # `_create_node` creates only this type.

    def _find_kind(self, name: str) -> IntEnum | None:
        """Return the named packet type. All ring datagram types map to GROUP."""
        return _PACKET_TYPES.get(name, PacketType.GROUP)


def _format_links(links: Sequence[Link]) -> str:
    return " ".join(str(s) if s == t else f"{s}>{t}" for s, t in links)
