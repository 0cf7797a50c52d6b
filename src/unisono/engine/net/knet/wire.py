"""Version 1 of libknet's wire format, before encryption.

It is the same from kronosnet 1.25 to 1.35 (struct knet_header in onwire.h, threads_tx.c,
threads_rx.c). There is one packet per datagram, with no magic number, length or checksum. All
integers except the MTU size are big-endian. Padding is ignored, because later versions assign
meanings to it. Every field is range-checked, both when decoding and when encoding.
"""

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple, TypeAlias

from unisono._base.errors import UsageError, WireError
from unisono._base.ids import Buffer, NodeId
from unisono._base.levels import Levels
from unisono._base.limits import KNET_MESSAGE_BYTES_MAX, LINKS_MAX
from unisono.engine.net.links.events import CONTROL_BYTES_MAX
from unisono.engine.wire.announcement import RING_LEVELS

VERSION: Final = 1
HOST_MAX: Final = 0xFFFF
SEQ_MAX: Final = 0xFFFF
FRAGMENTS_MAX: Final = 254
COMPRESSIONS: Final = 8
"""The number of compression models: none, zlib, lz4, lz4hc, lzo2, lzma, bzip2 and zstd."""


class PacketType(IntEnum):
    """The packet type in the second byte, whose highest bit marks control packets."""

    DATA = 0x00
    PING = 0x81
    PONG = 0x82
    MTU_PROBE = 0x83
    MTU_REPLY = 0x84
    CONTROL = 0xD5
    """Unisono's extension, which is never sent to libknet."""


_TYPES: Final = frozenset(PacketType)
_HOST_INFORMATION: Final = 0x01
"""The host information packet type, which we do not support."""
_HEAD: Final = Struct(">BBHBx")
"""The common header: version, type, host, and the sender's highest version (0 if unspecified)."""
_DATA: Final = Struct(">BBHBxHBxBBBb")
"""The common header, then seq, compression, is_broadcast, fragment count and index, and channel."""
DATA_HEAD_BYTES: Final = 14
assert _DATA.size == DATA_HEAD_BYTES
_PING: Final = Struct(">BBHBxB16sHB")
"""The common header, then link, clock, seq and is_timed."""
PING_BYTES: Final = 26
assert _PING.size == PING_BYTES
_MTU: Final = Struct("<BB2sBxBH")
"""The common header, then link and size, which is in the sender's native byte order."""
MTU_BYTES: Final = 9
assert _MTU.size == MTU_BYTES
_CLOCK: Final = Struct("<QQ")
_MARKED_CLOCK: Final = Struct("<I4sI2sBB")
"""Seconds, nonce, nanoseconds, marker and ring levels: a timespec with its unused halves filled."""
assert _MARKED_CLOCK.size == _CLOCK.size
_MARKER: Final = b"Uv"
"""No valid timespec ends with these bytes, in either byte order."""
NONCE_BYTES: Final = 4
_CONTROL: Final = Struct(">BBHBxB16s4sQB")
"""The common header, then link, echo, nonce, counter and topic."""


class Data(NamedTuple):
    """A data packet, which holds a ring message or a fragment of one."""

    host: NodeId
    seq: int
    """The sender's message counter, shared by all destinations."""
    compression: int
    is_broadcast: bool
    fragments: int
    fragment: int
    """The one-based fragment index, or 0 for an unfragmented message."""
    data: Buffer
    max_version: int = 0


class Ping(NamedTuple):
    """A ping, or the pong that echoes all of its fields except type and host."""

    host: NodeId
    link: int
    clock: bytes
    """The pinging host's monotonic time, as 16 opaque bytes."""
    seq: int
    """The sequence number of the sender's last message, or 0 before the first."""
    is_timed: bool = True
    """False for an extra ping that announces a large advance of the sequence number."""
    is_answer: bool = False
    max_version: int = 0


class MtuProbe(NamedTuple):
    """A path MTU probe, padded with `fill` zero bytes to an IP packet of `size` bytes."""

    host: NodeId
    link: int
    size: int
    fill: int = 0
    max_version: int = 0


class MtuReply(NamedTuple):
    """The reply to an `MtuProbe`, which echoes its `size`."""

    host: NodeId
    link: int
    size: int
    max_version: int = 0


class Control(NamedTuple):
    """A control message between Unisono daemons; see `host.ControlChannel`."""

    host: NodeId
    link: int
    echo: bytes
    """The clock in the recipient's latest ping."""
    nonce: bytes
    """The nonce in the sender's pings."""
    counter: int
    topic: int
    payload: bytes
    max_version: int = 0


Packet: TypeAlias = Data | Ping | MtuProbe | MtuReply | Control


def is_packet(packet: Buffer) -> bool:
    """Return True if version and type are valid, which is unlikely with the wrong key."""
    return len(packet) > _HEAD.size and packet[0] == VERSION and packet[1] in _TYPES


def is_clear(packet: Buffer) -> bool:
    """Return True if the data looks like an unencrypted knet packet of any type."""
    if len(packet) <= _HEAD.size:
        return False
    version, packet_type, _host, max_version = _HEAD.unpack_from(packet)
    # Ciphertext is random; checking the version and padding bytes makes false positives rare.
    is_known = version == VERSION and (packet_type in _TYPES or packet_type == _HOST_INFORMATION)
    return is_known and max_version <= VERSION and not packet[_HEAD.size - 1]


def encode_clock(time_ns: int, nonce: bytes | None = None, levels: Levels = RING_LEVELS) -> bytes:
    """Encode a monotonic time as libknet does or, given a nonce, marked with Unisono's levels."""
    seconds, nanoseconds = divmod(time_ns, 1_000_000_000)
    if nonce is None:
        return _CLOCK.pack(seconds, nanoseconds)
    return _MARKED_CLOCK.pack(seconds, nonce, nanoseconds, _MARKER, *levels)


def nonce_of(clock: bytes) -> bytes | None:
    """Return the nonce in a ping's clock, or None if the ping is not from Unisono."""
    return clock[4 : 4 + NONCE_BYTES] if _is_marked(clock) else None


def levels_of(clock: bytes) -> Levels | None:
    """Return the ring levels in a ping's clock, or None if the ping is not from Unisono."""
    return Levels(clock[-2], clock[-1]) if _is_marked(clock) else None


def _is_marked(clock: bytes) -> bool:
    return clock[-4:-2] == _MARKER


def decode_clock(clock: bytes) -> int:
    """Decode a ping's timestamp into nanoseconds on the pinging host's clock."""
    if _is_marked(clock):
        seconds, _nonce, nanoseconds, *_ = _MARKED_CLOCK.unpack(clock)
    else:
        seconds, nanoseconds = _CLOCK.unpack(clock)
    return int(seconds) * 1_000_000_000 + int(nanoseconds)


def encode_data_head(
    host: NodeId, seq: int, compression: int, is_broadcast: bool, fragments: int, fragment: int
) -> bytes:
    """Encode the 14-byte header of a data packet on channel 0, which the ring uses."""
    return _DATA.pack(VERSION, 0, host, 0, seq, compression, is_broadcast, fragments, fragment, 0)


def encode_packet(packet: Packet) -> bytes:
    """Encode a packet, or raise `UsageError` if a field is out of range."""
    _check(packet)
    match packet:
        case Data(host, seq, compression, is_broadcast, fragments, fragment, data, max_version):
            packet_type = PacketType.DATA
            head = (
                VERSION,
                packet_type,
                host,
                max_version,
                seq,
                compression,
                is_broadcast,
                fragments,
                fragment,
                0,
            )
            return _DATA.pack(*head) + data
        case Ping(host, link, clock, seq, is_timed, is_answer, max_version):
            packet_type = PacketType.PONG if is_answer else PacketType.PING
            return _PING.pack(VERSION, packet_type, host, max_version, link, clock, seq, is_timed)
        case MtuProbe(host, link, size, fill, max_version):
            name = host.to_bytes(2, "big")
            return _MTU.pack(VERSION, PacketType.MTU_PROBE, name, max_version, link, size) + bytes(
                fill
            )
        case Control(host, link, echo, nonce, counter, topic, payload, max_version):
            fields = (link, echo, nonce, counter, topic)
            return _CONTROL.pack(VERSION, PacketType.CONTROL, host, max_version, *fields) + payload
        case MtuReply(host, link, size, max_version):
            name = host.to_bytes(2, "big")
            return _MTU.pack(VERSION, PacketType.MTU_REPLY, name, max_version, link, size)


def _check(packet: Packet) -> None:
    """Check the same ranges that `decode_packet` enforces."""
    is_valid = 0 <= packet.host <= HOST_MAX and 0 <= packet.max_version <= 0xFF
    if isinstance(packet, Data):
        is_valid &= 0 <= packet.seq <= SEQ_MAX and 0 <= packet.compression < COMPRESSIONS
        is_valid &= _is_valid_fragment(packet.fragments, packet.fragment) and len(packet.data) > 0
    else:
        is_valid &= 0 <= packet.link < LINKS_MAX
        if isinstance(packet, Ping):
            is_valid &= 0 <= packet.seq <= SEQ_MAX and len(packet.clock) == _CLOCK.size
        elif isinstance(packet, Control):
            is_valid &= len(packet.payload) <= CONTROL_BYTES_MAX
        else:
            is_valid &= 0 <= packet.size <= 0xFFFF
    if not is_valid:
        summary = packet._replace(data=b"") if isinstance(packet, Data) else packet
        raise UsageError(f"knet packet has a field out of range: {summary}")


def _is_valid_fragment(fragments: int, fragment: int) -> bool:
    return fragment == 0 if fragments == 1 else 1 <= fragment <= fragments <= FRAGMENTS_MAX


def decode_packet(packet: Buffer) -> Packet:
    """Decode a plaintext packet, or raise `WireError` if it is malformed."""
    if len(packet) <= _HEAD.size:
        raise WireError(f"packet too short: {len(packet)} bytes, expected more than {_HEAD.size}")
    version, packet_type, host, max_version = _HEAD.unpack_from(packet)
    if version != VERSION:
        raise WireError(f"unsupported knet version {version}: expected {VERSION}")
    match packet_type:
        case PacketType.DATA:
            return _decode_data(packet)
        case PacketType.PING | PacketType.PONG:
            return _decode_ping(packet)
        case PacketType.MTU_PROBE | PacketType.MTU_REPLY:
            return _decode_mtu(packet, NodeId(host), max_version)
        case PacketType.CONTROL:
            return _decode_control(packet)
        case _:
            raise WireError(f"unknown knet packet type {packet_type:#x}")


def _decode_data(packet: Buffer) -> Data:
    if len(packet) <= DATA_HEAD_BYTES:
        raise WireError(
            f"data packet too short: {len(packet)} bytes, expected more than {DATA_HEAD_BYTES}"
        )
    head = _DATA.unpack_from(packet)
    (
        _version,
        _kind,
        host,
        max_version,
        seq,
        compression,
        broadcast,
        fragments,
        fragment,
        channel,
    ) = head
    if channel:
        raise WireError(f"unsupported knet channel {channel}: expected 0")
    if compression >= COMPRESSIONS or broadcast > 1 or not _is_valid_fragment(fragments, fragment):
        raise WireError(
            f"invalid data header: fragment {fragment} of {fragments}, compression model "
            f"{compression}, broadcast flag {broadcast}"
        )
    data = packet[DATA_HEAD_BYTES:]
    return Data(
        NodeId(host), seq, compression, bool(broadcast), fragments, fragment, data, max_version
    )


def _decode_ping(packet: Buffer) -> Ping:
    if len(packet) != PING_BYTES:
        raise WireError(f"invalid ping size {len(packet)}: expected {PING_BYTES} bytes")
    _version, packet_type, host, max_version, link, clock, seq, timed = _PING.unpack(packet)
    if link >= LINKS_MAX or timed > 1:
        raise WireError(
            f"invalid ping: link {link} (maximum {LINKS_MAX - 1}), timed flag {timed} "
            "(expected 0 or 1)"
        )
    is_answer = packet_type == PacketType.PONG
    return Ping(NodeId(host), link, clock, seq, bool(timed), is_answer, max_version)


def _decode_control(packet: Buffer) -> Control:
    if not 0 <= len(packet) - _CONTROL.size <= CONTROL_BYTES_MAX:
        raise WireError(
            f"invalid control packet size {len(packet)}: expected {_CONTROL.size} to "
            f"{_CONTROL.size + CONTROL_BYTES_MAX} bytes"
        )
    _version, _type, host, max_version, link, echo, nonce, counter, topic = _CONTROL.unpack_from(
        packet
    )
    if link >= LINKS_MAX:
        raise WireError(f"invalid link {link} in control packet (maximum {LINKS_MAX - 1})")
    payload = bytes(packet[_CONTROL.size :])
    return Control(NodeId(host), link, echo, nonce, counter, topic, payload, max_version)


def _decode_mtu(packet: Buffer, host: NodeId, max_version: int) -> MtuProbe | MtuReply:
    fill = len(packet) - MTU_BYTES
    is_reply = packet[1] == PacketType.MTU_REPLY
    if fill < 0 or (is_reply and fill):
        raise WireError(
            f"invalid MTU packet size {len(packet)}: expected {MTU_BYTES} bytes, plus padding "
            "in a probe"
        )
    *_head, link, size = _MTU.unpack_from(packet)
    if link >= LINKS_MAX:
        raise WireError(f"invalid link {link} in MTU packet (maximum {LINKS_MAX - 1})")
    if is_reply:
        return MtuReply(host, link, size, max_version)
    if any(packet[MTU_BYTES:]):
        raise WireError("MTU probe has non-zero padding")
    return MtuProbe(host, link, size, fill, max_version)


# -- Fragmentation ---------------------------------------------------------------------------------
# All fragments of a message have the same size, except that the last may be shorter.


_TAILS: Final = tuple([bytes((fragment, 0)) for fragment in range(FRAGMENTS_MAX + 1)])
"""The last two bytes of the data header, for each fragment index."""
_PREFIX_BYTES: Final = DATA_HEAD_BYTES - 2
"""The length of the header prefix that all fragments of a message share."""


def encode_message(
    host: NodeId, seq: int, compression: int, is_broadcast: bool, message: Buffer, data_max: int
) -> list[bytes]:
    """Split a message into packets of at most `data_max` data bytes, or raise `UsageError`."""
    size = len(message)
    if size <= data_max:
        return [encode_data_head(host, seq, compression, is_broadcast, 1, 0) + message]
    count = -(-size // data_max) if data_max > 0 else 0
    if not 0 < count <= FRAGMENTS_MAX or size > KNET_MESSAGE_BYTES_MAX:
        raise UsageError(
            f"cannot split a {size}-byte message into {data_max}-byte fragments: the limits "
            f"are {KNET_MESSAGE_BYTES_MAX} bytes and {FRAGMENTS_MAX} fragments"
        )
    prefix = encode_data_head(host, seq, compression, is_broadcast, count, 0)[:_PREFIX_BYTES]
    return [
        prefix + tail + message[start : start + data_max]
        for tail, start in zip(_TAILS[1:], range(0, size, data_max), strict=False)
    ]


def count_consecutive(packets: Sequence[bytes], offset: int, first: Data) -> int:
    """Count the consecutive packets from `offset` that continue the message of `first`."""
    run = packets[offset : offset + first.fragments - first.fragment + 1]
    if len(run) == 1:
        return 1
    prefix = run[0][:_PREFIX_BYTES]
    tails = _TAILS[first.fragment : first.fragment + len(run)]
    heads = [packet[:DATA_HEAD_BYTES] for packet in run]
    # Compare all headers at once; this is the largest per-packet cost after decryption.
    if b"".join(heads) == prefix + prefix.join(tails):
        return len(run)
    return next(index for index, head in enumerate(heads) if head != prefix + tails[index])
