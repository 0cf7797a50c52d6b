"""Some nodes' machines of one transport on wires that lose nothing unless told to."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Any

from tests.support.harness import Harness, M
from unisono._base.config.settings import LinkSettings
from unisono._base.datagram_batch import DatagramBatch
from unisono._base.ids import SECOND, NodeId
from unisono._base.limits import UDP_PAYLOAD_BYTES_MAX
from unisono._base.ring_interface import Buffer, Log, SendAll, SendTo
from unisono._engine.net.links.events import Begin, FramesReceived, PathLimit, PeerGone, Transmit
from unisono._engine.net.links.link_config import LinkConfig


def joined(packets: Sequence[Buffer]) -> Sequence[Buffer]:
    """The packets of one read as the kernel gives them: together when their sizes allow it."""
    sizes = [len(packet) for packet in packets]
    if len(sizes) > 1 and len({*sizes[:-1]}) == 1 and 0 < sizes[-1] <= sizes[0]:
        return DatagramBatch(b"".join(packets), sizes[0])
    return packets


class LinkedWires(Harness[M]):
    """Machines 1..n; `lose(source, target, link, packet)` decides what is dropped on the way.

    Derive, and say how a machine is made, when all are there, and which effects are its own.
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
        self.lives: dict[int, int] = {}
        self.frames: dict[int, list[tuple[int, bytes]]] = {}
        self.events: dict[int, list[object]] = {}
        """Nodes that are gone, and what is the transport's own."""
        self.recorded: list[tuple[int, int, int, bytes]] = []
        self.lose: Callable[[int, int, int, bytes], bool] = lambda *_: False
        for number in range(1, count + 1):
            self.start(number)

    def make(self, number: int, random: Random) -> M:
        """Machine `number`, with this entropy."""
        raise NotImplementedError

    def is_formed(self) -> bool:
        """Whether everybody can send to everybody."""
        raise NotImplementedError

    def plan(self, number: int, **changes: Any) -> LinkConfig:
        """What the configuration of machine `number` says."""
        others = [NodeId(n) for n in range(1, self.count + 1) if n != number]
        return replace(LinkConfig(dict.fromkeys(others, self.links), self.mode), **changes)

    def start(self, number: int) -> None:
        """Start machine `number`, in a new life if there was one."""
        self.lives[number] = self.lives.get(number, 0) + 1
        self.machines[number] = self.make(number, Random(f"{number}/{self.lives[number]}"))
        self.frames[number] = []
        self.events[number] = []
        self.log_events[number] = []
        for link in self.links:
            self.submit(number, PathLimit(link.number, self.limit))
        self.submit(number, Begin())

    def form(self) -> None:
        """Until everybody can send to everybody."""
        self.run_until(self.is_formed, limit_ms=5_000)

    def send(self, number: int, frame: bytes, to: int | None = None) -> None:
        """A datagram of the ring, to all or to one."""
        self.submit(number, SendAll([frame]) if to is None else SendTo(NodeId(to), frame))

    def exchange(self) -> None:
        """Everybody sends something to all, and 1 to 2 alone: each gets what is for it, once."""
        for number in self.machines:
            self.send(number, b"from %d" % number)
        self.send(1, b"token", to=2)
        self.run(10)
        for number in self.machines:
            expected = [(n, b"from %d" % n) for n in self.machines if n != number]
            expected += [(1, b"token")] * (number == 2)
            assert sorted(self.frames[number]) == sorted(expected)

    def hand(self, number: int, packets: Sequence[Buffer], node: int | None, link: int = 0) -> None:
        """Packets arrive at machine `number` from the address of `node`."""
        machine: Any = self.machines[number]
        who = None if node is None else NodeId(node)
        machine.receive(joined(packets), f"10.0.{link}.{node}:5405", who, link, self.now)
        self.carry_out(number)

    def arrive(self, source: int, target: int, what: tuple[int, list[bytes]]) -> None:
        link, packets = what
        self.hand(target, packets, source, link)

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
            case Log():
                self.log_events[number].append(effect)
            case _:
                assert isinstance(effect, (PeerGone, *self.own_effects)), effect
                self.events[number].append(effect)
