"""The packets of a link, which travel as datagrams or inside the group's multicasts.

Each direction of a link is a stream of length-prefixed messages. A packet is a header and a body:

    kind       one of the constants below
    session    derived from the nonces of both ends
    offset     the position of the body in the stream
    received   the length of the opposite stream that has arrived without a gap
    stamp      the sender's clock, made strictly increasing, so that it also numbers the packets
    echo       the highest stamp that the sender has seen in a datagram
    held       the time since it saw that stamp
    ack_delay  how long the acknowledgement may wait for other traffic

A multicast has one body, and one header for each recipient.
"""

from collections.abc import Mapping
from struct import Struct
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.limits import MIB
from unisono.replication.protocol.configuration import ProcessId

MARKER: Final = 0xC1
"""The first byte of a multicast. MessagePack, which encodes all other messages, never uses it."""
MESSAGE_BYTES_MAX: Final = 4 * MIB
BACKLOG_BYTES_MAX: Final = 16 * MIB
"""The most that a sender keeps for one peer, and hence the most that can follow a gap."""

DATA: Final = 1
ACK: Final = 2
"""In a datagram, its body lists the ranges that have arrived after a gap (RFC 2018)."""
PROBE: Final = 3
"""Asks for an immediate ACK on the same path, which echoes its stamp."""
HELLO: Final = 4
"""Has the sender's nonce, the recipient's if known, and 1 if the sender has a direct channel."""

HEADER: Final = Struct("<BQQQQQQI")
NO_ACK: Final = 0xFFFF_FFFF
"""The delay of a segment that needs no acknowledgement of its own."""
HEADER_BYTES: Final = HEADER.size
LENGTH: Final = Struct("<I")
LENGTH_BYTES: Final = LENGTH.size
RANGE: Final = Struct("<QQ")
RANGES_MAX: Final = 64
_PREFIX: Final = Struct("<BH")
_RECIPIENT: Final = Struct(f"<II{HEADER_BYTES}s")

Data: TypeAlias = bytes | memoryview


def decode_ranges(body: Data) -> list[tuple[int, int]]:
    """Return the start and end of each range in an ACK. Raises WireError."""
    if len(body) % RANGE.size or len(body) > RANGES_MAX * RANGE.size:
        raise WireError(f"invalid length of a list of ranges: {len(body)} bytes")
    return list(RANGE.iter_unpack(body))


def encode_multicast(headers: Mapping[ProcessId, bytes], body: bytes) -> bytes:
    """Return the multicast that carries `body` to each process in `headers`."""
    recipients = [_RECIPIENT.pack(*process, header) for process, header in headers.items()]
    return b"".join((_PREFIX.pack(MARKER, len(headers)), *recipients, body))


def decode_multicast(message: Data, me: ProcessId) -> tuple[bytes, Data] | None:
    """Return the header and body for `me`, or None if it is not a recipient. Raises WireError."""
    end = _PREFIX.size + int.from_bytes(message[1 : _PREFIX.size], "little") * _RECIPIENT.size
    if len(message) < end:
        raise WireError(f"truncated multicast: {len(message)} bytes, expected at least {end}")
    for node, pid, header in _RECIPIENT.iter_unpack(message[_PREFIX.size : end]):
        if (node, pid) == me:
            return header, message[end:]
    return None
