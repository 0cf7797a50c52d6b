"""Packets of knet: one for each datagram, without magic number, length or checksum.

Interface:   `decode_packet`, `encode_packet`; `encode_data_head` for those who send much.
Corosync:    libknet/onwire.h, struct knet_header; its numbers are big-endian but one.
Invariants:  the version is 1; padding is ignored: one of its bytes has got a meaning since (in
             kronosnet's main branch the newest version), others may.
"""

from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import UsageError, WireError
from unisono._base.ids import NodeId
from unisono._base.limits import LINKS_MAX
from unisono._base.ring_interface import Buffer

VERSION: Final = 1
HOST_MAX: Final = 0xFFFF
SEQ_MAX: Final = 0xFFFF
PIECES_MAX: Final = 254
COMPRESSIONS: Final = 8
"""none, zlib, lz4, lz4hc, lzo2, lzma, bzip2, zstd."""


class PacketType(IntEnum):
    """The second byte; the highest bit says that it is no data."""

    DATA = 0x00
    PING = 0x81
    PONG = 0x82
    MTU_PROBE = 0x83
    MTU_REPLY = 0x84


_TYPES: Final = frozenset(PacketType)
_HOST_INFORMATION: Final = 0x01
"""The one type that means nothing to us."""
_HEAD: Final = Struct(">BBHBx")
"""Version, type, host, newest version that the sender speaks (0: it does not say)."""
_DATA: Final = Struct(">BBHBxHBxBBBb")
"""And seq, compression, is_broadcast, pieces, piece, channel."""
DATA_HEAD_BYTES: Final = 14
assert _DATA.size == DATA_HEAD_BYTES
_PING: Final = Struct(">BBHBxB16sHB")
"""And link, clock, seq, is_timed."""
PING_BYTES: Final = 26
assert _PING.size == PING_BYTES
_MTU: Final = Struct("<BB2sBxBH")
"""And link, size: the one number in the sender's own byte order."""
MTU_BYTES: Final = 9
assert _MTU.size == MTU_BYTES
_CLOCK: Final = Struct("<QQ")


class Data(NamedTuple):
    """A message of the ring, or a piece of one."""

    host: NodeId
    seq: int
    """Counts messages, whoever they are for."""
    compression: int
    is_broadcast: bool
    pieces: int
    piece: int
    """0 for a whole message, else from 1 on."""
    data: Buffer
    newest: int = 0


class Ping(NamedTuple):
    """Is the way open? The answer gives all back but the type and the host."""

    host: NodeId
    link: int
    clock: bytes
    """The asker's own monotonic time, 16 bytes that mean nothing to others."""
    seq: int
    """Of the sender's last message; 0: none yet."""
    is_timed: bool = True
    """False for one beside the usual, because the counter has advanced far."""
    is_answer: bool = False
    newest: int = 0


class MtuProbe(NamedTuple):
    """Does an IP packet of `size` bytes arrive? `fill` zeros make it that large."""

    host: NodeId
    link: int
    size: int
    fill: int = 0
    newest: int = 0


class MtuReply(NamedTuple):
    """It does; `size` is given back."""

    host: NodeId
    link: int
    size: int
    newest: int = 0


Packet: TypeAlias = Data | Ping | MtuProbe | MtuReply


def is_packet(packet: Buffer) -> bool:
    """Whether it begins as a packet does: what was decrypted with another key hardly ever does."""
    return len(packet) > _HEAD.size and packet[0] == VERSION and packet[1] in _TYPES


def is_clear(packet: Buffer) -> bool:
    """Whether it begins as a packet without crypto does, whatever its type."""
    if len(packet) <= _HEAD.size:
        return False
    version, kind, _host, newest = _HEAD.unpack_from(packet)
    # Cipher text begins at random; newest version and padding make a false alarm of it rare.
    is_known = version == VERSION and (kind in _TYPES or kind == _HOST_INFORMATION)
    return is_known and newest <= VERSION and not packet[_HEAD.size - 1]


def encode_clock(time_ns: int) -> bytes:
    """A monotonic time as libknet has it: seconds and nanoseconds."""
    return _CLOCK.pack(*divmod(time_ns, 1_000_000_000))


def decode_clock(clock: bytes) -> int:
    """Our own time that came back, or somebody's whose order alone matters."""
    seconds, nanoseconds = _CLOCK.unpack(clock)
    return int(seconds) * 1_000_000_000 + int(nanoseconds)


def encode_data_head(
    host: NodeId, seq: int, compression: int, is_broadcast: bool, pieces: int, piece: int
) -> bytes:
    """The 14 bytes before the data; channel 0 is the ring's."""
    return _DATA.pack(VERSION, 0, host, 0, seq, compression, is_broadcast, pieces, piece, 0)


def encode_packet(packet: Packet) -> bytes:
    """The bytes of any packet; UsageError for what its ranges do not allow."""
    _check(packet)
    match packet:
        case Data(host, seq, compression, is_broadcast, pieces, piece, data, newest):
            kind = PacketType.DATA
            head = VERSION, kind, host, newest, seq, compression, is_broadcast, pieces, piece, 0
            return _DATA.pack(*head) + data
        case Ping(host, link, clock, seq, is_timed, is_answer, newest):
            kind = PacketType.PONG if is_answer else PacketType.PING
            return _PING.pack(VERSION, kind, host, newest, link, clock, seq, is_timed)
        case MtuProbe(host, link, size, fill, newest):
            name = host.to_bytes(2, "big")
            return _MTU.pack(VERSION, PacketType.MTU_PROBE, name, newest, link, size) + bytes(fill)
        case MtuReply(host, link, size, newest):
            name = host.to_bytes(2, "big")
            return _MTU.pack(VERSION, PacketType.MTU_REPLY, name, newest, link, size)


def _check(packet: Packet) -> None:
    """The same ranges as those of `decode_packet`."""
    is_right = 0 <= packet.host <= HOST_MAX and 0 <= packet.newest <= 0xFF
    if isinstance(packet, Data):
        is_right &= 0 <= packet.seq <= SEQ_MAX and 0 <= packet.compression < COMPRESSIONS
        is_right &= _is_piece(packet.pieces, packet.piece) and len(packet.data) > 0
    else:
        is_right &= 0 <= packet.link < LINKS_MAX
        if isinstance(packet, Ping):
            is_right &= 0 <= packet.seq <= SEQ_MAX and len(packet.clock) == _CLOCK.size
        else:
            is_right &= 0 <= packet.size <= 0xFFFF
    if not is_right:
        shown = packet._replace(data=b"") if isinstance(packet, Data) else packet
        raise UsageError(f"no packet of knet can be {shown}")


def _is_piece(pieces: int, piece: int) -> bool:
    return piece == 0 if pieces == 1 else 1 <= piece <= pieces <= PIECES_MAX


def decode_packet(packet: Buffer) -> Packet:
    """What a packet says; WireError."""
    if len(packet) <= _HEAD.size:
        raise WireError(f"packet of {len(packet)} bytes")
    version, kind, host, newest = _HEAD.unpack_from(packet)
    if version != VERSION:
        raise WireError(f"packet of version {version}")
    match kind:
        case PacketType.DATA:
            return _decode_data(packet)
        case PacketType.PING | PacketType.PONG:
            return _decode_ping(packet)
        case PacketType.MTU_PROBE | PacketType.MTU_REPLY:
            return _decode_mtu(packet, NodeId(host), newest)
        case _:
            raise WireError(f"packet of type {kind:#x}")


def _decode_data(packet: Buffer) -> Data:
    if len(packet) <= DATA_HEAD_BYTES:
        raise WireError(f"data packet of {len(packet)} bytes")
    head = _DATA.unpack_from(packet)
    _version, _kind, host, newest, seq, compression, broadcast, pieces, piece, channel = head
    if channel:
        raise WireError(f"data for channel {channel}")
    if compression >= COMPRESSIONS or broadcast > 1 or not _is_piece(pieces, piece):
        raise WireError(f"piece {piece} of {pieces}, compression {compression}, {broadcast}")
    data = packet[DATA_HEAD_BYTES:]
    return Data(NodeId(host), seq, compression, bool(broadcast), pieces, piece, data, newest)


def _decode_ping(packet: Buffer) -> Ping:
    if len(packet) != PING_BYTES:
        raise WireError(f"ping of {len(packet)} bytes")
    _version, kind, host, newest, link, clock, seq, timed = _PING.unpack(packet)
    if link >= LINKS_MAX or timed > 1:
        raise WireError(f"ping over link {link}, timed {timed}")
    is_answer = kind == PacketType.PONG
    return Ping(NodeId(host), link, clock, seq, bool(timed), is_answer, newest)


def _decode_mtu(packet: Buffer, host: NodeId, newest: int) -> MtuProbe | MtuReply:
    fill = len(packet) - MTU_BYTES
    is_reply = packet[1] == PacketType.MTU_REPLY
    if fill < 0 or (is_reply and fill):
        raise WireError(f"question about the MTU of {len(packet)} bytes")
    *_head, link, size = _MTU.unpack_from(packet)
    if link >= LINKS_MAX:
        raise WireError(f"question about the MTU of link {link}")
    if is_reply:
        return MtuReply(host, link, size, newest)
    if any(packet[MTU_BYTES:]):
        raise WireError("question about the MTU with data")
    return MtuProbe(host, link, size, fill, newest)
