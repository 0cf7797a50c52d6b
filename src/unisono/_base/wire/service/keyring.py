"""Ring messages for authkey rotation: operator commands and each node's key state.

These are the bodies of Unisono's keyring extension messages. They contain only fingerprints, never
key material. The install, use and remove steps are modelled on Serf's keyring.
"""

from enum import IntEnum
from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.limits import KEYS_RETIRED_MAX
from unisono._base.ring_interface import Buffer

KID_BYTES: Final = 4
_ORDER: Final = Struct("<B3x4s")
_HELD: Final = Struct("<BBHI4s4s4s")
assert _ORDER.size == 8
assert _HELD.size == 20
_KIND_HELD: Final = 64
_HAS_NEXT: Final = 1
_HAS_PREVIOUS: Final = 2
_NO_KID: Final = bytes(KID_BYTES)


class Order(IntEnum):
    """A step of a key rotation, applied on all nodes."""

    INSTALL = 1
    """Store the key as the next key and start accepting it."""
    USE = 2
    """Make the next key active, while still accepting the previous one."""
    REMOVE = 3
    """Stop accepting the key permanently."""


@event
class Ordered:
    """A command to apply an action to the key with fingerprint `kid`."""

    order: Order
    kid: bytes


@event
class Held:
    """The fingerprints of the keys that the sender has stored on disk."""

    serial: int
    """A counter that increases with each report from a daemon, so that stale ones are ignored."""
    active: bytes
    next: bytes | None
    previous: bytes | None
    retired: tuple[bytes, ...]

    @property
    def accepted(self) -> tuple[bytes, ...]:
        """The fingerprints of the keys that the node accepts in handshakes."""
        return tuple(kid for kid in (self.active, self.next, self.previous) if kid is not None)


def encode_ordered(message: Ordered) -> bytes:
    return _ORDER.pack(message.order, message.kid)


def encode_held(held: Held) -> bytes:
    flags = _HAS_NEXT * (held.next is not None) | _HAS_PREVIOUS * (held.previous is not None)
    kids = held.active, held.next or _NO_KID, held.previous or _NO_KID
    head = _HELD.pack(_KIND_HELD, flags, len(held.retired), held.serial, *kids)
    return head + b"".join(held.retired)


def decode_keyring(body: Buffer) -> Ordered | Held:
    """Decode the body of a keyring message, or raise WireError."""
    if len(body) == _ORDER.size:
        number, kid = _ORDER.unpack(body)
        if number not in Order.__members__.values():
            raise WireError(f"unknown key action {number}: expected 1 to 3")
        return Ordered(Order(number), kid)
    if len(body) < _HELD.size or body[0] != _KIND_HELD:
        raise WireError(
            f"keyring message of {len(body)} bytes is neither a command nor a key state"
        )
    _, flags, count, serial, active, next_kid, previous = _HELD.unpack_from(body)
    rest = bytes(body[_HELD.size :])
    if count > KEYS_RETIRED_MAX or len(rest) != count * KID_BYTES:
        raise WireError(
            f"invalid count of retired keys ({count}) in keyring message of {len(body)} bytes"
        )
    return Held(
        serial,
        active,
        next_kid if flags & _HAS_NEXT else None,
        previous if flags & _HAS_PREVIOUS else None,
        tuple(rest[at : at + KID_BYTES] for at in range(0, len(rest), KID_BYTES)),
    )
