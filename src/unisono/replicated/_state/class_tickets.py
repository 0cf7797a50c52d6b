"""The replicated result of a call to an application's class, which not every member can run."""

from struct import Struct
from typing import Final, NamedTuple

_HEAD: Final = Struct(">Q20sQH")
encode_ticket: Final = _HEAD.pack
"""Encodes all fields but the outcome, which may be appended."""


class Ticket(NamedTuple):
    """The place of a committed call in its object's history."""

    lineage: int
    """The log's token base, which changes whenever positions may be used again."""
    client: bytes
    position: int
    offset: int
    outcome: bytes = b""
    """The encoded return value or exception, if the member has it."""


def decode_ticket(data: bytes) -> Ticket:
    """Decode a ticket, with or without its outcome."""
    return tuple.__new__(Ticket, (*_HEAD.unpack_from(data), data[_HEAD.size :]))
