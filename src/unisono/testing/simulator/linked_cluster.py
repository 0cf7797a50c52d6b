"""The base classes of simulated clusters that have several links.

Each link, like an interface in corosync.conf(5), has its own network. `LinkedCluster` adds
port-unreachable errors, and `LinkedNode` drives the transport of one node. Each transport provides
a subclass of both.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import cache
from random import Random
from typing import Any, Final, NamedTuple, cast, get_args

from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.config.settings import LinkSettings, RingSettings, Settings
from unisono.engine.core import Services, run_effects
from unisono.engine.net.links.events import (
    ALL_NODES,
    Begin,
    ControlReceived,
    FramesReceived,
    Path,
    PathLimit,
    Paused,
    PeerGone,
    RingNotification,
    Shutdown,
    Transmit,
    Unreachable,
)
from unisono.engine.net.links.link_config import LinkConfig, make_link_config
from unisono.engine.ring_interface import (
    Exclude,
    LeaseReceived,
    Left,
    NodeDown,
    SendAll,
    SendTo,
    StoreVote,
)
from unisono.testing.simulator import trace
from unisono.testing.simulator.cluster import Cluster, calls_bound
from unisono.testing.simulator.network import Fabric, Inlet, Network, NetworkOptions
from unisono.testing.simulator.node import INBOX_BYTES_MAX, READ_PER_WAKE_MAX, SimulatedNode, World

PORT: Final = 5405
READ_NS: Final = 20_000
"""The delay between a packet's arrival and the event loop reading it."""
UNREACHABLE_INTERVAL_NS: Final = 20 * MS
"""The minimum interval between port-unreachable errors, which the kernel rate-limits."""
LINK_RECOVERY_NS: Final = 8 * SECOND
"""Extra recovery time for links to detect silence and retry handshakes, one second apart."""
CALLS_PER_RING_CALL: Final = 20
"""The factor by which fragments, heartbeats and reads multiply a run's scheduler calls."""


@dataclass(frozen=True, slots=True)
class LinkOptions:
    """The link settings that all nodes share."""

    links: int = 1
    link_mode: str = "passive"
    priorities: tuple[int, ...] = (1,)
    """The link priorities, indexed by link number."""
    ping_interval_ns: int = 50 * MS
    ping_timeout_ns: int = 200 * MS
    mtu_interval_ns: int = 30 * SECOND
    path_bytes: int = 1_472
    """The largest UDP payload that the paths carry. The default corresponds to an MTU of 1500."""
    interface_bytes: int = 1_472
    """The largest UDP payload that the local interfaces accept, which the nodes know."""
    single_link_every: int = 0
    """If non-zero, every n-th node has an address on link 0 only."""
    hints: float = 1.0
    """The fraction of packets to a closed port that trigger a port-unreachable error."""
    failover_ns: int = 0
    """The value of `totem.failover_timeout`; 0 leaves failure detection to Totem's timers."""

    def links_of(self, position: int) -> int:
        """Return the number of links of the node at this position in the nodelist."""
        return (
            1 if self.single_link_every and position % self.single_link_every == 0 else self.links
        )

    def plan(self, me: NodeId, positions: Mapping[NodeId, int], silence_ns: int) -> LinkConfig:
        """Return the link configuration of node `me`, given the nodelist positions."""
        links = tuple(
            LinkSettings(
                number,
                PORT + number,
                priority=self.priorities[number % len(self.priorities)],
                ping_interval_ns=self.ping_interval_ns,
                ping_timeout_ns=self.ping_timeout_ns,
                idle_interval_ns=self.ping_timeout_ns,
            )
            for number in range(self.links)
        )
        own = self.links_of(positions[me])
        return LinkConfig(
            {
                node: links[: min(own, self.links_of(position))]
                for node, position in positions.items()
                if node != me
            },
            self.link_mode,
            0,
            self.mtu_interval_ns,
            silence_ns=silence_ns,
            failover_ns=self.failover_ns,
        )


class Addresses:
    """The network addresses of a cluster's nodes."""

    def __init__(self, nodes: Sequence[NodeId]) -> None:
        self.positions: Final = {node: position for position, node in enumerate(nodes, 1)}
        self.origin: Final = cache(lambda node, link: Origin(node, link, self.address(node, link)))
        """Returns the origin of the packets that a node sends over a link."""

    def address(self, node: NodeId, link: int) -> str:
        """Return the node's address and port on the given link."""
        return f"10.{link}.0.{self.positions[node]}:{PORT + link}"


class Origin(NamedTuple):
    """The apparent source of a packet. `node` is None if the address belongs to no node."""

    node: NodeId | None
    link: int
    address: str


class LinkedCluster(Cluster):
    """A simulated cluster whose nodes communicate over several links."""

    nodes: dict[NodeId, LinkedNode]  # type: ignore[assignment]  # `_create_node` creates only this type.

    # -- provided by subclasses --------------------------------------------------------------------

    node_class: type[LinkedNode]
    fabric_class = Fabric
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
        self.fabric = self.fabric_class(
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


class LinkedNode(SimulatedNode):
    """A simulated node that runs a multi-link transport below the ring.

    It mirrors the daemon's driver for such transports. Packets that arrive while the loop is busy
    are read in batches per link and sender, as from a socket, and effects are executed one at a
    time, in order. The node never decides to inject a fault itself.
    """

    def __init__(
        self,
        node: NodeId,
        world: World,
        settings: RingSettings,
        create_services: Callable[[NodeId, RingSettings], Services],
        *,
        fabric: Fabric,
        link_options: LinkOptions,
        addresses: Addresses,
        seed: str,
        previous_incarnations: int = 0,
    ) -> None:
        super().__init__(
            node, world, settings, create_services, previous_incarnations=previous_incarnations
        )
        self.fabric = fabric
        self.link_options = link_options
        self.addresses = addresses
        self._seed = seed
        self.transport: Any = None
        """The transport's state machine, or None while the daemon is down."""
        self.loaded: Settings | None = None
        """The complete settings for the next start, if they come from a configuration file."""
        self.frames_sent = 0
        """The number of frames that the ring passed to the transport, per destination."""
        self.on_closed_port: Callable[[NodeId, NodeId, int], None] = _ignore_closed_port
        """The callback that reports this node's closed port to a sender."""
        self._is_reading = False
        self._read_ns = READ_NS
        self._last_unreachable: dict[tuple[NodeId, int], int] = {}
        self._paused_at = 0
        self._is_sending_all = False
        self._ring_has_input = False
        self._accept: Inlet = self._pass_to_ring
        self._handlers |= {
            Transmit: self._transmit,
            FramesReceived: self._arrived,
            ControlReceived: lambda _: None,
            PeerGone: self._peer_gone,
            Exclude: self._notify_ring,
            LeaseReceived: self._notify_ring,
            **dict.fromkeys(get_args(RingNotification), self._notify_transport),
            **self._extra_handlers(),
        }
        subscribers = world.trace.subscribers
        self._submit_listeners = subscribers(trace.FrameSubmitted)
        self._accept_listeners = subscribers(trace.FrameAccepted)
        self._packet_listeners = subscribers(trace.PacketSent)
        fabric.attach(node, self.arrive_over)

    # -- provided by subclasses --------------------------------------------------------------------

    def _create_transport(self, process: trace.Process, plan: LinkConfig, random: Random) -> object:
        """Create the transport's state machine for a new incarnation."""
        raise NotImplementedError

    def _extra_handlers(self) -> dict[type, Callable[[Any], None]]:
        """Return handlers for the effects that are specific to this transport."""
        return {}

    def _begin_read(self) -> None:
        """Prepare for reading a batch of packets."""

    def _seal_of(self, _datagram: bytes) -> bytes:
        """Return the key and nonce with which the datagram was encrypted, or b"" if unknown."""
        return b""

    # -- lifecycle ---------------------------------------------------------------------------------

    def start(self, *, keep_store: bool = True, stores_back: int = 0) -> None:
        """Start the daemon with a new transport built from the current configuration."""
        process = trace.Process(self.node, self.process.incarnation + 1)
        random = Random(f"{self._seed}/entropy/{process.node}/{process.incarnation}")
        self.transport = self._create_transport(process, self._plan(), random)
        self._is_reading = False
        super().start(keep_store=keep_store, stores_back=stores_back)
        for link in range(self.link_options.links):
            self.submit_to_transport(PathLimit(link, self.link_options.interface_bytes))
        self.submit_to_transport(Begin())

    def load(self, settings: Settings) -> None:
        """Use these settings, instead of the link options, from the next start on."""
        self.loaded, self.settings = settings, settings.ring
        self.known = tuple(entry.node_id for entry in settings.nodes)

    def _plan(self) -> LinkConfig:
        """Return the link configuration for the nodes in this node's nodelist."""
        if self.loaded is not None:
            return make_link_config(self.loaded)
        listed = {node: self.addresses.positions[node] for node in (*self.known, self.node)}
        return self.link_options.plan(self.node, listed, self.settings.token_timeout_ns)

    def crash(self) -> None:
        """Kill the daemon, discarding all transport state."""
        self.transport = None
        super().crash()

    def submit_to_transport(self, request: Any) -> None:
        """Submit a request to the transport and execute the resulting effects."""
        if self.transport is not None and not self.paused:
            self.transport.submit(request, self._clock.now)
            self._drive_transport()
            if not self._is_driving:
                self._drive()

    def report_vote(self, vote: StoreVote) -> None:
        """Notify the health monitor, which acts on it once the node is not paused."""
        if self.paused:
            self.transport.submit(vote, self._clock.now)
        else:
            self.submit_to_transport(vote)

    def unreachable(self, node: NodeId, link: int) -> None:
        """Report a port-unreachable error about `node` to the transport."""
        self.submit_to_transport(Unreachable(node, link))

    def limit_path(self, link: int, size: int) -> None:
        """Tell the transport that a link's interface accepts UDP payloads of up to `size` bytes."""
        self.submit_to_transport(PathLimit(link, size))

    # -- pauses -----------------------------------------------------------------------------------

    def pause(self, *, clock_too: bool = False) -> None:
        """Suspend the process. With `clock_too`, it cannot detect the pause."""
        if not self.paused:
            self._paused_at = self._clock.now
        super().pause(clock_too=clock_too)

    def resume(self) -> None:
        """Resume the process, notifying the transport first if it detects a long pause."""
        if self.paused and self.transport is not None:
            self._clock.run()
            if self._clock.now - self._paused_at > self.settings.token_timeout_ns // 2:
                self.transport.submit(Paused(), self._clock.now)
        super().resume()

    # -- input -------------------------------------------------------------------------------------

    def arrive_over(self, link: int, packet: bytes, source: NodeId) -> None:
        """Receive a packet from another node."""
        self.arrive_from(packet, self.addresses.origin(source, link))

    def arrive_from(self, packet: bytes, origin: Origin) -> None:
        """Receive a packet whose origin may be spoofed."""
        if self.totem is None:
            self._refuse(origin)
            return
        if self._inbox_bytes + len(packet) > INBOX_BYTES_MAX:
            return
        self._inbox.append((packet, origin))
        self._inbox_bytes += len(packet)
        if self.paused:
            return
        if self._cost_ns:
            self._schedule_processing()
        elif not self._is_reading:
            self._is_reading = True
            scheduler = self.world.scheduler
            scheduler.at(scheduler.now + self._read_ns, self._read_all, self.process.incarnation)

    def _refuse(self, origin: Origin) -> None:
        """Answer a packet for a stopped daemon with a rate-limited port-unreachable error."""
        node, now = origin.node, self._now
        if node is None or node == self.node:
            return
        last = self._last_unreachable.get((node, origin.link), -UNREACHABLE_INTERVAL_NS)
        if now - last >= UNREACHABLE_INTERVAL_NS:
            self._last_unreachable[node, origin.link] = now
            self.on_closed_port(node, self.node, origin.link)

    def _read_all(self, incarnation: int) -> None:
        if incarnation != self.process.incarnation or self.totem is None:
            return
        self._is_reading = False
        if not self.paused and not self._cost_ns:
            self._catch_up()

    def _read(self, datagram: bytes, source: Any) -> None:
        """Read this packet and any that directly follow it from the same address, as one batch."""
        transport, inbox = self.transport, self._inbox
        if transport is None:
            return
        batch = [datagram]
        while inbox and len(batch) < READ_PER_WAKE_MAX and inbox[0][1] == source:
            batch.append(self._take()[0])
        self._begin_read()
        self._ring_has_input = False
        now, frame = self._clock.now, None
        if source.node is not None and len(batch) == 1 and self.world.uses_transport_fast_path():
            frame = transport.try_fast_receive(datagram, source.node, source.link, now)
        if frame is not None:
            self._accept(frame, source.node)
        else:
            transport.receive(batch, source.address, source.node, source.link, now)
            self._drive_transport()
        if self._ring_has_input:
            self._drive()

    def _catch_up(self) -> None:
        inbox, reads = self._inbox, 0
        while True:
            while inbox and reads < READ_PER_WAKE_MAX:
                reads += 1
                packet, origin = self._take()
                self._read(packet, origin)
            self._expire_due()
            if not inbox or self.paused:
                return
            reads = 0

    def intercept(self, wrap: Callable[[Inlet], Inlet]) -> None:
        """Wrap the callback through which the transport passes datagrams to the ring."""
        self._accept = wrap(self._accept)

    # -- driver loop -------------------------------------------------------------------------------

    def _drive_transport(self) -> None:
        """Execute the transport's effects in order. The ring's resulting effects run later."""
        transport = self.transport
        if transport is not None:
            run_effects(transport.drain, self._execute, lambda: self.transport is transport)

    def _set_timer(self, due: int | None) -> None:
        own: int | None = self.transport.deadline() if self.transport is not None else None
        super()._set_timer(own if due is None or (own is not None and own < due) else due)

    def _expire_due(self) -> None:
        transport = self.transport
        if transport is not None:
            now = self._clock.now
            due = transport.deadline()
            if due is not None and due <= now:
                transport.expire(now)
                self._drive_transport()
        super()._expire_due()

    # -- effect handlers ---------------------------------------------------------------------------

    def _send_to(self, effect: SendTo) -> None:
        self._observer.token_sent(effect.datagram)
        self.frames_sent += 1
        self._report_submitted(effect.target, [effect.datagram])
        self._send_frames(effect, [effect.datagram], effect.target)

    def _transmit_direct(self, target: NodeId, datagram: bytes) -> None:
        self.frames_sent += 1
        self._report_submitted(target, [datagram])
        self._send_frames(SendTo(target, datagram), [datagram], target)
        self._set_timer(self.core.deadline() if self.core else None)

    def _send_all(self, effect: SendAll) -> None:
        self._observer.sent(effect.datagrams)
        self.frames_sent += len(effect.datagrams) * (len(self.world.members) - 1)
        self._report_submitted(ALL_NODES, effect.datagrams)
        self._is_sending_all = True
        self._send_frames(effect, effect.datagrams, ALL_NODES)
        self._is_sending_all = False

    def _send_frames(
        self, effect: SendTo | SendAll, datagrams: Sequence[bytes], target: NodeId
    ) -> None:
        transport = self.transport
        if transport is None:
            return
        if len(datagrams) == 1 and self.world.uses_transport_fast_path():
            fast_effect = transport.try_fast_send(datagrams[0], self._clock.now, target)
            if fast_effect is not None:
                self._execute(fast_effect)
                return
        transport.submit(effect, self._clock.now)
        self._drive_transport()

    def _report_submitted(self, target: NodeId, frames: Sequence[bytes]) -> None:
        if self._submit_listeners:
            for frame in frames:
                self.world.trace.emit(trace.FrameSubmitted(self._now, self.process, target, frame))

    def _transmit(self, effect: Transmit) -> None:
        if self._is_sending_all and self.crash_in_send is not None:
            skips, choice = self.crash_in_send
            if not skips:
                self._send_partially(effect, choice)
                return
            self.crash_in_send = (skips - 1, choice)
        for path in effect.paths:
            for packet in effect.packets:
                self._send_packet(path, packet)

    def _send_partially(self, effect: Transmit, choice: int) -> None:
        """Send some of the packets, ordered by path or by packet, and then crash."""
        count = len(effect.packets)
        copies = [(path, packet) for path in effect.paths for packet in effect.packets]
        if choice & 1:
            copies = [copy for first in range(count) for copy in copies[first::count]]
        for path, packet in copies[: (choice >> 1) % (len(copies) or 1)]:
            self._send_packet(path, packet)
        self.crash()

    def _send_packet(self, path: Path, packet: bytes) -> None:
        target, link = path
        if self._packet_listeners:
            self.world.trace.emit(trace.PacketSent(self._now, self.process, target, link, packet))
        self.fabric.send(self.node, target, link, packet)

    def _arrived(self, effect: FramesReceived) -> None:
        for frame in effect.frames:
            if self.totem is None:
                return
            self._accept(bytes(frame), effect.node)

    def _pass_to_ring(self, datagram: bytes, source: NodeId) -> None:
        """Pass a frame that the transport has accepted to the ring."""
        core = self.core
        assert core is not None
        if self._accept_listeners:
            seal = self._seal_of(datagram)
            fact = trace.FrameAccepted(self._now, self.process, source, datagram, seal)
            self.world.trace.emit(fact)
        if self.on_direct and self._take_direct(datagram, source):
            return
        self._observer.read(datagram)
        self._ring_has_input = self._has_input = True
        core.receive(datagram, source, self._clock.now)

    def _peer_gone(self, effect: Any) -> None:
        """Tell the ring that the transport considers a node down."""
        self._ring_has_input = self._has_input = True
        if self.core is not None:
            self.core.submit(NodeDown(effect.node), self._clock.now)

    def _notify_ring(self, effect: Exclude | LeaseReceived) -> None:
        self._ring_has_input = self._has_input = True
        if self.core is not None:
            self.core.submit(effect, self._clock.now)

    def _notify_transport(self, effect: RingNotification) -> None:
        if self.transport is not None:
            self.transport.submit(effect, self._clock.now)
            self._drive_transport()

    def _leave_done(self, effect: Left) -> None:
        if self.transport is not None:
            self.transport.submit(Shutdown(), self._clock.now)
            self._drive_transport()
        super()._leave_done(effect)


def _ignore_closed_port(source: NodeId, node: NodeId, link: int) -> None:
    """Send no port-unreachable error, as when the whole host is down."""
