"""The header that all service messages share (struct qb_ipc_request_header).

It holds the message ID and the total size. See SERVICE_ID_MAKE in Corosync's
include/corosync/coroapi.h and `deliver_fn` in exec/main.c.
"""

from struct import Struct
from typing import Final

from unisono._base.errors import WireError

GROUP_SERVICES: Final = b"a"
GROUP_SYNC: Final = b"sync"
GROUP_EXTENSION: Final = b"unisono"
HEADER: Final = Struct("<i4xi4x")
HEADER_BYTES: Final = 16
assert HEADER.size == HEADER_BYTES
ID: Final = Struct("<i")
"""The ID field alone, for dispatching without unpacking the whole header."""


def message_id(message: memoryview) -> int:
    """Return a service message's ID. Raise WireError if the header is truncated."""
    if len(message) < HEADER_BYTES:
        raise WireError(f"service message too short: {len(message)} bytes (minimum {HEADER_BYTES})")
    return int(ID.unpack_from(message)[0])


def make_id(service: int, handler: int) -> int:
    """Combine a service number and a handler number into a message ID."""
    return service << 16 | handler


def check(message: memoryview, bytes_min: int) -> None:
    """Raise WireError if a message is too short or differs from its declared size."""
    length = len(message)
    if length < bytes_min or HEADER.unpack_from(message)[1] != length:
        raise WireError(
            f"invalid service message size {length}: it must match the header and be at least "
            f"{bytes_min} bytes"
        )
