"""The networks of a cluster with several links, combined behind the `Network` interface.

Each link, like an interface in corosync.conf(5), has its own network, called a plane. Faults
injected through the fabric affect all planes; use `planes` to affect one link. Packets that exceed
the path MTU are dropped silently, as by a router that sends no ICMP errors.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from functools import partial
from random import Random
from typing import Final, TypeAlias

from unisono._base.ids import NodeId
from unisono.engine.net.ust.wire import HEADER_BYTES, MAGIC, PacketType
from unisono.testing.simulator.network import Link, LossFilter, Network, NetworkOptions
from unisono.testing.simulator.scheduler import Scheduler

_TYPES: Final = {int(kind): kind for kind in PacketType}

LinkInlet: TypeAlias = Callable[[bytes, NodeId, int], None]
"""A callback that receives a packet, its source node and its link number."""


def packet_type(packet: bytes) -> IntEnum | None:
    """Return the type in a secure-transport packet's header, or None if it has no header."""
    if len(packet) < HEADER_BYTES or packet[0] != MAGIC:
        return None
    return _TYPES.get(packet[1] & 0x0F)


class Fabric:
    """A set of networks, one per link, each with its own random number generator."""

    def __init__(
        self,
        scheduler: Scheduler,
        seed: str,
        options: NetworkOptions,
        links: int,
        path_bytes: int = 1_472,
        classify: Callable[[bytes], IntEnum | None] = packet_type,
    ) -> None:
        """Create the planes. `classify` returns a packet's type as visible on the wire."""
        self.planes: Final = tuple(
            Network(scheduler, Random(f"{seed}/network/{link}"), options, classify)
            for link in range(links)
        )
        self.path_bytes = path_bytes
        self.max_payload: Final = [path_bytes] * links
        """The largest UDP payload that each link can carry."""
        self.listeners: list[Callable[[NodeId, NodeId, int, bytes], None]] = []
        """Callbacks that see every packet as it is sent, as (source, target, link, packet)."""
        self.interceptor: Callable[[NodeId, NodeId, int, bytes], bool] | None = None
        """A callback that may remove a packet from the network by returning True."""
        self.too_large = 0
        """The number of packets dropped for exceeding the path MTU."""

    def attach(self, node: NodeId, inlet: LinkInlet) -> None:
        """Register `inlet(packet, source, link)` to receive the packets for `node`."""
        for link, plane in enumerate(self.planes):
            plane.attach(node, partial(_deliver_on_link, inlet, link))

    def send(self, source: NodeId, target: NodeId, link: int, packet: bytes) -> None:
        """Send a packet over one link, which may delay, duplicate or drop it."""
        for listener in self.listeners:
            listener(source, target, link, packet)
        if len(packet) > self.max_payload[link]:
            self.too_large += 1
        elif self.interceptor is None or not self.interceptor(source, target, link, packet):
            self.planes[link].send(source, target, packet)

    def is_open(self, source: NodeId, target: NodeId, link: int) -> bool:
        """Return True if the link is not cut from `source` to `target`."""
        return self.planes[link].is_open((source, target))

    # -- totals over all planes --------------------------------------------------------------------

    @property
    def options(self) -> NetworkOptions:
        """The network options of link 0."""
        return self.planes[0].options

    @property
    def sent(self) -> int:
        """The number of packets sent on all links."""
        return sum(plane.sent for plane in self.planes)

    @property
    def delivered(self) -> int:
        """The number of packets delivered on all links."""
        return sum(plane.delivered for plane in self.planes)

    @property
    def replays(self) -> int:
        """The number of replayed packets still in flight."""
        return sum(plane.replays for plane in self.planes)

    @property
    def replays_until(self) -> int:
        """The arrival time of the last replayed packet."""
        return max(plane.replays_until for plane in self.planes)

    @property
    def last_arrival(self) -> int:
        """The arrival time of the last packet in flight."""
        return max(plane.last_arrival for plane in self.planes)

    @property
    def has_stale_datagrams(self) -> bool:
        """Whether replayed or clogged packets may still arrive."""
        return any(plane.has_stale_datagrams for plane in self.planes)

    # -- faults on all planes (see Network) --------------------------------------------------------

    def links_between(self, sides: Iterable[Iterable[NodeId]]) -> list[Link]:
        return self.planes[0].links_between(sides)

    def links_of(self, node: NodeId) -> list[Link]:
        return self.planes[0].links_of(node)

    def partition(self, sides: Iterable[Iterable[NodeId]]) -> None:
        links = self.links_between(sides)
        for plane in self.planes:
            plane.cut(links)

    def join(self, links: Iterable[Link]) -> None:
        links = list(links)
        for plane in self.planes:
            plane.join(links)

    def cut_one_way(self, source: NodeId, target: NodeId) -> None:
        for plane in self.planes:
            plane.cut_one_way(source, target)

    def heal(self) -> None:
        for plane in self.planes:
            plane.heal()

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

    def change(self, **changes: float) -> None:
        for plane in self.planes:
            plane.change(**changes)

    def change_link(self, link: Link, **changes: float) -> None:
        for plane in self.planes:
            plane.change_link(link, **changes)

    def clear_faults(self, options: NetworkOptions) -> None:
        self.max_payload[:] = [self.path_bytes] * len(self.planes)
        for plane in self.planes:
            plane.clear_faults(options)


def _deliver_on_link(inlet: LinkInlet, link: int, packet: bytes, source: NodeId) -> None:
    inlet(packet, source, link)
