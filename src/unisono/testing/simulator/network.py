"""Simulated datagram networks with configurable faults.

In a `Network`, datagrams between two nodes arrive in order unless reordering is enabled, and the
number in flight is bounded. All randomness comes from one generator, and an inactive fault costs
nothing. The network inspects only a datagram's type. A `Fabric` combines several networks for the
transports that use more than one.

Compare TigerBeetle's testing/packet_simulator.zig and clogging in FoundationDB's sim2.actor.cpp.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from functools import partial
from math import log
from random import Random
from typing import Final, TypeAlias

from unisono._base.ids import MS, NO_NODE, SECOND, NodeId
from unisono.engine.net.ust.wire import HEADER_BYTES, MAGIC, PacketType
from unisono.engine.totem import wire
from unisono.testing.simulator.scheduler import Scheduler

IN_FLIGHT_PER_PAIR_MAX: Final = 4_096
"""The maximum number of datagrams in flight on one link. As in a switch, any excess is dropped."""
HELD_PER_PAIR_MAX: Final = 4_096
"""The maximum number of datagrams that a clogged link holds. Any excess is dropped."""
REPLAYS_MAX: Final = 4_096
"""The maximum number of replayed datagrams in flight in the whole network."""
REPLAY_NS_MIN: Final = SECOND
"""The minimum delay of a replay, which distinguishes it from an ordinary duplicate."""
RECORDED_MAX: Final = 512
"""The number of datagrams that the eavesdropper keeps."""
Link: TypeAlias = tuple[NodeId, NodeId]
"""A (source, target) pair. Each direction is a separate link."""
Inlet: TypeAlias = Callable[[bytes, NodeId], None]
LinkInlet: TypeAlias = Callable[[int, bytes, NodeId], None]
"""A callback that receives a link number, a packet and its source node."""


class DatagramKind(IntEnum):
    """The ring's message types. LEAVE is a join message whose header has no node ID."""

    TOKEN = wire.TYPE_TOKEN
    MCAST = wire.TYPE_MCAST
    MERGE = wire.TYPE_MERGE_DETECT
    JOIN = wire.TYPE_JOIN
    COMMIT = wire.TYPE_COMMIT
    CANCEL = wire.TYPE_HOLD_CANCEL
    RECEIPT = wire.TYPE_ACK
    SLICE = wire.TYPE_SLICE
    BORROW = wire.TYPE_LOAN_REQUEST
    LOAN = wire.TYPE_LOAN
    LEAVE = 100


_DATAGRAM_KINDS: Final = {int(kind): kind for kind in DatagramKind}
_PACKET_TYPES: Final = {int(kind): kind for kind in PacketType}


def kind_of(datagram: bytes) -> DatagramKind | None:
    """Return the ring message type of `datagram`, or None if it is not a ring message."""
    if len(datagram) < wire.HEADER_LAYOUT.size:
        return None
    _, _, number, _, sender, _ = wire.HEADER_LAYOUT.unpack_from(datagram)
    if number == wire.TYPE_JOIN and sender == NO_NODE:
        return DatagramKind.LEAVE
    return _DATAGRAM_KINDS.get(number)


def packet_type(packet: bytes) -> IntEnum | None:
    """Return the type in a secure-transport packet's header, or None if it has no header."""
    if len(packet) < HEADER_BYTES or packet[0] != MAGIC:
        return None
    return _PACKET_TYPES.get(packet[1] & 0x0F)


@dataclass(frozen=True, slots=True)
class NetworkOptions:
    """Network behaviour. Probabilities are per datagram and destination, from 0 to 1."""

    loss: float = 0.0
    delay_min_ns: int = 50_000
    delay_mean_ns: int = 100_000
    """The mean of the exponentially distributed delay that is added to the minimum."""
    tail_shape: float = 0.0
    """If positive, the added delay follows a heavy-tailed Pareto distribution of this shape."""
    tail_ns_max: int = 500 * MS
    reorder: float = 0.0
    """The probability of an extra delay of up to `reorder_ns`, letting later datagrams overtake."""
    reorder_ns: int = 2 * MS
    duplicate: float = 0.0
    duplicate_ns: int = 5 * MS
    """The maximum extra delay of a duplicate."""
    replay: float = 0.0
    """The probability that a copy arrives between `REPLAY_NS_MIN` and `replay_ns` later."""
    replay_ns: int = 60 * SECOND
    burst: float = 0.0
    """The probability that a link enters the lossy state of the Gilbert-Elliott model."""
    burst_length: int = 10
    """The mean number of datagrams for which a link stays in the lossy state."""
    burst_loss: float = 0.9
    corrupt: float = 0.0
    """The probability of bit flips or truncation that the UDP checksum fails to catch."""
    capacity_bytes_s: int = 0
    """The bandwidth of each link, in bytes per second. 0 means unlimited."""
    backlog_bytes: int = 64 * 1024
    """The queue size of a bandwidth-limited link. Any excess is dropped."""
    datagram_bytes_max: int = 0
    """The size above which datagrams are dropped silently. 0 means unlimited."""

    @property
    def needs_slow_path(self) -> bool:
        """Whether any fault other than loss, delay, reordering or duplication is enabled."""
        return bool(
            self.tail_shape
            or self.replay
            or self.burst
            or self.corrupt
            or self.capacity_bytes_s
            or self.datagram_bytes_max
        )


@dataclass(slots=True)
class Rule:
    """A scripted fault for the next `count` datagrams of `kind` from `source` to `target`.

    None matches anything. `action` is "drop", "duplicate" or "delay" (by `delay_ns`).
    """

    kind: IntEnum | None
    source: NodeId | None
    target: NodeId | None
    count: int
    action: str
    delay_ns: int = 0


@dataclass(frozen=True, slots=True)
class LossFilter:
    """A persistent loss rate for matching datagrams. None matches any kind or node."""

    kind: IntEnum | None
    source: NodeId | None
    target: NodeId | None
    loss: float


class Network:
    """All links of one cluster. `classify` gives a datagram's type for rules and loss filters."""

    __slots__ = (
        "_in_burst",
        "_busy_until",
        "_clogs",
        "_cut",
        "_flaps",
        "_held",
        "_in_flight",
        "_inlets",
        "_last_arrival",
        "_classify",
        "_pair_options",
        "_random",
        "_uses_slow_path",
        "_rules",
        "_scheduler",
        "_serial",
        "_loss_filters",
        "delivered",
        "lost",
        "options",
        "recorded",
        "replays",
        "replays_until",
        "sent",
    )

    def __init__(
        self,
        scheduler: Scheduler,
        random: Random,
        options: NetworkOptions,
        classify: Callable[[bytes], IntEnum | None] = kind_of,
    ) -> None:
        self._classify = classify
        self.options = options
        self.sent = 0
        self.delivered = 0
        self.lost = 0
        self.replays = 0
        """The number of replayed datagrams still in flight."""
        self.replays_until = 0
        """The arrival time of the last replayed datagram."""
        self.recorded: deque[bytes] | None = None
        """The most recently captured datagrams, or None if capture is off."""
        self._scheduler = scheduler
        self._random = random
        self._inlets: dict[NodeId, Inlet] = {}
        self._cut: dict[Link, int] = {}
        self._clogs: dict[Link, int] = {}
        self._held: dict[Link, list[bytes]] = {}
        self._flaps: dict[tuple[Link, ...], tuple[int, bool]] = {}
        self._serial = 0
        self._rules: list[Rule] = []
        self._loss_filters: list[LossFilter] = []
        self._pair_options: dict[Link, NetworkOptions] = {}
        self._in_burst: set[Link] = set()
        self._busy_until: dict[Link, int] = {}
        self._last_arrival: dict[Link, int] = {}
        self._in_flight: dict[Link, int] = {}
        self._uses_slow_path = options.needs_slow_path

    def attach(self, node: NodeId, inlet: Inlet) -> None:
        """Register `inlet(datagram, source)` to receive the datagrams for `node`."""
        self._inlets[node] = inlet

    # -- link faults -------------------------------------------------------------------------------

    def links_between(self, sides: Iterable[Iterable[NodeId]]) -> list[Link]:
        """Return all links between nodes that share no side.

        A node that is on no side is isolated. Sides may overlap, in which case the shared node acts
        as a bridge.
        """
        sets = [frozenset(side) for side in sides]
        return [
            (source, target)
            for source in self._inlets
            for target in self._inlets
            if source != target and not any(source in side and target in side for side in sets)
        ]

    def links_of(self, node: NodeId) -> list[Link]:
        """Return all links to and from `node`."""
        others = [other for other in self._inlets if other != node]
        return [(node, other) for other in others] + [(other, node) for other in others]

    def cut(self, links: Iterable[Link]) -> None:
        """Drop all datagrams on `links`. Cuts are counted, and each needs its own `join`."""
        for link in links:
            self._cut[link] = self._cut.get(link, 0) + 1

    def join(self, links: Iterable[Link]) -> None:
        """Undo one cut on each of `links`."""
        _decrement(self._cut, links)

    def partition(self, sides: Iterable[Iterable[NodeId]]) -> None:
        """Cut all links between nodes that share no side."""
        self.cut(self.links_between(sides))

    def cut_one_way(self, source: NodeId, target: NodeId) -> None:
        """Drop all datagrams from `source` to `target`."""
        self.cut([(source, target)])

    def heal(self) -> None:
        """Remove all cuts and stop all flapping."""
        self._cut.clear()
        self._flaps.clear()

    def flap(self, links: Sequence[Link], period_ns: int) -> None:
        """Cut `links` now, then alternately restore and cut them every `period_ns`."""
        self.unflap(links)
        self._serial += 1
        self._toggle(tuple(links), period_ns, self._serial, True)

    def unflap(self, links: Sequence[Link]) -> None:
        """Stop the flapping that was started for exactly these links."""
        _, is_down = self._flaps.pop(tuple(links), (0, False))
        if is_down:
            self.join(links)

    def _toggle(self, links: tuple[Link, ...], period: int, serial: int, down: bool) -> None:
        if down:
            self.cut(links)
        else:
            self.join(links)
        self._flaps[links] = (serial, down)
        self._scheduler.after(period, self._on_flap_timer, links, period, serial)

    def _on_flap_timer(self, links: tuple[Link, ...], period: int, serial: int) -> None:
        current, is_down = self._flaps.get(links, (0, False))
        if current == serial:
            self._toggle(links, period, serial, not is_down)

    def clog(self, links: Iterable[Link]) -> None:
        """Hold back all datagrams on `links`. Each clog needs its own `unclog`."""
        for link in links:
            self._clogs[link] = self._clogs.get(link, 0) + 1
            self._held.setdefault(link, [])

    def unclog(self, links: Iterable[Link]) -> None:
        """Undo one clog on each of `links`, releasing the held datagrams in order."""
        links = list(links)
        _decrement(self._clogs, links)
        for link in links:
            if link not in self._clogs:
                for datagram in self._held.pop(link, ()):
                    self._in_flight[link] = self._in_flight.get(link, 0) + 1
                    self._scheduler.after(0, self._arrive, link, datagram)

    def is_open(self, link: Link) -> bool:
        """Return True if the link is not cut."""
        return link not in self._cut

    @property
    def last_arrival(self) -> int:
        """The arrival time of the last datagram in flight, ignoring out-of-order ones."""
        return max(self.replays_until, *self._last_arrival.values(), 0)

    @property
    def has_stale_datagrams(self) -> bool:
        """Whether replayed or clogged datagrams may still arrive."""
        return bool(self.replays or self._held)

    # -- datagram faults ---------------------------------------------------------------------------

    def change(self, **changes: float) -> None:
        """Change fields of the options of the whole network."""
        self.options = replace(self.options, **changes)  # type: ignore[arg-type]  # The caller supplies the field names.
        self._update_slow_path()

    def change_link(self, link: Link, **changes: float) -> None:
        """Override option fields for one link, or remove its overrides if none are given."""
        if changes:
            options = self._pair_options.get(link, self.options)
            options = replace(options, **changes)  # type: ignore[arg-type]  # The caller supplies the field names.
            self._pair_options[link] = options
        else:
            self._pair_options.pop(link, None)
        self._update_slow_path()

    def add_loss_filter(self, loss_filter: LossFilter) -> None:
        """Start dropping a fraction of the datagrams that the filter matches."""
        self._loss_filters.append(loss_filter)
        self._update_slow_path()

    def remove_loss_filter(self, loss_filter: LossFilter) -> None:
        """Remove the filter if it is present."""
        if loss_filter in self._loss_filters:
            self._loss_filters.remove(loss_filter)
            self._update_slow_path()

    def add_rule(self, rule: Rule) -> None:
        """Apply a scripted fault to the next datagrams that it matches."""
        self._rules.append(rule)
        self._update_slow_path()

    def record(self) -> None:
        """Start capturing datagrams in `recorded`."""
        if self.recorded is None:
            self.recorded = deque(maxlen=RECORDED_MAX)
            self._update_slow_path()

    def clear_faults(self, options: NetworkOptions) -> None:
        """End all faults and apply `options` to every link. Replays in flight still arrive."""
        self.heal()
        self.unclog([link for link, times in self._clogs.items() for _ in range(times)])
        self._rules.clear()
        self._loss_filters.clear()
        self._pair_options.clear()
        self._in_burst.clear()
        self.recorded = None
        self.options = options
        self._update_slow_path()

    def _update_slow_path(self) -> None:
        self._uses_slow_path = bool(
            self._rules
            or self._loss_filters
            or self._pair_options
            or self.recorded is not None
            or self.options.needs_slow_path
        )

    # -- datagrams --------------------------------------------------------------------------------

    def send(self, source: NodeId, target: NodeId, datagram: bytes) -> None:
        """Send a datagram, which may be delayed, duplicated or dropped."""
        link = (source, target)
        self.sent += 1
        if link in self._cut:
            self.lost += 1
        elif self._uses_slow_path:
            self._send_slow_path(link, datagram)
        else:
            options = self.options
            if options.loss and self._random.random() < options.loss:
                self.lost += 1
                return
            self._schedule_arrival(link, datagram, options)
            if options.duplicate and self._random.random() < options.duplicate:
                late = int(self._random.random() * options.duplicate_ns)
                self._schedule_arrival(link, datagram, options, late=max(1, late))

    def send_all(self, source: NodeId, datagrams: list[bytes]) -> None:
        """Send the datagrams, in order, to every other node."""
        for target in self._inlets:
            if target != source:
                for datagram in datagrams:
                    self.send(source, target, datagram)

    def fan_out(self, source: NodeId, datagrams: list[bytes]) -> list[tuple[NodeId, bytes]]:
        """Return the (target, datagram) pairs that `send_all` would send."""
        targets = [target for target in self._inlets if target != source]
        return [(target, datagram) for target in targets for datagram in datagrams]

    def _send_slow_path(self, link: Link, datagram: bytes) -> None:
        """Send a datagram through the slow path, which implements the less common faults."""
        options = self._pair_options.get(link, self.options)
        random = self._random
        if self.recorded is not None:
            self.recorded.append(datagram)
        rule = self._matching_rule(link, datagram) if self._rules else None
        action = rule.action if rule is not None else ""
        if action == "drop" or self._is_lost(link, datagram, options):
            self.lost += 1
            return
        wait = self._queueing_delay(link, len(datagram), options)
        if wait is None:
            self.lost += 1
            return
        if options.corrupt and random.random() < options.corrupt:
            datagram = corrupted(random, datagram)
        self._schedule_arrival(
            link, datagram, options, wait, rule.delay_ns if rule is not None else 0
        )
        if action == "duplicate" or (options.duplicate and random.random() < options.duplicate):
            late = int(random.random() * options.duplicate_ns)
            self._schedule_arrival(link, datagram, options, wait, max(1, late))
        if options.replay and random.random() < options.replay:
            self._replay(link, datagram, options)

    def _is_lost(self, link: Link, datagram: bytes, options: NetworkOptions) -> bool:
        random = self._random
        if 0 < options.datagram_bytes_max < len(datagram):
            return True
        if options.loss and random.random() < options.loss:
            return True
        if self._loss_filters:
            kind = self._classify(datagram)
            for loss_filter in self._loss_filters:
                if _matches(loss_filter, kind, link) and random.random() < loss_filter.loss:
                    return True
        if not options.burst:
            return False
        if link not in self._in_burst:
            if random.random() >= options.burst:
                return False
            self._in_burst.add(link)
        elif random.random() * options.burst_length < 1.0:
            self._in_burst.remove(link)
            return False
        return random.random() < options.burst_loss

    def _queueing_delay(self, link: Link, size: int, options: NetworkOptions) -> int | None:
        """Return the queueing delay in nanoseconds, or None if the queue is full."""
        rate = options.capacity_bytes_s
        if not rate:
            return 0
        now = self._scheduler.now
        start = max(now, self._busy_until.get(link, 0))
        if (start - now) * rate > options.backlog_bytes * SECOND:
            return None
        self._busy_until[link] = end = start + size * SECOND // rate
        return end - now

    def _matching_rule(self, link: Link, datagram: bytes) -> Rule | None:
        kind = self._classify(datagram)
        for rule in self._rules:
            if _matches(rule, kind, link):
                rule.count -= 1
                if rule.count <= 0:
                    self._rules.remove(rule)
                    self._update_slow_path()
                return rule
        return None

    def _schedule_arrival(
        self, link: Link, datagram: bytes, options: NetworkOptions, wait: int = 0, late: int = 0
    ) -> None:
        """Schedule an arrival. `wait` is queueing delay; `late` is delay that allows overtaking."""
        in_flight = self._in_flight.get(link, 0)
        if in_flight >= IN_FLIGHT_PER_PAIR_MAX:
            self.lost += 1
            return
        self._in_flight[link] = in_flight + 1
        random = self._random
        if options.tail_shape:
            fraction = random.paretovariate(options.tail_shape) - 1.0
            delay = wait + options.delay_min_ns
            delay += min(int(fraction * options.delay_mean_ns), options.tail_ns_max)
        else:
            # Equivalent to random.expovariate.
            fraction = -log(1.0 - random.random())
            delay = wait + options.delay_min_ns + int(fraction * options.delay_mean_ns)
        arrival = self._scheduler.now + delay
        if late:
            arrival += late
        elif options.reorder and random.random() < options.reorder:
            arrival += int(random.random() * options.reorder_ns)
        else:
            # The scheduler preserves the order of equal times, so clamping keeps the link FIFO.
            last = self._last_arrival.get(link, 0)
            if arrival < last:
                arrival = last
            else:
                self._last_arrival[link] = arrival
        self._scheduler.at(arrival, self._arrive, link, datagram)

    def _replay(self, link: Link, datagram: bytes, options: NetworkOptions) -> None:
        if self.replays >= REPLAYS_MAX:
            return
        self.replays += 1
        span = max(1, options.replay_ns - REPLAY_NS_MIN)
        arrival = self._scheduler.now + REPLAY_NS_MIN + int(self._random.random() * span)
        self.replays_until = max(self.replays_until, arrival)
        self._scheduler.at(arrival, self._arrive_again, link, datagram)

    def _arrive_again(self, link: Link, datagram: bytes) -> None:
        self.replays -= 1
        self._in_flight[link] = self._in_flight.get(link, 0) + 1
        self._arrive(link, datagram)

    def _arrive(self, link: Link, datagram: bytes) -> None:
        self._in_flight[link] -= 1
        if link in self._cut:
            self.lost += 1
        elif link in self._held:
            held = self._held[link]
            if len(held) < HELD_PER_PAIR_MAX:
                held.append(datagram)
            else:
                self.lost += 1
        else:
            self.delivered += 1
            self._inlets[link[1]](datagram, link[0])


def _decrement(counts: dict[Link, int], links: Iterable[Link]) -> None:
    for link in links:
        times = counts.get(link, 0)
        if times > 1:
            counts[link] = times - 1
        else:
            counts.pop(link, None)


def _matches(criteria: Rule | LossFilter, kind: IntEnum | None, link: Link) -> bool:
    return (
        criteria.kind in (None, kind)
        and criteria.source in (None, link[0])
        and criteria.target in (None, link[1])
    )


def corrupted(random: Random, datagram: bytes) -> bytes:
    """Return a copy of `datagram` that may have 1 to 8 bits flipped and may be truncated."""
    changed = bytearray(datagram)
    if changed and random.random() < 0.7:
        for _ in range(random.randint(1, 8)):
            changed[random.randrange(len(changed))] ^= 1 << random.randrange(8)
    if random.random() < 0.4:
        del changed[random.randrange(len(changed) + 1) :]
    return bytes(changed)


class Fabric:
    """The networks of a cluster with several links, combined behind the `Network` interface.

    Each link, like an interface in corosync.conf(5), has its own network, called a plane, with its
    own random number generator. Faults injected through the fabric affect all planes; use `planes`
    to affect one link. Packets that exceed the path MTU are dropped silently, as by a router that
    sends no ICMP errors.
    """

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
        """Register `inlet(link, packet, source)` to receive the packets for `node`."""
        for link, plane in enumerate(self.planes):
            plane.attach(node, partial(inlet, link))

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
    def delivered(self) -> int:
        """The number of packets delivered on all links."""
        return sum(plane.delivered for plane in self.planes)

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

    def partition(self, sides: Iterable[Iterable[NodeId]]) -> None:
        links = self.links_between(sides)
        for plane in self.planes:
            plane.cut(links)

    def cut_one_way(self, source: NodeId, target: NodeId) -> None:
        for plane in self.planes:
            plane.cut_one_way(source, target)

    def heal(self) -> None:
        for plane in self.planes:
            plane.heal()

    def change(self, **changes: float) -> None:
        for plane in self.planes:
            plane.change(**changes)

    def clear_faults(self, options: NetworkOptions) -> None:
        self.max_payload[:] = [self.path_bytes] * len(self.planes)
        for plane in self.planes:
            plane.clear_faults(options)
