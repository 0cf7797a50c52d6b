"""Encryption and fragmentation of ring datagrams (frames), and the reverse.

A frame is normally encrypted as a whole and then fragmented. If a receiver reports that forged
fragments are corrupting frames, each fragment is encrypted separately for a while. The receiving
side yields only authentic frames, never yields one twice, and never raises on bad input. Key
management is in `sender_keys`.
"""

from collections.abc import Sequence
from typing import Final, TypeAlias

from unisono._base.datagram_batch import DatagramBatch
from unisono._base.errors import WireError
from unisono._base.ids import MS, SECOND, Nanos, NodeId
from unisono._base.ring_interface import Buffer
from unisono._engine.net.links.assembly import Assembly, Sizes
from unisono._engine.net.ust.context import Entropy
from unisono._engine.net.ust.sender_keys import OwnKey, PeerKeys
from unisono._engine.net.ust.wire.header import (
    HEADER_BYTES,
    TAG_BYTES,
    Flag,
    Header,
    decode_header,
    is_group,
)
from unisono._engine.net.ust.wire.pieces import (
    PIECE_HEADER_BYTES,
    Piece,
    count_run,
    decode_piece,
    encode_pieces,
    join_pieces,
)

EACH_NS: Final = 60 * SECOND
"""How long fragments are encrypted separately after the last report of a corrupted frame."""
PATIENCE_NS: Final = 100 * MS
"""The age after which an evicted partial frame is attributed to packet loss, not to an attack."""
Key: TypeAlias = tuple[bytes, int, int, int, int]
"""Identifies a frame's fragments: header or generation, frame ID, count, total size and step."""
SEAL_BYTES: Final = HEADER_BYTES + TAG_BYTES
"""The bytes that a packet adds to its frame."""
_LEAD_BYTES: Final = HEADER_BYTES + PIECE_HEADER_BYTES
_SALT_BYTES: Final = 4
_FRAME_BYTES: Final = 8
# Plain integers, because IntFlag operations cost more than building the rest of the header.
_PIECE: Final = int(Flag.PIECE)
_SEALED_PIECE: Final = int(Flag.SEALED_PIECE)


class FrameSealer:
    """Encrypts and fragments this node's frames."""

    __slots__ = ("_entropy", "each_until")

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self.each_until = Nanos(0)
        """The time until which each fragment is encrypted separately."""

    def seal(
        self, own: OwnKey, frame: Buffer, max_payload: int, now: Nanos, to: NodeId | None = None
    ) -> Sequence[bytes]:
        """Encrypt `frame` into GROUP packets of at most `max_payload` bytes.

        If `to` is given, only that node accepts them.

        Raises:
            UsageError: If the frame is too large to fragment.
        """
        # Never pre-generate these: a VM restored from a snapshot would reuse them.
        drawn = self._entropy(_SALT_BYTES + _FRAME_BYTES)
        salt = int.from_bytes(drawn[:_SALT_BYTES], "big")
        if len(frame) + SEAL_BYTES <= max_payload:
            return [own.seal(frame, salt, 0, to)]
        number = int.from_bytes(drawn[_SALT_BYTES:], "big")
        if now < self.each_until:
            bodies = encode_pieces(number, bytes(frame), max_payload - SEAL_BYTES)
            return [own.seal(body, salt, _SEALED_PIECE, to) for body in bodies]
        header, sealed = own.seal_parts(frame, salt, _PIECE, to)
        return encode_pieces(number, sealed, max_payload, header)

    def on_spoiled(self, now: Nanos) -> bool:
        """Switch to per-fragment encryption, and return True if it was not already in use."""
        was_whole = now >= self.each_until
        self.each_until = Nanos(now + EACH_NS)
        return was_whole


class FrameOpener:
    """Reassembles and decrypts one peer's frames."""

    __slots__ = ("_claimed", "_foreign", "_frames", "_keys", "_lost", "_malformed",
                 "_pieces", "_replayed", "_sealed", "_spoiled", "_spoiled_untold", "_unknown",
                 "_unknown_untold")  # fmt: skip

    def __init__(self, keys: PeerKeys) -> None:
        self._keys = keys
        self._claimed: Assembly[Header] = Assembly()
        """Fragments that cannot be authenticated until their frame is complete."""
        self._sealed: Assembly[Header] = Assembly()
        """Individually authenticated fragments, kept apart so that forgeries cannot evict them."""
        self._frames = 0
        self._malformed = 0
        self._foreign = 0
        self._unknown = 0
        self._replayed = 0
        self._spoiled = 0
        self._lost = 0
        self._pieces = 0
        self._spoiled_untold = 0
        self._unknown_untold: int | None = None

    # -- status and timers -------------------------------------------------------------------------

    @property
    def counters(self) -> dict[str, int]:
        """Frame and packet counters, by name.

        `delivered`, `spoiled` (by forged fragments) and `lost` count frames. The others count
        dropped packets: `pieces` (of spoiled or lost frames), `malformed`, `foreign` (wrong
        sender), `unknown` (key generation), `forged` and `replayed` (duplicate or too old).
        """
        kept = self._claimed, self._sealed
        return {
            "delivered": self._frames,
            "spoiled": self._spoiled,
            "lost": self._lost,
            "pieces": self._pieces + sum(table.dropped for table in kept),
            "malformed": self._malformed + sum(table.misfit for table in kept),
            "foreign": self._foreign,
            "unknown": self._unknown,
            "forged": self._keys.forged + sum(table.contradicted for table in kept),
            "replayed": self._keys.replayed
            + self._replayed
            + sum(table.repeated for table in kept),
        }

    def take_unknown(self) -> int | None:
        """Return and clear the most recent unknown key generation seen in a packet."""
        unknown, self._unknown_untold = self._unknown_untold, None
        return unknown

    def take_spoiled(self) -> int:
        """Return the number of frames corrupted by forged fragments since the last call."""
        spoiled, self._spoiled_untold = self._spoiled_untold, 0
        return spoiled

    @property
    def has_spoiled(self) -> bool:
        """Whether there are corrupted frames that have not been reported."""
        return bool(self._spoiled_untold)

    @property
    def deadline(self) -> Nanos | None:
        """When the oldest partial frame expires, or None."""
        if not self._claimed and not self._sealed:
            return None
        dues = self._claimed.deadline, self._sealed.deadline
        return min((due for due in dues if due is not None), default=None)

    def expire(self, now: Nanos) -> None:
        """Discard the partial frames that have timed out."""
        self._lost += self._claimed.expire(now) + self._sealed.expire(now)

    # -- packets -----------------------------------------------------------------------------------

    def open(self, batch: Sequence[Buffer], now: Nanos) -> list[Buffer]:
        """Return the new, authentic frames in `batch`, in order. Bad packets are only counted."""
        if isinstance(batch, DatagramBatch):
            whole = self.open_whole(batch, now)
            if whole is not None:
                return [whole]
            batch = batch.cut()
        frames: list[Buffer] = []
        at = 0
        while at < len(batch):
            at = self.open_run(batch, at, frames, now)
            if at < len(batch):
                self._malformed += 1
                at += 1
        return frames

    def open_whole(self, run: DatagramBatch, now: Nanos) -> bytes | None:
        """Decrypt a batch that consists of exactly one frame's fragments, in order.

        This is the usual result of one read. Otherwise return None without side effects; the caller
        must then process each packet separately.
        """
        keys = self._keys
        try:
            header = decode_header(run.data)
        except WireError:
            return None
        if not header.flags & _PIECE or header.sender != keys.sender:
            return None
        if not keys.knows(header.key) or keys.has_seen(header):
            return None
        sealed = join_pieces(run, HEADER_BYTES)
        if sealed is None:
            return None
        lead = run.data[:HEADER_BYTES]
        opened = keys.unseal(header, lead, sealed)
        if opened is None or not keys.accept(header, now):
            return None
        if self._claimed:
            _, _, pieces, total, step, _ = piece = decode_piece(run[0][HEADER_BYTES:])
            self._claimed.remove((lead, piece.frame, pieces, total, step))
        self._frames += 1
        return opened

    def open_plain(self, packet: bytes) -> bytes | None:
        """Decrypt an unfragmented packet, or return None without side effects."""
        frame = self._keys.open_plain(packet)
        if frame is not None:
            self._frames += 1
        return frame

    def open_run(self, batch: Sequence[Buffer], at: int, frames: list[Buffer], now: Nanos) -> int:
        """Append the frames of consecutive GROUP packets to `frames`, and return the next index."""
        before = len(frames)
        while at < len(batch) and is_group(batch[at]):
            try:
                at += self._take(batch, at, frames, now)
            except WireError:
                self._malformed += 1
                at += 1
        self._frames += len(frames) - before
        return at

    def _take(self, batch: Sequence[Buffer], at: int, frames: list[Buffer], now: Nanos) -> int:
        """Process one packet or a run of fragments, and return the number of packets consumed."""
        packet = batch[at]
        header = decode_header(packet)
        keys = self._keys
        if header.sender != keys.sender:
            self._foreign += 1
            return 1
        if not keys.knows(header.key):
            self._unknown += 1
            self._unknown_untold = header.key
            return 1
        if header.flags & _PIECE:
            return self._take_pieces(header, batch, at, frames, now)
        opened = keys.open(header, packet, now)
        if opened is not None and header.flags & _SEALED_PIECE:
            opened = self._add_sealed(header, decode_piece(opened), now)
        if opened is not None:
            frames.append(opened)
        return 1

    def _add_sealed(self, header: Header, piece: Piece, now: Nanos) -> bytes | None:
        """Add an individually authenticated fragment, and return the frame if it is complete."""
        frame, _, pieces, total, step, data = piece
        key = header.key.to_bytes(4, "big"), frame, pieces, total, step
        whole = self._sealed.add(key, header, _sizes(piece), piece.number, (data,), now)
        self._lost += len(self._sealed.shed())
        return whole

    def _take_pieces(
        self, header: Header, batch: Sequence[Buffer], at: int, frames: list[Buffer], now: Nanos
    ) -> int:
        """Process consecutive fragments of a frame that was encrypted whole, and return their
        count.
        """
        lead = bytes(batch[at][:HEADER_BYTES])
        piece = decode_piece(memoryview(batch[at])[HEADER_BYTES:])
        frame, _, pieces, total, step, _ = piece
        # This counter has been used, so it does not matter whether the fragments are genuine.
        if self._keys.has_seen(header):
            count = count_run(batch, at, piece, HEADER_BYTES)
            self._replayed += count
            return count
        count = count_run(batch, at, piece, HEADER_BYTES)
        bodies = [packet[_LEAD_BYTES:] for packet in batch[at : at + count]]
        opened = None
        if count == pieces:
            opened = self._keys.unseal(header, lead, b"".join(bodies))
        key = lead, frame, pieces, total, step
        if opened is not None:
            self._claimed.remove(key)
        else:
            opened = self._add_claimed(key, header, piece, bodies, now)
        if opened is not None and self._keys.accept(header, now):
            frames.append(opened)
        return count

    def _add_claimed(
        self, key: Key, header: Header, piece: Piece, bodies: list[Buffer], now: Nanos
    ) -> bytes | None:
        """Add unauthenticated fragments, and return the frame if it is complete and authentic."""
        whole = self._claimed.add(key, header, _sizes(piece), piece.number, bodies, now)
        for partial in self._claimed.shed():
            # A frame that was since completed from duplicate fragments is not lost.
            if now - partial.born >= PATIENCE_NS:
                self._lost += 1
            elif not (self._keys.knows(partial.tag.key) and self._keys.has_seen(partial.tag)):
                self._spoil()
        if whole is None:
            return None
        opened = self._keys.unseal(header, key[0], whole)
        if opened is None:
            self._pieces += piece.pieces
            self._spoil()
        return opened

    def _spoil(self) -> None:
        self._spoiled += 1
        self._spoiled_untold += 1


def _sizes(piece: Piece) -> Sizes:
    return Sizes(piece.pieces, piece.step, piece.total - (piece.pieces - 1) * piece.step)
