"""The HELLO, ANSWER and COOKIE packets, modelled on WireGuard's messages 1 to 3.

All have fixed sizes, so a malformed packet is rejected before any cryptography.
"""

from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.ids import Buffer, NodeId
from unisono.engine.net.ust.wire.header import HEADER_BYTES, TAG_BYTES, Header
from unisono.engine.wire.announcement import (
    ANNOUNCEMENT_BYTES,
    THIS_NODE,
    Announcement,
    decode_announcement,
    encode_announcement,
)

MAC_BYTES: Final = 16
BOOT_BYTES: Final = 16
_KEY_BYTES: Final = 32
_DESTINATION: Final = Struct(">I")
_PAYLOAD: Final = Struct(">16sIIQQ")
_ANSWER_KEY: Final = Struct(">I32sQ")
_ANSWER: Final = Struct(">II")
_COOKIE: Final = Struct(">12s32s")
assert _PAYLOAD.size == 40
assert _ANSWER_KEY.size == 44
NOISE_HELLO_BYTES: Final = _KEY_BYTES + _PAYLOAD.size + TAG_BYTES
NOISE_ANSWER_BYTES: Final = _KEY_BYTES + _PAYLOAD.size + _ANSWER_KEY.size + TAG_BYTES
_ANNOUNCEMENT_AT: Final = HEADER_BYTES + _DESTINATION.size + NOISE_HELLO_BYTES
HELLO_BYTES: Final = _ANNOUNCEMENT_AT + ANNOUNCEMENT_BYTES + 2 * MAC_BYTES
ANSWER_BYTES: Final = HEADER_BYTES + _ANSWER.size + NOISE_ANSWER_BYTES + 2 * MAC_BYTES
COOKIE_BYTES: Final = HEADER_BYTES + _COOKIE.size
NO_MAC: Final = bytes(MAC_BYTES)
assert (HELLO_BYTES, ANSWER_BYTES, COOKIE_BYTES) == (180, 196, 68)


class Payload(NamedTuple):
    """The 40 bytes with which each side describes itself inside its Noise message."""

    boot: bytes
    """16 random bytes that identify the daemon's incarnation."""
    session: int
    """The index by which the peer must address this session."""
    capabilities: int
    config_version: int
    wall_ms: int
    """Milliseconds since the Unix epoch, used to report clock skew; 0 if not provided."""


class KeyGrant(NamedTuple):
    """The responder's sender key, carried in 44 bytes of an ANSWER."""

    generation: int
    key: bytes
    next_counter: int


class Hello(NamedTuple):
    """The first handshake packet, which carries Noise message 1."""

    destination: NodeId
    noise: bytes
    mac1: bytes
    mac2: bytes
    announcement: Announcement = THIS_NODE
    """Covered by MAC1 but not encrypted, so that refusing a peer needs no key agreement."""


class Answer(NamedTuple):
    """The reply to a HELLO, which carries Noise message 2 for the initiator's `session`."""

    destination: NodeId
    session: int
    noise: bytes
    mac1: bytes
    mac2: bytes


class Cookie(NamedTuple):
    """An encrypted cookie, bound to the MAC1 of the packet that it answers."""

    nonce: bytes
    sealed: bytes


def encode_hello(
    header: Header, destination: NodeId, noise: bytes, announcement: Announcement = THIS_NODE
) -> bytes:
    """Encode a HELLO without its two trailing MACs."""
    return (
        header.encode() + _DESTINATION.pack(destination) + noise + encode_announcement(announcement)
    )


def encode_answer(header: Header, destination: NodeId, session: int, noise: bytes) -> bytes:
    """Encode an ANSWER without its two trailing MACs."""
    return header.encode() + _ANSWER.pack(destination, session) + noise


def encode_cookie(header: Header, nonce: bytes, sealed: bytes) -> bytes:
    """Encode a COOKIE from a 12-byte nonce and the encrypted 16-byte cookie."""
    return header.encode() + _COOKIE.pack(nonce, sealed)


def decode_hello(packet: Buffer) -> Hello:
    """Decode a HELLO, or raise `WireError` if it is malformed."""
    data = _check_size(packet, HELLO_BYTES)
    (destination,) = _DESTINATION.unpack_from(data, HEADER_BYTES)
    body, mac1, mac2 = _split_macs(data, HEADER_BYTES + _DESTINATION.size)
    announcement = decode_announcement(body, NOISE_HELLO_BYTES)
    return Hello(NodeId(destination), body[:NOISE_HELLO_BYTES], mac1, mac2, announcement)


def decode_answer(packet: Buffer) -> Answer:
    """Decode an ANSWER, or raise `WireError` if it is not 196 bytes long."""
    data = _check_size(packet, ANSWER_BYTES)
    destination, session = _ANSWER.unpack_from(data, HEADER_BYTES)
    noise, mac1, mac2 = _split_macs(data, HEADER_BYTES + _ANSWER.size)
    return Answer(NodeId(destination), session, noise, mac1, mac2)


def decode_cookie(packet: Buffer) -> Cookie:
    """Decode a COOKIE, or raise `WireError` if it is not 68 bytes long."""
    return Cookie(*_COOKIE.unpack_from(_check_size(packet, COOKIE_BYTES), HEADER_BYTES))


def encode_payload(payload: Payload, grant: KeyGrant | None = None) -> bytes:
    """Encode the payload of a HELLO or, if `grant` is given, of an ANSWER."""
    return _PAYLOAD.pack(*payload) + (b"" if grant is None else _ANSWER_KEY.pack(*grant))


def decode_payload(data: bytes) -> tuple[Payload, KeyGrant | None]:
    """Decode a handshake payload and its optional key, or raise `WireError` for a wrong size."""
    if len(data) == _PAYLOAD.size:
        return Payload(*_PAYLOAD.unpack(data)), None
    if len(data) == _PAYLOAD.size + _ANSWER_KEY.size:
        grant = KeyGrant(*_ANSWER_KEY.unpack_from(data, _PAYLOAD.size))
        return Payload(*_PAYLOAD.unpack_from(data)), grant
    raise WireError(
        f"invalid handshake payload size {len(data)}: expected {_PAYLOAD.size} or "
        f"{_PAYLOAD.size + _ANSWER_KEY.size} bytes"
    )


def _check_size(packet: Buffer, size: int) -> bytes:
    if len(packet) != size:
        raise WireError(f"invalid handshake packet size {len(packet)}: expected {size} bytes")
    return bytes(packet)


def _split_macs(data: bytes, start: int) -> tuple[bytes, bytes, bytes]:
    end = len(data) - 2 * MAC_BYTES
    return data[start:end], data[end : end + MAC_BYTES], data[end + MAC_BYTES :]
