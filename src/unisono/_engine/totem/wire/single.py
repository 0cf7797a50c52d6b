"""A combined layout for a datagram that holds one complete message for one group.

Most datagrams on a lightly loaded ring have this form. The bytes are identical to those that `srp`
and `pg` produce together.
"""

from struct import Struct
from typing import Final

from unisono._engine.totem.wire.pg import LENGTH_BYTES, PACKET_LAYOUT
from unisono._engine.totem.wire.srp import MAGIC, MCAST_HEADER_BYTES, PLAIN, TYPE_MCAST, VERSION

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
