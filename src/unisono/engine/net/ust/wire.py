"""The wire format of the secure transport, which is specific to Unisono.

Every packet starts with the same header. HELLO, ANSWER and COOKIE packets establish a session, PAIR
packets carry records inside one, and GROUP packets carry the ring's frames or their fragments.

Integers are big-endian, and every length is validated before use. This module only parses;
authentication is left to the caller.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum, IntFlag
from functools import lru_cache
from struct import Struct
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import UsageError, WireError
from unisono._base.ids import Buffer, NodeId
from unisono.engine.net.links.events import CONTROL_BYTES_MAX, DatagramBatch
from unisono.engine.wire.announcement import (
    ANNOUNCEMENT_BYTES,
    THIS_NODE,
    Announcement,
    decode_announcement,
    encode_announcement,
)

# -- The header ------------------------------------------------------------------------------------
# Its 24 bytes are sent in the clear, but authenticated with the body.

MAGIC: Final = 0x55
VERSION: Final = 2
"""The version of the header and the HELLO, which announces the ring levels that cover the rest."""
TAG_BYTES: Final = 16
"""The size of the authentication tag."""
_HEADER_LAYOUT: Final = Struct(">BBHIIIQ")
HEADER_BYTES: Final = 24
assert _HEADER_LAYOUT.size == HEADER_BYTES
NONCE_BYTES: Final = 12
"""The size of the nonce, which is the salt and counter at the end of the header."""


class PacketType(IntEnum):
    """The packet type, stored in the low four bits of the second byte."""

    HELLO = 1
    ANSWER = 2
    COOKIE = 4
    PAIR = 5
    GROUP = 6


class Flag(IntFlag):
    """The flags of a GROUP packet."""

    FRAGMENT = 1
    """The body is an unauthenticated fragment of a frame that was encrypted as a whole."""
    SEALED_FRAGMENT = 2
    """The body is a fragment that was encrypted separately."""
    ADDRESSED = 4
    """The packet is for one node, whose ID is part of the associated data."""


_GROUP: Final = VERSION << 4 | PacketType.GROUP
_KNOWN_FLAGS: Final = {PacketType.GROUP: int(Flag.FRAGMENT | Flag.SEALED_FRAGMENT | Flag.ADDRESSED)}
"""Plain integers, because the complement of an IntFlag covers only the defined flags."""
_FRAGMENT_FLAGS: Final = int(Flag.FRAGMENT | Flag.SEALED_FRAGMENT)
"""The two fragment flags, which are mutually exclusive."""
_PACKET_TYPES: Final = {int(packet_type): packet_type for packet_type in PacketType}


class Header(NamedTuple):
    """A packet header. Its salt and counter form the AEAD nonce."""

    type: PacketType
    flags: int
    key: int
    """The authkey fingerprint (handshake), session index (PAIR) or key generation (GROUP)."""
    sender: NodeId
    salt: int
    """The nonce's salt or, in a HELLO or ANSWER, the authkey's cluster-independent fingerprint."""
    counter: int

    def encode(self) -> bytes:
        """Encode the header as 24 bytes, of which the last `NONCE_BYTES` are the nonce."""
        first = VERSION << 4 | self.type
        return _HEADER_LAYOUT.pack(
            MAGIC, first, self.flags, self.key, self.sender, self.salt, self.counter
        )


def encode_group_header(flags: int, key: int, sender: NodeId, salt: int, counter: int) -> bytes:
    """Encode a GROUP header without creating a `Header`, since this runs for every frame."""
    return _HEADER_LAYOUT.pack(MAGIC, _GROUP, flags, key, sender, salt, counter)


def decode_group(packet: Buffer) -> tuple[int, int, int, int] | None:
    """Return the flags, key, sender and counter of a GROUP packet, or None for any other."""
    if len(packet) < HEADER_BYTES:
        return None
    magic, first, flags, key, sender, _, counter = _HEADER_LAYOUT.unpack_from(packet)
    return None if first != _GROUP or magic != MAGIC else (flags, key, sender, counter)


def is_group(packet: Buffer) -> bool:
    """Return True if the packet starts with a complete GROUP header of this version."""
    return len(packet) >= HEADER_BYTES and packet[0] == MAGIC and packet[1] == _GROUP


def claims_sender(packet: Buffer, sender: NodeId | None) -> bool:
    """Return True if a packet has our magic number and names `sender`, whatever its version.

    Encrypted knet packets look random, and almost never do.
    """
    if len(packet) < HEADER_BYTES:
        return False
    magic, _, _, _, claimed, _, _ = _HEADER_LAYOUT.unpack_from(packet)
    return bool(magic == MAGIC and claimed == sender)


def encode_nonce(salt: int, counter: int) -> bytes:
    """Encode the 12-byte AEAD nonce."""
    return salt.to_bytes(4, "big") + counter.to_bytes(8, "big")


def decode_header(packet: Buffer) -> Header:
    """Decode a packet's header, or raise `WireError` if it is not valid."""
    if len(packet) < HEADER_BYTES:
        raise WireError(f"packet too short: {len(packet)} bytes, expected at least {HEADER_BYTES}")
    magic, first, flags, key, sender, salt, counter = _HEADER_LAYOUT.unpack_from(packet)
    if magic != MAGIC or first >> 4 != VERSION:
        raise WireError(
            f"invalid magic {magic:#04x} or version {first >> 4}: expected {MAGIC:#04x} and "
            f"{VERSION}"
        )
    packet_type = _PACKET_TYPES.get(first & 0x0F)
    if packet_type is None:
        raise WireError(f"unknown packet type {first & 0x0F}")
    if flags & ~_KNOWN_FLAGS.get(packet_type, 0) or flags & _FRAGMENT_FLAGS == _FRAGMENT_FLAGS:
        raise WireError(f"invalid flags {flags:#x} for a {packet_type.name} packet")
    return Header(packet_type, flags, key, NodeId(sender), salt, counter)


# -- Handshake packets -----------------------------------------------------------------------------
# HELLO, ANSWER and COOKIE are modelled on WireGuard's messages 1 to 3.
# All have fixed sizes, so a malformed packet is rejected before any cryptography.

MAC_BYTES: Final = 16
BOOT_BYTES: Final = 16
_KEY_BYTES: Final = 32
_DESTINATION: Final = Struct(">I")
_PAYLOAD: Final = Struct(">16sIIQQ")
_ANSWER_KEY: Final = Struct(">I32sQ")
_ANSWER: Final = Struct(">II")
_COOKIE: Final = Struct(">12s32s")
assert _PAYLOAD.size == 40
assert _ANSWER_KEY.size == 44
NOISE_HELLO_BYTES: Final = _KEY_BYTES + _PAYLOAD.size + TAG_BYTES
NOISE_ANSWER_BYTES: Final = _KEY_BYTES + _PAYLOAD.size + _ANSWER_KEY.size + TAG_BYTES
_ANNOUNCEMENT_AT: Final = HEADER_BYTES + _DESTINATION.size + NOISE_HELLO_BYTES
HELLO_BYTES: Final = _ANNOUNCEMENT_AT + ANNOUNCEMENT_BYTES + 2 * MAC_BYTES
ANSWER_BYTES: Final = HEADER_BYTES + _ANSWER.size + NOISE_ANSWER_BYTES + 2 * MAC_BYTES
COOKIE_BYTES: Final = HEADER_BYTES + _COOKIE.size
NO_MAC: Final = bytes(MAC_BYTES)
assert (HELLO_BYTES, ANSWER_BYTES, COOKIE_BYTES) == (180, 196, 68)


class Payload(NamedTuple):
    """The 40 bytes with which each side describes itself inside its Noise message."""

    boot: bytes
    """16 random bytes that identify the daemon's incarnation."""
    session: int
    """The index by which the peer must address this session."""
    capabilities: int
    config_version: int
    wall_ms: int
    """Milliseconds since the Unix epoch, used to report clock skew; 0 if not provided."""


class KeyGrant(NamedTuple):
    """The responder's sender key, carried in 44 bytes of an ANSWER."""

    generation: int
    key: bytes
    next_counter: int


class Hello(NamedTuple):
    """The first handshake packet, which carries Noise message 1."""

    destination: NodeId
    noise: bytes
    mac1: bytes
    mac2: bytes
    announcement: Announcement = THIS_NODE
    """Covered by MAC1 but not encrypted, so that refusing a peer needs no key agreement."""


class Answer(NamedTuple):
    """The reply to a HELLO, which carries Noise message 2 for the initiator's `session`."""

    destination: NodeId
    session: int
    noise: bytes
    mac1: bytes
    mac2: bytes


class Cookie(NamedTuple):
    """An encrypted cookie, bound to the MAC1 of the packet that it answers."""

    nonce: bytes
    sealed: bytes


def encode_hello(
    header: Header, destination: NodeId, noise: bytes, announcement: Announcement = THIS_NODE
) -> bytes:
    """Encode a HELLO without its two trailing MACs."""
    return (
        header.encode() + _DESTINATION.pack(destination) + noise + encode_announcement(announcement)
    )


def encode_answer(header: Header, destination: NodeId, session: int, noise: bytes) -> bytes:
    """Encode an ANSWER without its two trailing MACs."""
    return header.encode() + _ANSWER.pack(destination, session) + noise


def encode_cookie(header: Header, nonce: bytes, sealed: bytes) -> bytes:
    """Encode a COOKIE from a 12-byte nonce and the encrypted 16-byte cookie."""
    return header.encode() + _COOKIE.pack(nonce, sealed)


def decode_hello(packet: Buffer) -> Hello:
    """Decode a HELLO, or raise `WireError` if it is malformed."""
    data = _check_handshake_size(packet, HELLO_BYTES)
    (destination,) = _DESTINATION.unpack_from(data, HEADER_BYTES)
    body, mac1, mac2 = _split_macs(data, HEADER_BYTES + _DESTINATION.size)
    announcement = decode_announcement(body, NOISE_HELLO_BYTES)
    return Hello(NodeId(destination), body[:NOISE_HELLO_BYTES], mac1, mac2, announcement)


def decode_answer(packet: Buffer) -> Answer:
    """Decode an ANSWER, or raise `WireError` if it is not 196 bytes long."""
    data = _check_handshake_size(packet, ANSWER_BYTES)
    destination, session = _ANSWER.unpack_from(data, HEADER_BYTES)
    noise, mac1, mac2 = _split_macs(data, HEADER_BYTES + _ANSWER.size)
    return Answer(NodeId(destination), session, noise, mac1, mac2)


def decode_cookie(packet: Buffer) -> Cookie:
    """Decode a COOKIE, or raise `WireError` if it is not 68 bytes long."""
    return Cookie(*_COOKIE.unpack_from(_check_handshake_size(packet, COOKIE_BYTES), HEADER_BYTES))


def encode_payload(payload: Payload, grant: KeyGrant | None = None) -> bytes:
    """Encode the payload of a HELLO or, if `grant` is given, of an ANSWER."""
    return _PAYLOAD.pack(*payload) + (b"" if grant is None else _ANSWER_KEY.pack(*grant))


def decode_payload(data: bytes) -> tuple[Payload, KeyGrant | None]:
    """Decode a handshake payload and its optional key, or raise `WireError` for a wrong size."""
    if len(data) == _PAYLOAD.size:
        return Payload(*_PAYLOAD.unpack(data)), None
    if len(data) == _PAYLOAD.size + _ANSWER_KEY.size:
        grant = KeyGrant(*_ANSWER_KEY.unpack_from(data, _PAYLOAD.size))
        return Payload(*_PAYLOAD.unpack_from(data)), grant
    raise WireError(
        f"invalid handshake payload size {len(data)}: expected {_PAYLOAD.size} or "
        f"{_PAYLOAD.size + _ANSWER_KEY.size} bytes"
    )


def _check_handshake_size(packet: Buffer, size: int) -> bytes:
    if len(packet) != size:
        raise WireError(f"invalid handshake packet size {len(packet)}: expected {size} bytes")
    return bytes(packet)


def _split_macs(data: bytes, start: int) -> tuple[bytes, bytes, bytes]:
    end = len(data) - 2 * MAC_BYTES
    return data[start:end], data[end : end + MAC_BYTES], data[end + MAC_BYTES :]


# -- Records ---------------------------------------------------------------------------------------
# Inside a session, peers exchange several records per packet.
# A record is a u8 type, a zero byte, a u16 length and a body. Known types must have their exact
# size. Unknown types are skipped, for compatibility with newer peers.

_RECORD_HEAD: Final = Struct(">BBH")
assert _RECORD_HEAD.size == 4
RECORDS_MAX: Final = 64
"""The most records allowed in one packet."""


class RecordType(IntEnum):
    """The type of a record."""

    PAD = 0
    KEY = 1
    KEY_ACK = 2
    NEED_KEY = 3
    ROTATE = 4
    PING = 5
    PONG = 6
    BYE = 7
    SPOILED = 8
    PEERS = 10
    CONTROL = 11


class Pad(NamedTuple):
    """Padding that extends an MTU probe to the required size."""

    size: int


class Key(NamedTuple):
    """A sender key, valid from `next_counter` onwards for `lifetime_ms`."""

    generation: int
    key: bytes
    next_counter: int
    lifetime_ms: int


class KeyAck(NamedTuple):
    """The acknowledgement of a sender key."""

    generation: int


class NeedKey(NamedTuple):
    """A request for the sender key of a frame that could not be decrypted."""

    generation: int


class Rotate(NamedTuple):
    """A chunk of an authkey that is being distributed during key rotation.

    The chunk starts at byte `start` of a key of `size` bytes; the largest keys do not fit in one
    datagram.
    """

    is_active: bool
    """Whether this is the active key rather than the next one."""
    kid: bytes
    size: int
    start: int
    chunk: bytes


class Ping(NamedTuple):
    """A heartbeat or MTU probe on `link`, identified by the sender's `time_ns`."""

    link: int
    time_ns: int


class Pong(NamedTuple):
    """The reply to a `Ping`, sent over the same link."""

    link: int
    time_ns: int


class Bye(NamedTuple):
    """A notification that the sender is shutting down."""


class Corrupted(NamedTuple):
    """A report of how many of the recipient's frames failed authentication after reassembly."""

    frames: int


class Peers(NamedTuple):
    """The packed addresses and ports of other members that the sender can reach."""

    addresses: tuple[tuple[bytes, int], ...]


class Control(NamedTuple):
    """A control message; see `SendControl`."""

    topic: int
    payload: bytes


Record: TypeAlias = (
    Pad | Key | KeyAck | NeedKey | Rotate | Ping | Pong | Bye | Corrupted | Peers | Control
)
_RECORD_LAYOUTS: Final[dict[RecordType, Struct]] = {
    RecordType.KEY: Struct(">I32sQI"),
    RecordType.KEY_ACK: Struct(">I"),
    RecordType.NEED_KEY: Struct(">I"),
    RecordType.PING: Struct(">BQ"),
    RecordType.PONG: Struct(">BQ"),
    RecordType.BYE: Struct(""),
    RecordType.SPOILED: Struct(">I"),
}
_RECORD_CLASSES: Final[dict[RecordType, type[Record]]] = {
    RecordType.KEY: Key,
    RecordType.KEY_ACK: KeyAck,
    RecordType.NEED_KEY: NeedKey,
    RecordType.PING: Ping,
    RecordType.PONG: Pong,
    RecordType.BYE: Bye,
    RecordType.SPOILED: Corrupted,
}
_RECORD_TYPES: Final = {record: record_type for record_type, record in _RECORD_CLASSES.items()}
_KNOWN_RECORD_TYPES: Final = {int(record_type): record_type for record_type in RecordType}
_ROTATE: Final = Struct(">?3x4sHH")
assert _ROTATE.size == 12
_ADDRESS_HEADER: Final = Struct(">BH")
assert _ADDRESS_HEADER.size == 3
_ADDRESS_BYTES: Final = (4, 16)
PEER_ADDRESSES_MAX: Final = 48
"""The most addresses accepted in a PEERS record."""
PEER_ADDRESSES_SENT: Final = 24
"""The most addresses sent in a PEERS record, so that its packet fits in `PAYLOAD_BYTES_MIN`."""
ROTATE_CHUNK_BYTES_MAX: Final = 1_024
"""The largest authkey chunk that is accepted."""
ROTATE_CHUNK_BYTES_SENT: Final = 448
"""The largest authkey chunk that is sent, so that its packet fits in `PAYLOAD_BYTES_MIN`."""


def encode_records(records: Iterable[Record]) -> bytes:
    """Encode `records` as the plaintext body of a PAIR packet."""
    return b"".join(map(_encode_record, records))


def _encode_record(record: Record) -> bytes:
    if isinstance(record, Pad):
        record_type, body = RecordType.PAD, bytes(record.size)
    elif isinstance(record, Rotate):
        record_type, body = RecordType.ROTATE, _ROTATE.pack(*record[:-1]) + record.chunk
    elif isinstance(record, Control):
        record_type, body = RecordType.CONTROL, bytes([record.topic]) + record.payload
    elif isinstance(record, Peers):
        addresses = (
            _ADDRESS_HEADER.pack(len(address), port) + address for address, port in record.addresses
        )
        record_type, body = RecordType.PEERS, b"".join(addresses)
    else:
        record_type = _RECORD_TYPES[type(record)]
        body = _RECORD_LAYOUTS[record_type].pack(*record)
    return _RECORD_HEAD.pack(record_type, 0, len(body)) + body


def decode_records(body: Buffer) -> list[Record]:
    """Decode a PAIR packet's body, skipping unknown records, or raise `WireError`."""
    records: list[Record] = []
    offset, end = 0, len(body)
    for _ in range(RECORDS_MAX):
        if offset == end:
            return records
        if offset + _RECORD_HEAD.size > end:
            raise WireError(
                f"truncated record header: {end - offset} bytes, expected {_RECORD_HEAD.size}"
            )
        number, zero, length = _RECORD_HEAD.unpack_from(body, offset)
        offset += _RECORD_HEAD.size
        if zero or offset + length > end:
            raise WireError(
                f"invalid record of type {number}: length {length} with {end - offset} bytes "
                f"remaining, reserved byte {zero} (expected 0)"
            )
        if (record_type := _KNOWN_RECORD_TYPES.get(number)) is not None:
            records.append(_decode_record(record_type, bytes(body[offset : offset + length])))
        offset += length
    if offset != end:
        raise WireError(f"too many records in packet (maximum {RECORDS_MAX})")
    return records


def _decode_record(record_type: RecordType, body: bytes) -> Record:
    if (layout := _RECORD_LAYOUTS.get(record_type)) is not None:
        if len(body) != layout.size:
            raise WireError(
                f"invalid {record_type.name} record size {len(body)}: expected {layout.size} bytes"
            )
        return _RECORD_CLASSES[record_type](*layout.unpack(body))
    if record_type is RecordType.PAD:
        return Pad(len(body))
    if record_type is RecordType.ROTATE:
        return _decode_rotate(body)
    if record_type is RecordType.PEERS:
        return _decode_peers(body)
    return _decode_control(body)


def _decode_control(body: bytes) -> Control:
    if not 0 < len(body) <= 1 + CONTROL_BYTES_MAX:
        raise WireError(
            f"invalid CONTROL record size {len(body)}: expected 1 to {1 + CONTROL_BYTES_MAX} bytes"
        )
    return Control(body[0], body[1:])


def _decode_rotate(body: bytes) -> Rotate:
    length = len(body) - _ROTATE.size
    if not 0 < length <= ROTATE_CHUNK_BYTES_MAX:
        raise WireError(
            f"invalid ROTATE chunk size {length}: expected 1 to {ROTATE_CHUNK_BYTES_MAX} bytes"
        )
    is_active, kid, size, start = _ROTATE.unpack_from(body)
    if start + length > size:
        raise WireError(
            f"ROTATE chunk of {length} bytes at offset {start} exceeds the key size {size}"
        )
    return Rotate(is_active, kid, size, start, body[_ROTATE.size :])


def _decode_peers(body: bytes) -> Peers:
    addresses: list[tuple[bytes, int]] = []
    offset, end = 0, len(body)
    while offset < end and len(addresses) < PEER_ADDRESSES_MAX:
        length, port = (
            _ADDRESS_HEADER.unpack_from(body, offset)
            if offset + _ADDRESS_HEADER.size <= end
            else (0, 0)
        )
        offset += _ADDRESS_HEADER.size + length
        if length not in _ADDRESS_BYTES or offset > end or not port:
            raise WireError(
                f"invalid PEERS entry with address length {length} and port {port}: expected "
                "4 or 16 address bytes and a non-zero port"
            )
        addresses.append((body[offset - length : offset], port))
    if offset != end:
        raise WireError(
            f"too many addresses in {end}-byte PEERS record (maximum {PEER_ADDRESSES_MAX})"
        )
    return Peers(tuple(addresses))


def rotate_records(kid: bytes, authkey: bytes, *, is_active: bool) -> list[Rotate]:
    """Split an authkey into records, each of which is sent in its own packet."""
    step, size = ROTATE_CHUNK_BYTES_SENT, len(authkey)
    return [
        Rotate(is_active, kid, size, start, authkey[start : start + step])
        for start in range(0, size, step)
    ]


# -- Fragments -------------------------------------------------------------------------------------
# A frame that does not fit in one datagram is fragmented.
# Each fragment has a 16-byte header: u64 frame ID, u16 index, u16 count and u32 frame size. All but
# the last have the same size, so the index determines the offset. Only authentication of the whole
# frame proves that fragments belong together.

_FRAGMENT_LAYOUT: Final = Struct(">QHHI")
FRAGMENT_HEADER_BYTES: Final = 16
assert _FRAGMENT_LAYOUT.size == FRAGMENT_HEADER_BYTES
_FRAGMENT_END: Final = Struct(">HHI")
_FRAME_ID_BYTES: Final = FRAGMENT_HEADER_BYTES - _FRAGMENT_END.size
FRAME_BYTES_MAX: Final = 65_536 + 64
"""The size of the largest frame: 64 KiB plus its header and tag."""
FRAGMENTS_MAX: Final = 256
"""The most fragments per frame, enough for 64 KiB at the minimum IPv6 MTU."""
_LAYOUT_CACHE_SIZE: Final = 64
"""The number of cached layouts; full frames come in only a few sizes."""


class Fragment(NamedTuple):
    """One fragment of the frame whose random ID is `frame`."""

    frame: int
    number: int
    fragments: int
    total: int
    """The size of the whole frame, in bytes."""
    step: int
    """The size of every fragment but the last, in bytes."""
    data: memoryview


@lru_cache(maxsize=_LAYOUT_CACHE_SIZE)
def _header_suffixes(count: int, total: int) -> tuple[bytes, ...]:
    """Return the second half of each fragment's header, which follows the frame ID."""
    return tuple([_FRAGMENT_END.pack(index, count, total) for index in range(count)])


@lru_cache(maxsize=_LAYOUT_CACHE_SIZE)
def _body_layout(count: int, total: int, step: int, skipped: int) -> Struct:
    """Return a Struct that extracts all fragment bodies, skipping `skipped` bytes before each."""
    skip = f"{skipped}x" if skipped else ""
    return Struct(f"{skip}{step}s" * (count - 1) + f"{skip}{total - (count - 1) * step}s")


def encode_fragments(
    frame: int, body: bytes, max_payload: int, prefix: bytes = b""
) -> DatagramBatch:
    """Split `body` into packets of at most `max_payload` bytes, each starting with `prefix`.

    Raises:
        UsageError: If `body` is empty, too large, or needs too many fragments.
    """
    step = max_payload - len(prefix) - FRAGMENT_HEADER_BYTES
    total = len(body)
    count = -(-total // step) if step > 0 else 0
    if not 0 < count <= FRAGMENTS_MAX or total > FRAME_BYTES_MAX:
        raise UsageError(
            f"cannot split a {total}-byte frame into {max_payload}-byte packets: the limits "
            f"are {FRAME_BYTES_MAX} bytes and {FRAGMENTS_MAX} fragments"
        )
    parts = [prefix + frame.to_bytes(_FRAME_ID_BYTES, "big")] * (3 * count)
    parts[1::3] = _header_suffixes(count, total)
    parts[2::3] = _body_layout(count, total, min(step, total), 0).unpack(body)
    return DatagramBatch(b"".join(parts), max_payload)


def decode_fragment(body: Buffer) -> Fragment:
    """Decode one fragment, or raise `WireError` if its header is inconsistent."""
    size = len(body) - FRAGMENT_HEADER_BYTES
    if size <= 0:
        raise WireError(
            f"fragment too short: {len(body)} bytes, expected more than {FRAGMENT_HEADER_BYTES}"
        )
    frame, index, count, total = _FRAGMENT_LAYOUT.unpack_from(body)
    if not (index < count <= FRAGMENTS_MAX and total <= FRAME_BYTES_MAX):
        raise WireError(
            f"invalid fragment {index} of {count} for a {total}-byte frame: the limits are "
            f"{FRAGMENTS_MAX} fragments and {FRAME_BYTES_MAX} bytes"
        )
    # All fragments have the same size, except that the last holds the remainder.
    step = size if index < count - 1 or count == 1 else (total - size) // (count - 1)
    last = total - (count - 1) * step
    if not 0 < last <= step or size != (last if index == count - 1 else step):
        raise WireError(
            f"invalid size {size} for fragment {index} of {count} of a {total}-byte frame"
        )
    return Fragment(frame, index, count, total, step, memoryview(body)[FRAGMENT_HEADER_BYTES:])


def join_fragments(run: DatagramBatch, prefix: int) -> bytes | None:
    """Join a batch that consists of exactly one frame's fragments in order, or return None.

    Each fragment header is preceded by `prefix` bytes. Only the first header is checked;
    authenticating the frame validates the rest.
    """
    data = run.data
    skipped = prefix + FRAGMENT_HEADER_BYTES
    size = run.step - skipped
    if size <= 0 or len(data) <= skipped:
        return None
    _, index, count, total = _FRAGMENT_LAYOUT.unpack_from(data, prefix)
    is_plain = not index and len(data) == total + count * skipped
    if not is_plain or count != -(-total // size) or count > FRAGMENTS_MAX:
        return None
    return b"".join(_body_layout(count, total, min(size, total), skipped).unpack(data))


def count_consecutive(
    packets: Sequence[Buffer], offset: int, fragment: Fragment, prefix: int
) -> int:
    """Count the consecutive packets from `offset` that continue the frame of `fragment`.

    The result is at least 1. Each fragment header is preceded by `prefix` bytes, and sizes are not
    checked.
    """
    run = packets[offset : offset + fragment.fragments - fragment.number]
    if len(run) == 1:
        return 1
    start = bytes(run[0][: prefix + _FRAME_ID_BYTES])
    ends = _header_suffixes(fragment.fragments, fragment.total)[
        fragment.number : fragment.number + len(run)
    ]
    size = prefix + FRAGMENT_HEADER_BYTES
    if run[1][:size] != start + ends[1]:
        return 1
    heads = [packet[:size] for packet in run]
    # Compare all headers at once; this is the largest per-packet cost after decryption.
    if b"".join(heads) == start + start.join(ends):
        return len(run)
    mismatches = (n for n in range(1, len(run)) if heads[n] != start + ends[n])
    return next(mismatches, len(run))
