"""The datagram of one whole message for one process group: the headers of `srp` and `pg` at once.

Corosync:    corosync exec/totemsrp.c, totempg.c: what most datagrams of an idle ring look like.
Invariants:  the same bytes as the two codecs make one after the other.
"""

from struct import Struct
from typing import Final

from unisono._engine.totem.wire.pg import LENGTH_BYTES, PACKET_LAYOUT
from unisono._engine.totem.wire.srp import MAGIC, MCAST_HEADER_BYTES, PLAIN, TYPE_MCAST, VERSION

SINGLE_LAYOUT: Final = Struct("<5sIIIIIIQII8sHHH")
"""`MCAST_START`, origin, target, system_from, seq, this_seqno, ring (2), node_id, guarantee,
`ONE_PART`, the part's length, 1 for one group, the length of its name; name and payload follow."""
SINGLE_HEADER_BYTES: Final = SINGLE_LAYOUT.size
PART_START: Final = MCAST_HEADER_BYTES + PACKET_LAYOUT.size + LENGTH_BYTES
assert SINGLE_HEADER_BYTES == PART_START + 2 * LENGTH_BYTES
PREFIX_BYTES: Final = SINGLE_HEADER_BYTES - PART_START

MCAST_START: Final = Struct("<HBBB").pack(MAGIC, VERSION, TYPE_MCAST, PLAIN)
ONE_PART: Final = PACKET_LAYOUT.pack(0, 0, 0, 0, 1)
