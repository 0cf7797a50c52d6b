"""The formats of the datagrams that daemons relay between the replicas in a process group.

A client passes `OFFER` as the argument of its REPLICA query, and a daemon that relays repeats it in
the answer. Only then does either send a DATAGRAM frame, so older releases never see one.
"""

from struct import Struct
from typing import Final

OFFER: Final = b"relay"
PAYLOAD_BYTES_MAX: Final = 61_000

DATAGRAM: Final = 128
"""The kind of the stream frame, which travels in both directions."""
KIND_OFFSET: Final = 4
FRAME: Final = Struct("<IIII")
"""The length, the kind with no flags, and the other process's node and PID. The payload follows."""

PACKET: Final = Struct("<BBIII")
"""Between daemons: the type, the name's length, the offset, and the sender's and target's PIDs.

The group's name and the payload follow. The offset is the cost of all data sent so far to this
node, modulo 2**32.
"""
DATA: Final = 0xF0
POLL: Final = 0xF1
"""Asks for a CREDIT with the same offset."""
CREDIT: Final = 0xF2
"""States that nothing up to the offset is still waiting in the receiver's socket."""
