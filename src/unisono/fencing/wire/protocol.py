"""Codecs for fence_virt 4.x requests, signatures, challenges, results and VM lists.

Encoders zero all padding, and signatures are compared in constant time.
"""

from __future__ import annotations

import hashlib
from hmac import compare_digest
from struct import Struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Final

REQUEST_LAYOUT: Final = Struct("<4B64s28sH6sII64s")
"""Action, hash type, address length, flags, domain, address, port, nonce, sequence number, address
family and digest.
"""
HOST_LAYOUT: Final = Struct("<64s64sBx")
"""One entry of a VM list: name, UUID and power state."""
SERIAL_REQUEST_LAYOUT: Final = Struct("<4s2B64sI")
"""Magic, action, flags, domain and sequence number."""
REQUEST_BYTES: Final = 176
BLOCK_BYTES: Final = 64
"""Size of a challenge, a challenge response and the digest field, for every hash type."""
HOST_BYTES: Final = 130
SERIAL_REQUEST_BYTES: Final = 74
assert REQUEST_LAYOUT.size == REQUEST_BYTES
assert HOST_LAYOUT.size == HOST_BYTES
assert SERIAL_REQUEST_LAYOUT.size == SERIAL_REQUEST_BYTES

NAME_BYTES_MAX: Final = 63
"""Maximum length of a VM name or UUID, excluding the terminating NUL."""
RANDOM_BYTES: Final = 6
KEY_BYTES_MAX: Final = 4096
"""Maximum key length. The rest of a longer key file is ignored."""
SERIAL_MAGIC: Final = b"abba"
HOSTS_END: Final = bytes(HOST_BYTES)

NULL, OFF, REBOOT, ON, STATUS, DEVSTATUS, HOSTLIST, METADATA, VALIDATEALL = range(9)
"""Action codes. METADATA and VALIDATEALL are handled by the agent and never sent."""
EXPLAIN: Final = 64
"""Our extension: asks why a status request gets no answer. fence_virtd answers it with FAIL."""
EXPLANATION: Final = 252
"""The result code for EXPLAIN, followed by a line of UTF-8 text."""
EXPLANATION_BYTES_MAX: Final = 1024
SUCCESS, FAIL, STATUS_OFF, DENIED, HOST_LIST = 0, 1, 2, 3, 253
"""Result codes. HOST_LIST is followed by one record per VM."""

FLAG_UUID: Final = 1
"""Marks the domain as a UUID. Current daemons detect this without the flag."""
FAMILY_IPV4: Final = 2
FAMILY_IPV6: Final = 10
HASH_NAMES: Final = ("none", "sha1", "sha256", "sha512")
_DIGEST_BYTES: Final = (0, 20, 32, 64)
_RUNNING: Final = 1
"""VIR_DOMAIN_RUNNING in libvirt's virDomainState."""


class Request:
    """A fence agent's request. `has_dirty_padding` is set if a reserved bit is not zero."""

    __slots__ = (
        "action", "hash_type", "flags", "domain", "address", "port", "random", "seqno", "family",
        "digest", "has_dirty_padding",
    )  # fmt: skip

    def __init__(
        self,
        action: int,
        domain: str = "",
        *,
        hash_type: int = 0,
        flags: int = 0,
        address: bytes = b"",
        port: int = 0,
        random: bytes = bytes(RANDOM_BYTES),
        seqno: int = 0,
        family: int = 0,
        digest: bytes = bytes(BLOCK_BYTES),
        has_dirty_padding: bool = False,
    ) -> None:
        self.action = action
        self.hash_type = hash_type
        self.flags = flags
        self.domain = domain
        self.address = address
        self.port = port
        self.random = random
        self.seqno = seqno
        self.family = family
        self.digest = digest
        self.has_dirty_padding = has_dirty_padding


def encode_request(request: Request, key: bytes) -> bytes:
    """Encode a request and sign it with `key`, unless its hash type is 0."""
    if len(request.address) not in (0, 4, 16) or len(request.random) != RANDOM_BYTES:
        raise ValueError(
            f"invalid address length {len(request.address)} or nonce length "
            f"{len(request.random)}: expected 0, 4 or 16 and {RANDOM_BYTES} bytes"
        )
    data = REQUEST_LAYOUT.pack(
        request.action,
        request.hash_type,
        len(request.address),
        request.flags,
        encode_name(request.domain),
        request.address,
        request.port,
        request.random,
        request.seqno,
        request.family,
        b"",
    )
    if request.hash_type == 0:
        return data
    return data[:-BLOCK_BYTES] + _keyed_hash(request.hash_type, key, data)


def decode_request(data: bytes) -> Request:
    """Decode a request without verifying its signature; raise ValueError if it is malformed."""
    if len(data) != REQUEST_BYTES:
        raise ValueError(f"invalid request length {len(data)}: expected {REQUEST_BYTES} bytes")
    (
        action, hash_type, address_bytes, flags, name, address, port, random, seqno, family, digest,
    ) = REQUEST_LAYOUT.unpack(data)  # fmt: skip
    if hash_type >= len(HASH_NAMES) or address_bytes not in (0, 4, 16):
        raise ValueError(
            f"invalid hash type {hash_type} or address length {address_bytes}: expected 0 to "
            "3 and 0, 4 or 16"
        )
    domain, rest = _decode_name(name)
    has_dirty_padding = rest + address[address_bytes:] + digest[_DIGEST_BYTES[hash_type] :]
    return Request(
        action,
        domain,
        hash_type=hash_type,
        flags=flags,
        address=address[:address_bytes],
        port=port,
        random=random,
        seqno=seqno,
        family=family,
        digest=digest,
        has_dirty_padding=flags & ~FLAG_UUID != 0 or any(has_dirty_padding),
    )


def is_signed(
    data: bytes,
    key: bytes,
    hash_type_min: int,
    begin: Callable[[int, bytes], Any] | None = None,
) -> bool:
    """Return True if `data` is a request signed with `key` using `hash_type_min` or stronger.

    An unsigned request passes if `hash_type_min` is 0. `begin` replaces `begin_hash`, which lets
    the caller cache the keyed hash state.
    """
    if len(data) != REQUEST_BYTES or not hash_type_min <= data[1] < len(HASH_NAMES):
        return False
    if data[1] == 0:
        return True
    unsigned = data[:-BLOCK_BYTES] + bytes(BLOCK_BYTES)
    return bool(key) and compare_digest(
        _keyed_hash(data[1], key, unsigned, begin or begin_hash), bytes(data[-BLOCK_BYTES:])
    )


def answer_challenge(hash_type: int, key: bytes, challenge: bytes) -> bytes:
    """Return the 64-byte response to a challenge, which proves possession of `key`."""
    if len(challenge) != BLOCK_BYTES:
        raise ValueError(f"invalid challenge length {len(challenge)}: expected {BLOCK_BYTES} bytes")
    return _keyed_hash(hash_type, key, challenge)


def encode_host(name: str, uuid: str, state: int) -> bytes:
    """Encode one entry of a VM list. A `state` of 1 means on; any other value means off."""
    if not name and not uuid:
        raise ValueError(
            "a VM list entry needs a name or a UUID: an empty entry terminates the list"
        )
    return HOST_LAYOUT.pack(encode_name(name), encode_name(uuid), state)


def decode_host(data: bytes) -> tuple[str, str, bool]:
    """Decode a VM list entry into (name, UUID, is running). Two empty strings end the list."""
    if len(data) != HOST_BYTES:
        raise ValueError(f"invalid VM list entry length {len(data)}: expected {HOST_BYTES} bytes")
    name, uuid, state = HOST_LAYOUT.unpack(data)
    # fence_virtd leaves the last byte of both fields uninitialised.
    return (
        _decode_name(name[:NAME_BYTES_MAX])[0],
        _decode_name(uuid[:NAME_BYTES_MAX])[0],
        state == _RUNNING,
    )


def encode_serial_request(request: Request) -> bytes:
    """Encode an unsigned request for a serial port or VM channel."""
    return SERIAL_REQUEST_LAYOUT.pack(
        SERIAL_MAGIC, request.action, request.flags, encode_name(request.domain), request.seqno
    )


def decode_serial_request(data: bytes) -> Request:
    """Decode a serial request, including its magic; raise ValueError if it is malformed."""
    if len(data) != SERIAL_REQUEST_BYTES or not data.startswith(SERIAL_MAGIC):
        raise ValueError(
            f"invalid serial request of {len(data)} bytes: expected {SERIAL_REQUEST_BYTES} bytes "
            f"starting with {SERIAL_MAGIC!r}"
        )
    _, action, flags, name, seqno = SERIAL_REQUEST_LAYOUT.unpack(data)
    domain, rest = _decode_name(name)
    has_dirty_padding = flags & ~FLAG_UUID != 0 or any(rest)
    return Request(action, domain, flags=flags, seqno=seqno, has_dirty_padding=has_dirty_padding)


def encode_serial_response(result: int) -> bytes:
    """Encode a result code for a serial port or VM channel."""
    return SERIAL_MAGIC + bytes((result,))


def encode_name(name: str, bytes_max: int = NAME_BYTES_MAX) -> bytes:
    """Encode a VM name or UUID, without padding."""
    data = name.encode("utf-8", "surrogateescape")
    if len(data) > bytes_max or 0 in data:
        raise ValueError(f"invalid VM name {name!r}: expected at most {bytes_max} bytes and no NUL")
    return data


def _decode_name(field: bytes) -> tuple[str, bytes]:
    """Split a field into the string before the first NUL and the padding after it."""
    name, _, rest = field.partition(b"\0")
    return name.decode("utf-8", "surrogateescape"), rest


def begin_hash(hash_type: int, key: bytes) -> Any:
    """Return a hash object that has absorbed `key`; copy it to avoid hashing the key again."""
    if not 0 < hash_type < len(HASH_NAMES):
        raise ValueError(f"invalid hash type {hash_type}: expected 1 to {len(HASH_NAMES) - 1}")
    return hashlib.new(HASH_NAMES[hash_type], key[:KEY_BYTES_MAX])


def _keyed_hash(
    hash_type: int, key: bytes, data: bytes, begin: Callable[[int, bytes], Any] = begin_hash
) -> bytes:
    """Return H(key || data), zero-padded to 64 bytes."""
    hasher = begin(hash_type, key)
    hasher.update(data)
    digest: bytes = hasher.digest()
    return digest.ljust(BLOCK_BYTES, b"\0")
