"""The 24-byte packet header, which is sent in the clear but authenticated with the body."""

from enum import IntEnum, IntFlag
from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.ids import Buffer, NodeId

MAGIC: Final = 0x55
VERSION: Final = 2
"""The version of the header and the HELLO, which announces the ring levels that cover the rest."""
TAG_BYTES: Final = 16
"""The size of the authentication tag."""
_LAYOUT: Final = Struct(">BBHIIIQ")
HEADER_BYTES: Final = 24
assert _LAYOUT.size == HEADER_BYTES
NONCE_BYTES: Final = 12
"""The size of the nonce, which is the salt and counter at the end of the header."""


class PacketType(IntEnum):
    """The packet type, stored in the low four bits of the second byte."""

    HELLO = 1
    ANSWER = 2
    COOKIE = 4
    PAIR = 5
    GROUP = 6


class Flag(IntFlag):
    """The flags of a GROUP packet."""

    FRAGMENT = 1
    """The body is an unauthenticated fragment of a frame that was encrypted as a whole."""
    SEALED_FRAGMENT = 2
    """The body is a fragment that was encrypted separately."""
    ADDRESSED = 4
    """The packet is for one node, whose ID is part of the associated data."""


_GROUP: Final = VERSION << 4 | PacketType.GROUP
_KNOWN_FLAGS: Final = {PacketType.GROUP: int(Flag.FRAGMENT | Flag.SEALED_FRAGMENT | Flag.ADDRESSED)}
"""Plain integers, because the complement of an IntFlag covers only the defined flags."""
_FRAGMENT_FLAGS: Final = int(Flag.FRAGMENT | Flag.SEALED_FRAGMENT)
"""The two fragment flags, which are mutually exclusive."""
_TYPES: Final = {int(packet_type): packet_type for packet_type in PacketType}


class Header(NamedTuple):
    """A packet header. Its salt and counter form the AEAD nonce."""

    type: PacketType
    flags: int
    key: int
    """The authkey fingerprint (handshake), session index (PAIR) or key generation (GROUP)."""
    sender: NodeId
    salt: int
    """The nonce's salt or, in a HELLO or ANSWER, the authkey's cluster-independent fingerprint."""
    counter: int

    def encode(self) -> bytes:
        """Encode the header as 24 bytes, of which the last `NONCE_BYTES` are the nonce."""
        first = VERSION << 4 | self.type
        return _LAYOUT.pack(
            MAGIC, first, self.flags, self.key, self.sender, self.salt, self.counter
        )


def encode_group_header(flags: int, key: int, sender: NodeId, salt: int, counter: int) -> bytes:
    """Encode a GROUP header without creating a `Header`, since this runs for every frame."""
    return _LAYOUT.pack(MAGIC, _GROUP, flags, key, sender, salt, counter)


def decode_group(packet: Buffer) -> tuple[int, int, int, int] | None:
    """Return the flags, key, sender and counter of a GROUP packet, or None for any other."""
    if len(packet) < HEADER_BYTES:
        return None
    magic, first, flags, key, sender, _, counter = _LAYOUT.unpack_from(packet)
    return None if first != _GROUP or magic != MAGIC else (flags, key, sender, counter)


def is_group(packet: Buffer) -> bool:
    """Return True if the packet starts with a complete GROUP header of this version."""
    return len(packet) >= HEADER_BYTES and packet[0] == MAGIC and packet[1] == _GROUP


def claims_sender(packet: Buffer, sender: NodeId | None) -> bool:
    """Return True if a packet has our magic number and names `sender`, whatever its version.

    Encrypted knet packets look random, and almost never do.
    """
    if len(packet) < HEADER_BYTES:
        return False
    magic, _, _, _, claimed, _, _ = _LAYOUT.unpack_from(packet)
    return bool(magic == MAGIC and claimed == sender)


def encode_nonce(salt: int, counter: int) -> bytes:
    """Encode the 12-byte AEAD nonce."""
    return salt.to_bytes(4, "big") + counter.to_bytes(8, "big")


def decode_header(packet: Buffer) -> Header:
    """Decode a packet's header, or raise `WireError` if it is not valid."""
    if len(packet) < HEADER_BYTES:
        raise WireError(f"packet too short: {len(packet)} bytes, expected at least {HEADER_BYTES}")
    magic, first, flags, key, sender, salt, counter = _LAYOUT.unpack_from(packet)
    if magic != MAGIC or first >> 4 != VERSION:
        raise WireError(
            f"invalid magic {magic:#04x} or version {first >> 4}: expected {MAGIC:#04x} and "
            f"{VERSION}"
        )
    packet_type = _TYPES.get(first & 0x0F)
    if packet_type is None:
        raise WireError(f"unknown packet type {first & 0x0F}")
    if flags & ~_KNOWN_FLAGS.get(packet_type, 0) or flags & _FRAGMENT_FLAGS == _FRAGMENT_FLAGS:
        raise WireError(f"invalid flags {flags:#x} for a {packet_type.name} packet")
    return Header(packet_type, flags, key, NodeId(sender), salt, counter)
