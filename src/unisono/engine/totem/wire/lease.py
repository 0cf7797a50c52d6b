"""The messages that renew and end quorum leases. They travel outside the ring."""

from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import WireError

_LAYOUT: Final = Struct(">BQqQ")


class Kind(IntEnum):
    """The type of a lease message. The values are part of the wire format."""

    REQUEST = 1
    GRANT = 2
    RECALL = 3
    """The sender is waiting for the receiver to give up quorum."""
    RELEASE = 4
    """The sender has told its clients that ring `ring_seq` has no quorum."""


class Lease(NamedTuple):
    """A lease message. A grant repeats the fields of the request, but may shorten the term."""

    kind: Kind
    ring_seq: int = 0
    requested_at: int = 0
    """The time of the request, on the requester's clock."""
    term_ns: int = 0


def encode_lease(message: Lease) -> bytes:
    return _LAYOUT.pack(*message)


def decode_lease(payload: bytes) -> Lease:
    """Decode a lease message, or raise `WireError`."""
    if len(payload) != _LAYOUT.size or not min(Kind) <= payload[0] <= max(Kind):
        raise WireError(
            f"invalid lease message of {len(payload)} bytes: expected {_LAYOUT.size} bytes and a "
            "known type"
        )
    kind, *fields = _LAYOUT.unpack(payload)
    return Lease(Kind(kind), *fields)
