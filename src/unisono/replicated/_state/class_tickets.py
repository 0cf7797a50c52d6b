"""The replicated result of a call to an application's class, which not every member can run."""

from struct import Struct
from typing import Final, NamedTuple

_LAYOUT: Final = Struct(">Q20sQQH")
encode_ticket: Final = _LAYOUT.pack


class Ticket(NamedTuple):
    """The place of a committed call in its object's history."""

    lineage: int
    """The log's token base, which changes whenever positions may be used again."""
    client: bytes
    position: int
    number: int
    """The number of the client's write, under which replicas keep the results."""
    offset: int


def decode_ticket(data: bytes) -> Ticket:
    """Decode a ticket."""
    return tuple.__new__(Ticket, _LAYOUT.unpack(data))
