"""The totempg packet in an mcast body, and the group prefix of each message.

The header is struct totempg_mcast from Corosync's exec/totempg.c: version, type, fragmented,
continuation, msg_count and msg_len[]. A packet is rejected unless its parts add up exactly to its
length.
"""

from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.ids import Buffer

PACKET_LAYOUT: Final = Struct("<HHBBH")
assert PACKET_LAYOUT.size == 8
PACKET_HEADER_BYTES: Final = PACKET_LAYOUT.size
LENGTH_BYTES: Final = 2
PART_BYTES_MAX: Final = 0xFFFF
_U16: Final = Struct("<H")
_PREFIX_ONE: Final = Struct("<HH")
_LENGTHS: Final = [Struct(f"<{n}H") for n in range(64)]


def encode_packet_header(fragmented: int, continuation: int, lengths: list[int]) -> bytes:
    """Encode the 8-byte packet header followed by the length of each part."""
    count = len(lengths)
    table = _LENGTHS[count] if count < len(_LENGTHS) else Struct(f"<{count}H")
    return PACKET_LAYOUT.pack(0, 0, fragmented, continuation, count) + table.pack(*lengths)


def decode_packet(body: memoryview) -> tuple[int, int, list[memoryview]]:
    """Decode an mcast body into (fragmented, continuation, parts), or raise `WireError`."""
    size = len(body)
    if size < PACKET_HEADER_BYTES:
        raise WireError(f"packet too short: {size} bytes, expected at least {PACKET_HEADER_BYTES}")
    version, message_type, fragmented, continuation, count = PACKET_LAYOUT.unpack_from(body)
    if version != 0 or message_type != 0:
        raise WireError(
            f"unsupported packet version {version} or type {message_type}: expected 0 for both"
        )
    start = PACKET_HEADER_BYTES + LENGTH_BYTES * count
    if start > size:
        raise WireError(
            f"packet too short for {count} part lengths: {size} bytes, expected at least {start}"
        )
    if count == 1:
        if _U16.unpack_from(body, PACKET_HEADER_BYTES)[0] != size - start:
            raise WireError(
                f"part length does not match the {size - start} bytes remaining in the packet"
            )
        return fragmented, continuation, [body[start:]]
    table = _LENGTHS[count] if count < len(_LENGTHS) else Struct(f"<{count}H")
    parts = []
    for length in table.unpack_from(body, PACKET_HEADER_BYTES):
        end = start + length
        parts.append(body[start:end])
        start = end
    if start != size or not count:
        raise WireError(
            f"invalid packet: {count} parts end at byte {start}, expected at least one part "
            f"ending at byte {size}"
        )
    return fragmented, continuation, parts


def encode_prefix(group: bytes) -> bytes:
    """Encode the prefix of a message for one group: the count 1, the name's length and the name."""
    return _PREFIX_ONE.pack(1, len(group)) + group


def decode_prefix(message: Buffer) -> tuple[list[bytes], int]:
    """Return a message's destination groups and payload offset, or raise `WireError`."""
    size = len(message)
    if size < LENGTH_BYTES:
        raise WireError(
            f"message too short for a group prefix: {size} bytes, expected at least {LENGTH_BYTES}"
        )
    count = _U16.unpack_from(message)[0]
    start = LENGTH_BYTES + LENGTH_BYTES * count
    if start > size:
        raise WireError(
            f"message too short for {count} group names: {size} bytes, expected at least {start}"
        )
    groups = []
    table_offset = LENGTH_BYTES
    for _ in range(count):
        end = start + _U16.unpack_from(message, table_offset)[0]
        if end > size:
            raise WireError(f"group name ends at byte {end}, beyond the {size}-byte message")
        groups.append(bytes(message[start:end]))
        start = end
        table_offset += LENGTH_BYTES
    return groups, start
