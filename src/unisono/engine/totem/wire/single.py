"""A combined layout for a datagram that holds one complete message for one group.

Most datagrams on a lightly loaded ring have this form. The bytes are identical to those that `srp`
and `pg` produce together.
"""

from struct import Struct
from typing import Final

from unisono._base.ids import Buffer
from unisono.engine.totem.wire.pg import LENGTH_BYTES, PACKET_LAYOUT
from unisono.engine.totem.wire.srp import MAGIC, MCAST_HEADER_BYTES, PLAIN, TYPE_MCAST, VERSION

SINGLE_LAYOUT: Final = Struct("<5sIIIIIIQII8sHHH")
"""The header, which is followed by the group name and the payload.

Its fields are `MCAST_START`, origin, target, system_from, seq, this_seqno, the ring ID (two
fields), node_id, guarantee, `ONE_PART`, the part's length, the group count 1 and the group name's
length.
"""
SINGLE_HEADER_BYTES: Final = SINGLE_LAYOUT.size
PART_START: Final = MCAST_HEADER_BYTES + PACKET_LAYOUT.size + LENGTH_BYTES
assert SINGLE_HEADER_BYTES == PART_START + 2 * LENGTH_BYTES
PREFIX_BYTES: Final = SINGLE_HEADER_BYTES - PART_START

MCAST_START: Final = Struct("<HBBB").pack(MAGIC, VERSION, TYPE_MCAST, PLAIN)
ONE_PART: Final = PACKET_LAYOUT.pack(0, 0, 0, 0, 1)
_BODY_LAYOUT: Final = Struct("<8sHHH")


def decode_single(datagram: Buffer) -> tuple[bytes, memoryview] | None:
    """Return the group and payload of an mcast, or None unless it has this form and is valid."""
    size = len(datagram)
    if size < SINGLE_HEADER_BYTES:
        return None
    packet, length, groups, name_bytes = _BODY_LAYOUT.unpack_from(datagram, MCAST_HEADER_BYTES)
    name_end = SINGLE_HEADER_BYTES + name_bytes
    if packet != ONE_PART or groups != 1 or length != size - PART_START or name_end > size:
        return None
    return bytes(datagram[SINGLE_HEADER_BYTES:name_end]), memoryview(datagram)[name_end:]
