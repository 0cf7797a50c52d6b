"""A model of one process group with extended virtual synchrony (Moser et al., 1994).

It orders messages without simulating packets. When a ring breaks, it uses all the freedom that the
specification leaves: each side receives a different part of the messages in flight.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Final, NamedTuple, TypeAlias

from unisono._base.ids import MS, SECOND
from unisono.replication.protocol.configuration import ProcessId
from unisono.testing.simulator.scheduler import Scheduler

ROTATION_NS: Final = MS
FORMATION_NS: Final = (MS, MS, 2 * MS, 5 * MS, 40 * MS, SECOND)
"""The possible times from a change of the network to the new ring."""


class Message(NamedTuple):
    """A multicast. Without data, it announces that the sender has joined or left the group."""

    sender: ProcessId
    data: bytes | None
    is_safe: bool
    """When sent, whether it needs safe delivery. When delivered, whether the ring was intact."""
    recipients: tuple[ProcessId, ...] = ()
    """If it stands in for a point-to-point message, the processes that it is meant for."""


class Membership(NamedTuple):
    """A change of the group, of the ring, or of both."""

    members: tuple[ProcessId, ...]
    ring: tuple[int, ...]
    ring_number: int


Event: TypeAlias = Message | Membership


@dataclass(slots=True, eq=False)
class _Ring:
    number: int
    hosts: tuple[int, ...]
    in_flight: list[Message] = field(default_factory=list)
    is_rotating: bool = False


@dataclass(slots=True, eq=False)
class _Daemon:
    ring: _Ring | None = None
    queue: list[Message] = field(default_factory=list)
    members: frozenset[ProcessId] = frozenset()
    client: ProcessId | None = None
    deliver: Callable[[Event], None] = lambda event: None


class Groups:
    """The daemons of all hosts."""

    def __init__(self, scheduler: Scheduler, random: Random) -> None:
        self._scheduler = scheduler
        self._random = random
        self._daemons: dict[int, _Daemon] = {}
        self._sides: dict[int, int] = {}
        self._rings = 0

    def is_running(self, host: int) -> bool:
        """Return True if a host's daemon is running."""
        return host in self._daemons

    def find_ring(self, host: int) -> tuple[int, int]:
        """Return the number and size of a host's ring, or zeros if it has none."""
        ring = self._daemons[host].ring if host in self._daemons else None
        return (ring.number, len(ring.hosts)) if ring else (0, 0)

    def are_connected(self, source: int, target: int) -> bool:
        """Return True if the daemons of two hosts are running and can reach each other."""
        is_same_side = self._sides.get(source, 0) == self._sides.get(target, 0)
        return is_same_side and source in self._daemons and target in self._daemons

    def start_daemon(self, host: int) -> None:
        """Start a host's daemon unless it is running."""
        if host not in self._daemons:
            self._daemons[host] = _Daemon()
            self._on_network_change()

    def kill_daemon(self, host: int) -> None:
        """Kill a host's daemon. Some of the messages that it has sent may still arrive."""
        if daemon := self._daemons.pop(host, None):
            if daemon.ring:
                self._break(daemon.ring)
            self._on_network_change()

    def partition(self, sides: Mapping[int, int]) -> None:
        """Connect exactly those hosts that are on the same side."""
        self._sides = dict(sides)
        self._on_network_change()

    def join(self, process: ProcessId, deliver: Callable[[Event], None]) -> None:
        """Add a process to the group. Its daemon must be running."""
        daemon = self._daemons[process[0]]
        daemon.client, daemon.deliver = process, deliver
        self.send(Message(process, None, is_safe=False))

    def leave(self, process: ProcessId) -> None:
        """Remove a process from the group, if it is connected."""
        daemon = self._daemons.get(process[0])
        if daemon and daemon.client == process:
            self.send(Message(process, None, is_safe=False))
            daemon.client = None

    def send(self, message: Message) -> None:
        """Queue a message, or drop it if the sender is not connected."""
        daemon = self._daemons.get(message.sender[0])
        if daemon and daemon.client == message.sender:
            daemon.queue.append(message)
            if daemon.ring:
                self._wake(daemon.ring)

    # -- regular configurations --------------------------------------------------------------------

    def _wake(self, ring: _Ring) -> None:
        if not ring.is_rotating:
            ring.is_rotating = True
            self._scheduler.after(ROTATION_NS // 4, self._rotate, ring)

    def _rotate(self, ring: _Ring) -> None:
        """Deliver the messages of the previous rotation, and order the next ones."""
        daemons = [self._daemons[host] for host in ring.hosts]
        for message in ring.in_flight:
            delivered = Message(message.sender, message.data, True, message.recipients)
            for daemon in daemons:
                self._deliver(daemon, delivered, ring)
        ring.in_flight = []
        senders = [daemon for daemon in daemons if daemon.queue]
        self._random.shuffle(senders)
        for daemon in senders:
            count = self._random.choice((1, 3, 50, 50, 50, 50))
            ring.in_flight += daemon.queue[:count]
            del daemon.queue[:count]
        ring.is_rotating = bool(senders)
        if senders:
            self._scheduler.after(ROTATION_NS, self._rotate, ring)

    def _deliver(self, daemon: _Daemon, message: Message, ring: _Ring) -> None:
        if message.data is None:
            self._announce(daemon, daemon.members ^ {message.sender}, ring)
        elif daemon.client in daemon.members:
            daemon.deliver(message)

    def _announce(self, daemon: _Daemon, members: frozenset[ProcessId], ring: _Ring) -> None:
        daemon.members = members
        if daemon.client in members:
            daemon.deliver(Membership(tuple(sorted(members)), ring.hosts, ring.number))

    # -- configuration changes ---------------------------------------------------------------------

    def _component(self, host: int) -> tuple[int, ...]:
        side = self._sides.get(host, 0)
        return tuple(each for each in sorted(self._daemons) if self._sides.get(each, 0) == side)

    def _on_network_change(self) -> None:
        for host, daemon in sorted(self._daemons.items()):
            if daemon.ring and daemon.ring.hosts != self._component(host):
                self._break(daemon.ring)
        self._scheduler.after(self._random.choice(FORMATION_NS), self._form_rings)

    def _break(self, ring: _Ring) -> None:
        """End a ring, and deliver its last messages as each side's recovery would."""
        random, messages = self._random, ring.in_flight
        everywhere = random.randint(0, len(messages))
        survivors = [host for host in ring.hosts if host in self._daemons]
        for side in sorted({self._component(host) for host in survivors}):
            # After the first missing message, only those from this side may be delivered.
            gap = random.randint(everywhere, len(messages))
            for daemon in [self._daemons[host] for host in side if host in survivors]:
                regular = random.randint(0, gap)
                for index, message in enumerate(messages):
                    if message.is_safe and index >= everywhere:
                        regular = min(regular, index)
                    if index < gap or message.sender[0] in side:
                        self._deliver(daemon, message._replace(is_safe=index < regular), ring)
                daemon.ring = None
        ring.hosts, ring.in_flight = (), []

    def _form_rings(self) -> None:
        for host, daemon in sorted(self._daemons.items()):
            if daemon.ring is None:
                self._form_ring(self._component(host))

    def _form_ring(self, hosts: tuple[int, ...]) -> None:
        self._rings += 1
        ring = _Ring(self._rings, hosts)
        daemons = {host: self._daemons[host] for host in hosts}
        members = frozenset(
            process
            for host, daemon in daemons.items()
            for process in daemon.members
            if process[0] == host
        )
        for daemon in daemons.values():
            daemon.ring = ring
            if not daemon.members <= members and not members <= daemon.members:
                self._announce(daemon, daemon.members & members, ring)
            self._announce(daemon, members, ring)
        self._wake(ring)
