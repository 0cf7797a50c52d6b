"""A Dolev-Yao attacker that sees every link and can send to every port, but has no keys.

It implements the attacks described in docs/explanation/security.md, using only packets that it has
captured or made up. It has its own random number generator, so its presence does not alter the
network's random choices.
"""

from collections import deque
from collections.abc import Mapping
from random import Random
from typing import Final

from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.net.ust.wire import (
    ANSWER_BYTES,
    FRAGMENT_HEADER_BYTES,
    HEADER_BYTES,
    HELLO_BYTES,
    MAGIC,
    VERSION,
    Flag,
    PacketType,
)
from unisono.testing.simulator.linked_cluster import LinkedNode, Origin
from unisono.testing.simulator.network import Fabric, corrupted, packet_type
from unisono.testing.simulator.scheduler import Scheduler
from unisono.testing.simulator.secure_cluster import SimulatedKeys

CAPTURED_MAX: Final = 512
"""The number of captured packets kept for each packet type."""
SENT_MAX: Final = 20_000
"""The maximum number of packets that the attacker sends in one run."""
WITHHELD_NS_MAX: Final = 15 * SECOND
"""The longest delay of a withheld packet, which exceeds the lifetime of a superseded key."""
LOW_LATENCY_NS: Final = 200_000
"""The attacker's usual maximum latency, low enough to race the victim's real peers."""
FORGERIES: Final = ("noise", "magic", "flip", "cut", "piece", "claim", "handshake")
_TYPES: Final = {int(kind): kind for kind in PacketType}
_HANDSHAKES: Final = frozenset({PacketType.HELLO, PacketType.ANSWER, PacketType.COOKIE})
_HEADERS_BYTES: Final = HEADER_BYTES + FRAGMENT_HEADER_BYTES
_FRAGMENT_FLAGS: Final = int(Flag.FRAGMENT | Flag.SEALED_FRAGMENT)


class Attacker:
    """An on-path attacker for one simulated cluster."""

    def __init__(
        self,
        seed: str,
        scheduler: Scheduler,
        fabric: Fabric,
        nodes: Mapping[NodeId, LinkedNode],
        addresses: SimulatedKeys,
    ) -> None:
        self.sent = 0
        self._scheduler = scheduler
        self._fabric = fabric
        self._nodes = nodes
        self._addresses = addresses
        self._random = Random(f"{seed}/attacker")
        self._captured: dict[PacketType, deque[tuple[bytes, NodeId, int]]] = {}
        self._is_capturing = self._is_stopped = False
        self._redirect_rate = 0.0
        self._spoil_rate = 0.0
        self._withhold_rate = 0.0
        # Handshakes are rare and valuable to an attacker, so capture them from the start.
        fabric.listeners.append(self._capture)

    def listen(self) -> None:
        """Start capturing packets of all types."""
        self._is_capturing = True

    def stop(self) -> None:
        """Stop attacking, but keep the captured packets."""
        self._is_stopped = True
        self._redirect_rate = self._spoil_rate = self._withhold_rate = 0.0

    def redirect(self, fraction: float) -> None:
        """Copy the given fraction of frames to a node other than their destination."""
        self.listen()
        self._redirect_rate = fraction

    def spoil(self, fraction: float) -> None:
        """Follow the given fraction of frame fragments with a forged lookalike."""
        self.listen()
        self._spoil_rate = fraction

    def withhold(self, fraction: float) -> None:
        """Intercept the given fraction of session packets and deliver them seconds later."""
        self._withhold_rate = fraction
        self._fabric.interceptor = self._intercept

    def _intercept(self, source: NodeId, target: NodeId, link: int, packet: bytes) -> bool:
        random = self._random
        if packet_type(packet) is not PacketType.PAIR or random.random() >= self._withhold_rate:
            return False
        origin = Origin(source, link, self._addresses.address(source, link))
        delay_ns = random.randrange(WITHHELD_NS_MAX)
        self._scheduler.after(delay_ns, self._deliver, target, packet, origin)
        return True

    def _deliver(self, target: NodeId, packet: bytes, origin: Origin) -> None:
        if not self._is_stopped:
            self._nodes[target].arrive_from(packet, origin)

    def _capture(self, source: NodeId, target: NodeId, link: int, packet: bytes) -> None:
        kind = _TYPES.get(packet[1] & 0x0F)
        if kind is None or not (self._is_capturing or kind in _HANDSHAKES):
            return
        captured = self._captured.get(kind)
        if captured is None:
            captured = self._captured[kind] = deque(maxlen=CAPTURED_MAX)
        captured.append((packet, source, link))
        if kind is not PacketType.GROUP:
            return
        random = self._random
        if self._redirect_rate and random.random() < self._redirect_rate:
            others = [node for node in self._nodes if node not in (source, target)]
            if others:
                self._send(random.choice(others), packet, source, link)
        if self._spoil_rate and packet[3] & _FRAGMENT_FLAGS and random.random() < self._spoil_rate:
            self._send(target, self._forged_fragment(packet), source, link)

    # -- on-demand attacks -------------------------------------------------------------------------

    def replay(
        self, target: NodeId, choice: int, count: int, spoofing: int, kind: str = ""
    ) -> None:
        """Send `count` consecutive captured packets to `target`, starting at index `choice`.

        `spoofing` selects the source address: 0 for the original one, 1 for the sender's address on
        a random link, 2 for a random node's and 3 for an unknown host's. `kind` names a packet
        type, or is "" for all types.
        """
        captured = self._captured_of_kind(kind)
        for step in range(min(count, len(captured))):
            packet, source, link = captured[(choice + step) % len(captured)]
            self._send(target, packet, source, link, spoofing)

    def flood(self, target: NodeId, count: int, pause_ns: int) -> None:
        """Send `count` captured HELLO packets, one every `pause_ns`."""
        if count > 0 and not self._is_stopped:
            self.replay(target, count, 1, self._random.randrange(4), "hello")
            self._scheduler.after(pause_ns, self.flood, target, count - 1, pause_ns)

    def forge(self, target: NodeId, technique: str, choice: int) -> None:
        """Send one forged packet, built with one of the techniques in `FORGERIES`."""
        captured = self._captured_of_kind("")
        if captured:
            packet, source, link = captured[choice % len(captured)]
        else:
            packet, source, link = self._noise(choice % 1_400), target, 0
        self._send(target, self._forged(technique, packet, target), source, link, choice % 4)

    def _captured_of_kind(self, kind: str) -> list[tuple[bytes, NodeId, int]]:
        if kind:
            return list(self._captured.get(PacketType[kind.upper()], ()))
        return [entry for captured in self._captured.values() for entry in captured]

    def _forged(self, technique: str, packet: bytes, target: NodeId) -> bytes:
        random = self._random
        match technique:
            case "noise":
                return self._noise(random.randrange(1_500))
            case "magic":
                kind = random.choice([*PacketType, 0, 3, 15])
                return bytes((MAGIC, VERSION << 4 | kind)) + self._noise(random.randrange(1_500))
            case "flip":
                return corrupted(random, packet)
            case "cut":
                return packet[: random.randrange(len(packet) + 1)]
            case "piece":
                return self._forged_fragment(packet)
            case "claim":
                # Keep the real header but advance its counter, in an attempt to move the replay
                # window.
                ahead = int.from_bytes(packet[16:24], "big") + random.choice((1, 1 << 20, 1 << 62))
                return packet[:16] + (ahead & (1 << 64) - 1).to_bytes(8, "big") + packet[24:]
            case _:
                kid = self._addresses.keys(1).kid
                hello = random.random() < 0.5
                kind = PacketType.HELLO if hello else PacketType.ANSWER
                sender = random.choice(list(self._nodes)).to_bytes(4, "big")
                head = bytes((MAGIC, VERSION << 4 | kind, 0, 0)) + kid + sender + bytes(12)
                destination = target.to_bytes(4, "big")
                size = (HELLO_BYTES if hello else ANSWER_BYTES) - len(head) - len(destination)
                return head + destination + self._noise(size)

    def _noise(self, size: int) -> bytes:
        return self._random.randbytes(size)

    def _forged_fragment(self, packet: bytes) -> bytes:
        """Return a fragment with the same headers and length but a random payload."""
        return packet[:_HEADERS_BYTES] + self._noise(max(0, len(packet) - _HEADERS_BYTES))

    def _send(
        self, target: NodeId, packet: bytes, source: NodeId, link: int, spoofing: int = 0
    ) -> None:
        if self._is_stopped or self.sent >= SENT_MAX:
            return
        self.sent += 1
        random = self._random
        claimed: NodeId | None = source
        if spoofing == 1:
            link = random.randrange(len(self._fabric.planes))
        elif spoofing == 2:
            claimed = random.choice(list(self._nodes))
        elif spoofing == 3:
            claimed = None
        if claimed == target:
            claimed = None
        address = "192.0.2.66:5405" if claimed is None else self._addresses.address(claimed, link)
        delay_ns = (
            random.randrange(LOW_LATENCY_NS) if random.random() < 0.8 else random.randrange(10 * MS)
        )
        origin = Origin(claimed, link, address)
        self._scheduler.after(delay_ns, self._nodes[target].arrive_from, packet, origin)
