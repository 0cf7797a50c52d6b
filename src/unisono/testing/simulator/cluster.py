"""A simulated cluster: nodes, network, scheduler, trace and checkers.

The methods of `Cluster` start and stop nodes, inject faults and advance virtual time. Each fault is
recorded in the trace, and `clear_faults` undoes all of them. The fault descriptions enter the trace
hash, so rewording one changes the digest of every run that uses it.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from enum import IntEnum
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
from unisono.engine.ring_interface import Guarantee, Multicast
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Checker, GroupIntegrity, Liveness, SelfDelivery
from unisono.testing.simulator.messages import PayloadGenerator
from unisono.testing.simulator.network import (
    DatagramKind,
    Link,
    LossFilter,
    Network,
    NetworkOptions,
)
from unisono.testing.simulator.node import PendingRequest, SimulatedNode, Trap, World
from unisono.testing.simulator.scheduler import CALLS_MAX, Scheduler
from unisono.testing.simulator.stub_services import APPLICATION, StubServices

SETTLE_STEP_NS: Final = 5 * MS
"""The interval at which a run polls for convergence."""
DATAGRAM_COST_NS: Final = 5_000
"""The nominal processing time of one datagram. A slow process takes a multiple of it."""
TWIN_INCARNATION_OFFSET: Final = 1_000
"""The offset of a twin's incarnation numbers, which keeps them distinct from the original's."""


class StallableClients(Protocol):
    """The clients of one node, which a fault can stop from reading."""

    def stall_all(self) -> None:
        """Make all clients stop reading until they are woken."""

    def wake_all(self) -> None:
        """Make all stalled clients resume reading."""


class Cluster:
    """The simulated cluster on which runs and scenarios operate."""

    def __init__(
        self,
        node_ids: Sequence[NodeId],
        *,
        seed: str,
        settings: RingSettings,
        options: NetworkOptions,
        checkers: Iterable[Checker],
        create_services: Callable[[NodeId, RingSettings], Services] = StubServices,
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
        self.payload_generator = PayloadGenerator()
        self.ipc: dict[NodeId, StallableClients] = {}
        """The simulated clients of each node. Empty if the nodes run no services."""
        self._create_services = create_services
        self.nodes = {node: self._create_node(node, settings) for node in node_ids}
        self.twins: dict[NodeId, SimulatedNode] = {}
        self._twin_count = 0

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
    def datagrams_sent(self) -> int:
        """The number of ring datagrams sent so far, counting each destination separately."""
        return self.network.sent

    @property
    def now(self) -> int:
        """The current virtual time, in nanoseconds."""
        return self.scheduler.now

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

    def kill(self, node: NodeId) -> None:
        """Kill a node's daemon immediately (SIGKILL)."""
        self.nodes[node].crash()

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

    def leave(self, node: NodeId) -> None:
        """Make a node's daemon leave the ring cleanly and exit."""
        self.nodes[node].leave()

    def pause(self, node: NodeId) -> None:
        """Suspend a node's daemon (SIGSTOP)."""
        self._fault(f"pause {node}")
        self.nodes[node].pause()

    def freeze(self, node: NodeId) -> None:
        """Suspend a node and stop its clock, as when a virtual machine is paused."""
        self._fault(f"freeze {node}")
        self.nodes[node].pause(clock_too=True)

    def resume(self, node: NodeId) -> None:
        """Resume a paused or frozen node (SIGCONT)."""
        self._fault(f"resume {node}")
        self.nodes[node].resume()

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
        self._fault("cut " + _format_sides(sides))
        self.network.partition(sides)

    def rejoin(self, sides: Sequence[Sequence[NodeId]]) -> None:
        """Undo one `partition` with the same sides, leaving other cuts in place."""
        self._fault("rejoin " + _format_sides(sides))
        self.network.join(self.network.links_between(sides))

    def cut_one_way(self, source: NodeId, target: NodeId) -> None:
        """Drop all datagrams from `source` to `target`."""
        self._fault(f"cut {source} > {target}")
        self.network.cut_one_way(source, target)

    def rejoin_one_way(self, source: NodeId, target: NodeId) -> None:
        """Undo one `cut_one_way` between the same nodes."""
        self._fault(f"rejoin {source} > {target}")
        self.network.join([(source, target)])

    def heal(self) -> None:
        """Remove all partitions and cuts."""
        self._fault("heal")
        self.network.heal()

    def flap(self, sides: Sequence[Sequence[NodeId]], period_ns: int) -> None:
        """Alternately partition and rejoin the sides, switching every `period_ns`."""
        self._fault(f"flap {_format_sides(sides)} every {period_ns / MS:g} ms")
        self.network.flap(self.network.links_between(sides), period_ns)

    def unflap(self, sides: Sequence[Sequence[NodeId]]) -> None:
        """Stop the flapping between these sides."""
        self._fault(f"unflap {_format_sides(sides)}")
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

    def set_network(self, **changes: float) -> None:
        """Change fields of the `NetworkOptions` of the whole network."""
        self._fault("network " + _format_options(changes))
        self.network.change(**changes)

    def set_network_of_pair(self, source: NodeId, target: NodeId, **changes: float) -> None:
        """Override the network options of one link, or reset them if none are given.

        The pair (n, n) stands for all links of node n.
        """
        self._fault(f"network {_format_links([(source, target)])} {_format_options(changes)}")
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

    # -- messages ---------------------------------------------------------------------------------

    def send(self, node: NodeId, size: int, *, safe: bool) -> bytes:
        """Multicast a unique payload of `size` bytes from `node`, and return the payload."""
        payload = self.payload_generator.generate(size)
        self.send_payload(node, payload, safe=safe)
        return payload

    def send_payload(self, node: NodeId, payload: bytes, *, safe: bool) -> None:
        """Multicast `payload` from `node` as an application message."""
        guarantee = Guarantee.SAFE if safe else Guarantee.AGREED
        self.nodes[node].offer(PendingRequest(Multicast(APPLICATION, payload, guarantee)))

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
        for node in list(self.twins):
            self.end_twin(node)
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

    def enable_self_delivery_check(self) -> None:
        """Check self delivery for all messages sent from now on.

        This is for Byzantine runs, in which delivery is guaranteed only after the faults have
        ended.
        """
        checker = SelfDelivery()
        checker.attach(self.trace)
        self.checkers.append(checker)
        self._self_delivery_checkers.append(checker)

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


def _format_sides(sides: Sequence[Sequence[NodeId]]) -> str:
    return " | ".join(",".join(map(str, side)) for side in sides)


def _format_links(links: Sequence[Link]) -> str:
    return " ".join(str(s) if s == t else f"{s}>{t}" for s, t in links)


def _format_options(changes: dict[str, float]) -> str:
    return " ".join(f"{name}={value:g}" for name, value in changes.items())
