"""One sender and one receiver of frames, with nothing between them but the test."""

from collections.abc import Sequence
from random import Random

from tests.engine.net.links.wires import joined
from unisono._base.ids import MS, Nanos, NodeId
from unisono._base.ring_interface import Buffer
from unisono._engine.net.ust.frames import FrameOpener, FrameSealer
from unisono._engine.net.ust.sender_keys import CIPHERS, OwnKey, PeerKeys
from unisono._engine.net.ust.wire.fragments import FRAGMENT_HEADER_BYTES
from unisono._engine.net.ust.wire.header import HEADER_BYTES, Flag, decode_header

SENDER = NodeId(3)
READER = NodeId(99)
LINGER_NS = 10_000 * MS
MAX_PAYLOAD = 1_472
PREFIX_BYTES = HEADER_BYTES + FRAGMENT_HEADER_BYTES


class Line:
    """A sealer, an opener that was told its key, and a clock that the test moves."""

    def __init__(self, seed: int = 1, cipher: str = "aes256") -> None:
        self.random = Random(seed)
        self.cipher = CIPHERS[cipher]
        self.sealer = FrameSealer(self.random.randbytes)
        self.own = OwnKey(self.cipher, SENDER, 1, self.random.randbytes(32))
        self.keys = PeerKeys(self.cipher, READER, SENDER, LINGER_NS)
        self.opener = FrameOpener(self.keys)
        self.now = Nanos(1_000 * MS)
        self.learn(self.own)

    def learn(self, own: OwnKey) -> None:
        """The receiver is told a key."""
        self.keys.learn(own.generation, own.secret, own.next_counter)

    def frame(self, size: int) -> bytes:
        """So many bytes that nobody has seen."""
        return self.random.randbytes(size)

    def seal(self, frame: Buffer, max_payload: int = MAX_PAYLOAD) -> list[bytes]:
        """The packets of a frame."""
        return list(self.sealer.seal(self.own, frame, max_payload, self.now))

    def open(self, *packets: Buffer) -> list[Buffer]:
        """All in one read."""
        return self.opener.open(joined(packets), self.now)

    def open_singly(self, packets: Sequence[Buffer]) -> list[Buffer]:
        """Each in a read of its own."""
        return [frame for packet in packets for frame in self.open(packet)]

    def seal_each(self) -> None:
        """Somebody told that frames were spoiled."""
        self.sealer.on_corrupted(self.now)

    def wait(self, span_ns: int) -> None:
        """Time passes, and the opener is told when it asked to be."""
        end = self.now + span_ns
        while (due := self.opener.deadline) is not None and due <= end:
            self.now = due
            self.opener.expire(due)
        self.now = Nanos(end)

    def dropped(self) -> dict[str, int]:
        """What was counted but deliveries, and the pieces of frames that are counted themselves."""
        counters = self.opener.counters
        aside = {"delivered", "pieces"}
        return {what: n for what, n in counters.items() if n and what not in aside}

    def twin(self, packet: bytes) -> bytes:
        """What an injector makes of a packet that he sees: the same but its data."""
        is_piece = decode_header(packet).flags == Flag.FRAGMENT
        kept = PREFIX_BYTES if is_piece else HEADER_BYTES
        return packet[:kept] + self.random.randbytes(len(packet) - kept)
