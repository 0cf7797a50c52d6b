"""The records that peers exchange inside a session, several per packet.

A record is a u8 type, a zero byte, a u16 length and a body. Known types must have their exact size.
Unknown types are skipped, for compatibility with newer peers.
"""

from collections.abc import Iterable
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import Buffer
from unisono.engine.net.links.events import CONTROL_BYTES_MAX

_HEAD: Final = Struct(">BBH")
assert _HEAD.size == 4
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
_LAYOUTS: Final[dict[RecordType, Struct]] = {
    RecordType.KEY: Struct(">I32sQI"),
    RecordType.KEY_ACK: Struct(">I"),
    RecordType.NEED_KEY: Struct(">I"),
    RecordType.PING: Struct(">BQ"),
    RecordType.PONG: Struct(">BQ"),
    RecordType.BYE: Struct(""),
    RecordType.SPOILED: Struct(">I"),
}
_CLASSES: Final[dict[RecordType, type[Record]]] = {
    RecordType.KEY: Key,
    RecordType.KEY_ACK: KeyAck,
    RecordType.NEED_KEY: NeedKey,
    RecordType.PING: Ping,
    RecordType.PONG: Pong,
    RecordType.BYE: Bye,
    RecordType.SPOILED: Corrupted,
}
_KINDS: Final = {record: record_type for record_type, record in _CLASSES.items()}
_KNOWN: Final = {int(record_type) for record_type in RecordType}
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
    return b"".join(map(_encode, records))


def _encode(record: Record) -> bytes:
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
        record_type = _KINDS[type(record)]
        body = _LAYOUTS[record_type].pack(*record)
    return _HEAD.pack(record_type, 0, len(body)) + body


def decode_records(body: Buffer) -> list[Record]:
    """Decode a PAIR packet's body, skipping unknown records, or raise `WireError`."""
    records: list[Record] = []
    offset, end = 0, len(body)
    for _ in range(RECORDS_MAX):
        if offset == end:
            return records
        if offset + _HEAD.size > end:
            raise WireError(f"truncated record header: {end - offset} bytes, expected {_HEAD.size}")
        number, zero, length = _HEAD.unpack_from(body, offset)
        offset += _HEAD.size
        if zero or offset + length > end:
            raise WireError(
                f"invalid record of type {number}: length {length} with {end - offset} bytes "
                f"remaining, reserved byte {zero} (expected 0)"
            )
        if number in _KNOWN:
            records.append(_decode(RecordType(number), bytes(body[offset : offset + length])))
        offset += length
    if offset != end:
        raise WireError(f"too many records in packet (maximum {RECORDS_MAX})")
    return records


def _decode(record_type: RecordType, body: bytes) -> Record:
    if record_type is RecordType.PAD:
        return Pad(len(body))
    if record_type is RecordType.ROTATE:
        return _decode_rotate(body)
    if record_type is RecordType.PEERS:
        return _decode_peers(body)
    if record_type is RecordType.CONTROL:
        return _decode_control(body)
    layout = _LAYOUTS[record_type]
    if len(body) != layout.size:
        raise WireError(
            f"invalid {record_type.name} record size {len(body)}: expected {layout.size} bytes"
        )
    return _CLASSES[record_type](*layout.unpack(body))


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
