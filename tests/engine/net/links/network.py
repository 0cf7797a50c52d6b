"""A harness that connects ust or knet state machines over a simulated network."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Any

from tests.support.harness import Harness, M
from unisono._base.ids import SECOND, Buffer, NodeId
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._base.log_events import Log
from unisono.engine.config.settings import LinkSettings
from unisono.engine.net.links.events import (
    Begin,
    ControlReceived,
    DatagramBatch,
    FramesReceived,
    PathLimit,
    PeerGone,
    Transmit,
)
from unisono.engine.net.links.link_config import LinkConfig
from unisono.engine.ring_interface import Exclude, SendAll, SendTo
from unisono.engine.wire.announcement import Announcement


def joined(packets: Sequence[Buffer]) -> Sequence[Buffer]:
    """Coalesce packets into a batch if their sizes allow it, as the kernel's GRO does."""
    sizes = [len(packet) for packet in packets]
    if len(sizes) > 1 and len({*sizes[:-1]}) == 1 and 0 < sizes[-1] <= sizes[0]:
        return DatagramBatch(b"".join(packets), sizes[0])
    return packets


class LinkedNetwork(Harness[M]):
    """A cluster of nodes 1 to n. Set `lose(source, target, link, packet)` to drop packets.

    Subclasses provide `make`, `is_formed` and `own_effects`.
    """

    own_effects: tuple[type, ...]

    def __init__(
        self, count: int, links: tuple[LinkSettings, ...], mode: str, limit: int = 1_472
    ) -> None:
        super().__init__(10 * SECOND)
        self.count = count
        self.links = links
        self.mode = mode
        self.limit = limit
        self.announcements: dict[int, Announcement] = {}
        """The nodes that run another release from their next start."""
        self.incarnations: dict[int, int] = {}
        self.frames: dict[int, list[tuple[int, bytes]]] = {}
        self.events: dict[int, list[object]] = {}
        """Each node's `PeerGone` and transport-specific effects."""
        self.excluded: dict[int, set[int]] = {}
        self.recorded: list[tuple[int, int, int, bytes]] = []
        self.lose: Callable[[int, int, int, bytes], bool] = lambda *_: False
        for number in range(1, count + 1):
            self.start(number)

    def make(self, number: int, random: Random) -> M:
        """Create the state machine of node `number`."""
        raise NotImplementedError

    def is_formed(self) -> bool:
        """Return True if every node can send to every other."""
        raise NotImplementedError

    def plan(self, number: int, **changes: Any) -> LinkConfig:
        """Return the link configuration of node `number`."""
        others = [NodeId(n) for n in range(1, self.count + 1) if n != number]
        return replace(LinkConfig(dict.fromkeys(others, self.links), self.mode), **changes)

    def start(self, number: int) -> None:
        """Start or restart node `number`."""
        self.incarnations[number] = self.incarnations.get(number, 0) + 1
        self.machines[number] = self.make(number, Random(f"{number}/{self.incarnations[number]}"))
        self.frames[number] = []
        self.events[number] = []
        self.excluded[number] = set()
        self.log_events[number] = []
        for link in self.links:
            self.submit(number, PathLimit(link.number, self.limit))
        self.submit(number, Begin())

    def form(self) -> None:
        """Run until every node can send to every other."""
        self.run_until(self.is_formed, limit_ms=5_000)

    def send(self, number: int, frame: bytes, to: int | None = None) -> None:
        """Send a ring datagram to one node, or to all."""
        self.submit(number, SendAll([frame]) if to is None else SendTo(NodeId(to), frame))

    def exchange(self) -> None:
        """Check that a multicast from each node, and a unicast from 1 to 2, arrive exactly once."""
        for number in self.machines:
            self.send(number, b"from %d" % number)
        self.send(1, b"token", to=2)
        self.run(10)
        for number in self.machines:
            expected = [(n, b"from %d" % n) for n in self.machines if n != number]
            expected += [(1, b"token")] * (number == 2)
            assert sorted(self.frames[number]) == sorted(expected)

    def inject(
        self, number: int, packets: Sequence[Buffer], node: int | None, link: int = 0
    ) -> None:
        """Deliver packets to node `number` from the address of `node`."""
        machine: Any = self.machines[number]
        who = None if node is None else NodeId(node)
        machine.receive(joined(packets), f"10.0.{link}.{node}:5405", who, link, self.now)
        self.run_effects(number)

    def arrive(self, source: int, target: int, what: tuple[int, list[bytes]]) -> None:
        link, packets = what
        self.inject(target, packets, source, link)

    def apply(self, number: int, effect: Any) -> None:
        match effect:
            case Transmit(paths, packets):
                for node, link in paths:
                    passed = []
                    for packet in packets:
                        assert len(packet) <= UDP_PAYLOAD_BYTES_MAX
                        self.recorded.append((number, node, link, packet))
                        fits = len(packet) <= self.limit
                        if fits and not self.lose(number, node, link, packet):
                            passed.append(packet)
                    if passed:
                        self.transmit(number, node, (link, passed))
            case FramesReceived(node, frames):
                self.frames[number] += [(node, bytes(frame)) for frame in frames]
            case Exclude(nodes):
                self.excluded[number] = set(nodes)
            case Log():
                self.log_events[number].append(effect)
            case _:
                assert isinstance(effect, (PeerGone, ControlReceived, *self.own_effects)), effect
                self.events[number].append(effect)
