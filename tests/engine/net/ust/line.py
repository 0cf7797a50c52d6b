"""A harness that connects one frame sealer directly to one opener."""

from collections.abc import Sequence
from random import Random

from tests.engine.net.links.network import joined
from unisono._base.ids import MS, Buffer, Nanos, NodeId
from unisono.engine.net.links.events import DatagramBatch
from unisono.engine.net.ust.frames import FrameOpener, FrameSealer
from unisono.engine.net.ust.sender_keys import CIPHERS, OwnKey, PeerKeys
from unisono.engine.net.ust.wire import FRAGMENT_HEADER_BYTES, HEADER_BYTES, Flag, decode_header

SENDER = NodeId(3)
READER = NodeId(99)
LINGER_NS = 10_000 * MS
MAX_PAYLOAD = 1_472
PREFIX_BYTES = HEADER_BYTES + FRAGMENT_HEADER_BYTES


class Line:
    """A sealer, an opener that has its key, and a manual clock."""

    def __init__(self, seed: int = 1, cipher: str = "aes256") -> None:
        self.random = Random(seed)
        self.cipher = CIPHERS[cipher]
        self.sealer = FrameSealer(self.random.randbytes)
        self.own = OwnKey(self.cipher, SENDER, 1, self.random.randbytes(32))
        self.keys = PeerKeys(self.cipher, READER, SENDER, LINGER_NS)
        self.opener = FrameOpener(self.keys)
        self.now = Nanos(1_000 * MS)
        self._others = 0
        """The packets of other types, which the transport would not pass to the opener."""
        self.learn(self.own)

    def learn(self, own: OwnKey) -> None:
        """Give the receiver a sender key."""
        self.keys.learn(own.generation, own.secret, own.next_counter)

    def frame(self, size: int) -> bytes:
        """Return a random frame of `size` bytes."""
        return self.random.randbytes(size)

    def seal(self, frame: Buffer, max_payload: int = MAX_PAYLOAD) -> list[bytes]:
        """Encrypt a frame into packets."""
        return list(self.sealer.seal(self.own, frame, max_payload, self.now))

    def open(self, *packets: Buffer) -> list[Buffer]:
        """Receive the packets in one read, and return the completed frames."""
        batch = joined(packets)
        if isinstance(batch, DatagramBatch):
            if (whole := self.opener.open_whole(batch, self.now)) is not None:
                return [whole]
            batch = batch.cut()
        frames: list[Buffer] = []
        offset = 0
        while offset < len(batch):
            offset = self.opener.open_consecutive(batch, offset, frames, self.now)
            if offset < len(batch):
                self._others += 1
                offset += 1
        return frames

    def open_singly(self, packets: Sequence[Buffer]) -> list[Buffer]:
        """Receive each packet in its own read, and return the completed frames."""
        return [frame for packet in packets for frame in self.open(packet)]

    def seal_per_fragment(self) -> None:
        """Switch the sender to per-fragment encryption."""
        self.sealer.on_corrupted(self.now)

    def wait(self, span_ns: int) -> None:
        """Advance the clock, running the opener's timers."""
        end = self.now + span_ns
        while (due := self.opener.deadline) is not None and due <= end:
            self.now = due
            self.opener.expire(due)
        self.now = Nanos(end)

    def dropped(self) -> dict[str, int]:
        """Return the opener's non-zero counters, except `delivered` and `pieces`."""
        counters = self.opener.counters
        counters["malformed"] += self._others
        aside = {"delivered", "pieces"}
        return {what: n for what, n in counters.items() if n and what not in aside}

    def forge_copy(self, packet: bytes) -> bytes:
        """Return a forgery with the headers of `packet` and a random body."""
        is_fragment = decode_header(packet).flags == Flag.FRAGMENT
        kept = PREFIX_BYTES if is_fragment else HEADER_BYTES
        return packet[:kept] + self.random.randbytes(len(packet) - kept)
