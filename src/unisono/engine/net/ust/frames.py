"""Encryption and fragmentation of ring datagrams (frames), and the reverse.

A frame is normally encrypted as a whole and then fragmented. If a receiver reports that forged
fragments are corrupting frames, each fragment is encrypted separately for a while. The receiving
side yields only authentic frames, never yields one twice, and never raises on bad input. Key
management is in `sender_keys`.
"""

from collections.abc import Sequence
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import MS, SECOND, Buffer, Nanos, NodeId, earliest
from unisono.engine.net.links.assembly import Assembly, Sizes
from unisono.engine.net.links.events import DatagramBatch
from unisono.engine.net.ust.context import Entropy
from unisono.engine.net.ust.sender_keys import OwnKey, PeerKeys
from unisono.engine.net.ust.wire import (
    FRAGMENT_HEADER_BYTES,
    HEADER_BYTES,
    TAG_BYTES,
    Flag,
    Fragment,
    Header,
    count_consecutive,
    decode_fragment,
    decode_group,
    decode_header,
    encode_fragments,
    join_fragments,
)

PER_FRAGMENT_NS: Final = 60 * SECOND
"""How long fragments are encrypted separately after the last report of a corrupted frame."""
LOSS_AGE_NS: Final = 100 * MS
"""The age after which an evicted partial frame is attributed to packet loss, not to an attack."""
Key: TypeAlias = tuple[bytes, int, int, int, int]
"""Identifies a frame's fragments: header or generation, frame ID, count, total size and step."""
SEAL_BYTES: Final = HEADER_BYTES + TAG_BYTES
"""The bytes that a packet adds to its frame."""
_PREFIX_BYTES: Final = HEADER_BYTES + FRAGMENT_HEADER_BYTES
_SALT_BYTES: Final = 4
_FRAME_BYTES: Final = 8
# Plain integers, because IntFlag operations cost more than building the rest of the header.
_FRAGMENT: Final = int(Flag.FRAGMENT)
_SEALED_FRAGMENT: Final = int(Flag.SEALED_FRAGMENT)


class FrameSealer:
    """Encrypts and fragments this node's frames."""

    __slots__ = ("_entropy", "per_fragment_until")

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self.per_fragment_until = Nanos(0)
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
        random_bytes = self._entropy(_SALT_BYTES + _FRAME_BYTES)
        salt = int.from_bytes(random_bytes[:_SALT_BYTES], "big")
        if len(frame) + SEAL_BYTES <= max_payload:
            return [b"".join(own.seal_parts(frame, salt, 0, to))]
        number = int.from_bytes(random_bytes[_SALT_BYTES:], "big")
        if now < self.per_fragment_until:
            bodies = encode_fragments(number, bytes(frame), max_payload - SEAL_BYTES)
            return [own.seal(body, salt, _SEALED_FRAGMENT, to) for body in bodies]
        header, sealed = own.seal_parts(frame, salt, _FRAGMENT, to)
        return encode_fragments(number, sealed, max_payload, header)

    def on_corrupted(self, now: Nanos) -> bool:
        """Switch to per-fragment encryption, and return True if it was not already in use."""
        was_disabled = now >= self.per_fragment_until
        self.per_fragment_until = Nanos(now + PER_FRAGMENT_NS)
        return was_disabled


class FrameOpener:
    """Reassembles and decrypts one peer's frames."""

    __slots__ = (
        "_corrupted", "unreported", "_foreign", "_fragments", "delivered", "_keys",
        "_lost", "_malformed", "_replayed", "_sealed", "_unknown", "_unknown_generation",
        "_unverified",
    )  # fmt: skip

    def __init__(self, keys: PeerKeys) -> None:
        self._keys = keys
        self._unverified: Assembly[Header] = Assembly()
        """Fragments that cannot be authenticated until their frame is complete."""
        self._sealed: Assembly[Header] = Assembly()
        """Individually authenticated fragments, kept apart so that forgeries cannot evict them."""
        self.delivered = 0
        self._malformed = 0
        self._foreign = 0
        self._unknown = 0
        self._replayed = 0
        self._corrupted = 0
        self._lost = 0
        self._fragments = 0
        self.unreported = 0
        """The number of corrupted frames that have not been reported."""
        self._unknown_generation: int | None = None

    # -- status and timers -------------------------------------------------------------------------

    @property
    def counters(self) -> dict[str, int]:
        """Frame and packet counters, by name.

        `delivered`, `corrupted` (by forged fragments) and `lost` count frames. The others count
        dropped packets: `fragments` (of spoiled or lost frames), `malformed`, `foreign` (wrong
        sender), `unknown` (key generation), `forged` and `replayed` (duplicate or too old).
        """
        tables = self._unverified, self._sealed
        return {
            "delivered": self.delivered,
            "spoiled": self._corrupted,
            "lost": self._lost,
            "pieces": self._fragments + sum(table.dropped for table in tables),
            "malformed": self._malformed + sum(table.wrong_size for table in tables),
            "foreign": self._foreign,
            "unknown": self._unknown,
            "forged": self._keys.forged + sum(table.conflicting for table in tables),
            "replayed": self._keys.replayed
            + self._replayed
            + sum(table.repeated for table in tables),
        }

    def take_unknown(self) -> int | None:
        """Return and clear the most recent unknown key generation seen in a packet."""
        unknown, self._unknown_generation = self._unknown_generation, None
        return unknown

    def take_corrupted(self) -> int:
        """Return the number of frames corrupted by forged fragments since the last call."""
        corrupted, self.unreported = self.unreported, 0
        return corrupted

    @property
    def deadline(self) -> Nanos | None:
        """When the oldest partial frame expires, or None."""
        return earliest(self._unverified.deadline, self._sealed.deadline)

    def expire(self, now: Nanos) -> None:
        """Discard the partial frames that have timed out."""
        self._lost += self._unverified.expire(now) + self._sealed.expire(now)

    # -- packets -----------------------------------------------------------------------------------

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
        if not header.flags & _FRAGMENT or header.sender != keys.sender:
            return None
        if not keys.knows(header.key) or keys.has_seen(header.key, header.counter):
            return None
        sealed = join_fragments(run, HEADER_BYTES)
        if sealed is None:
            return None
        prefix = run.data[:HEADER_BYTES]
        opened = keys.unseal(header, prefix, sealed)
        if opened is None or not keys.accept(header, now):
            return None
        if self._unverified:
            _, _, fragments, total, step, _ = fragment = decode_fragment(run[0][HEADER_BYTES:])
            self._unverified.remove((prefix, fragment.frame, fragments, total, step))
        self.delivered += 1
        return opened

    def open_consecutive(
        self, batch: Sequence[Buffer], offset: int, frames: list[Buffer], now: Nanos
    ) -> int:
        """Append the frames of consecutive GROUP packets to `frames`, and return the next index."""
        before = len(frames)
        keys, peer = self._keys, self._keys.sender
        while offset < len(batch) and (fields := decode_group(batch[offset])):
            flags, generation, sender, counter = fields
            consumed = 1
            if sender != peer:
                self._foreign += 1
            elif flags & _FRAGMENT and keys.has_seen(generation, counter):
                # It no longer matters whether these fragments are genuine.
                consumed = _count_same_header(batch, offset)
                self._replayed += consumed
            else:
                try:
                    consumed = self._process_packet(batch, offset, frames, now)
                except WireError:
                    self._malformed += 1
            offset += consumed
        self.delivered += len(frames) - before
        return offset

    def _process_packet(
        self, batch: Sequence[Buffer], offset: int, frames: list[Buffer], now: Nanos
    ) -> int:
        """Process one packet or a run of fragments, and return the number of packets consumed."""
        packet = batch[offset]
        header = decode_header(packet)
        keys = self._keys
        if not keys.knows(header.key):
            self._unknown += 1
            self._unknown_generation = header.key
            return 1
        if header.flags & _FRAGMENT:
            return self._process_fragments(header, batch, offset, frames, now)
        opened = keys.open(header, packet, now)
        if opened is not None and header.flags & _SEALED_FRAGMENT:
            opened = self._add_sealed(header, decode_fragment(opened), now)
        if opened is not None:
            frames.append(opened)
        return 1

    def _add_sealed(self, header: Header, fragment: Fragment, now: Nanos) -> bytes | None:
        """Add an individually authenticated fragment, and return the frame if it is complete."""
        frame, _, fragments, total, step, data = fragment
        key = header.key.to_bytes(4, "big"), frame, fragments, total, step
        whole = self._sealed.add(key, header, _sizes(fragment), fragment.number, (data,), now)
        self._lost += len(self._sealed.evict())
        return whole

    def _process_fragments(
        self, header: Header, batch: Sequence[Buffer], offset: int, frames: list[Buffer], now: Nanos
    ) -> int:
        """Process consecutive unauthenticated fragments of one frame, and return their count."""
        prefix = bytes(batch[offset][:HEADER_BYTES])
        fragment = decode_fragment(memoryview(batch[offset])[HEADER_BYTES:])
        frame, _, fragments, total, step, _ = fragment
        count = count_consecutive(batch, offset, fragment, HEADER_BYTES)
        bodies = [packet[_PREFIX_BYTES:] for packet in batch[offset : offset + count]]
        opened = None
        if count == fragments:
            opened = self._keys.unseal(header, prefix, b"".join(bodies))
        key = prefix, frame, fragments, total, step
        if opened is not None:
            self._unverified.remove(key)
        else:
            opened = self._add_unverified(key, header, fragment, bodies, now)
        if opened is not None and self._keys.accept(header, now):
            frames.append(opened)
        return count

    def _add_unverified(
        self, key: Key, header: Header, fragment: Fragment, bodies: list[Buffer], now: Nanos
    ) -> bytes | None:
        """Add unauthenticated fragments, and return the frame if it is complete and authentic."""
        whole = self._unverified.add(key, header, _sizes(fragment), fragment.number, bodies, now)
        for partial in self._unverified.evict():
            # A frame that was since completed from duplicate fragments is not lost.
            if now - partial.created_at >= LOSS_AGE_NS:
                self._lost += 1
            elif not self._keys.has_seen(partial.tag.key, partial.tag.counter):
                self._count_corrupted()
        if whole is None:
            return None
        opened = self._keys.unseal(header, key[0], whole)
        if opened is None:
            self._fragments += fragment.fragments
            self._count_corrupted()
        return opened

    def _count_corrupted(self) -> None:
        self._corrupted += 1
        self.unreported += 1


def _count_same_header(batch: Sequence[Buffer], offset: int) -> int:
    header, end = batch[offset][:HEADER_BYTES], offset + 1
    while end < len(batch) and batch[end][:HEADER_BYTES] == header:
        end += 1
    return end - offset


def _sizes(fragment: Fragment) -> Sizes:
    return Sizes(
        fragment.fragments, fragment.step, fragment.total - (fragment.fragments - 1) * fragment.step
    )
