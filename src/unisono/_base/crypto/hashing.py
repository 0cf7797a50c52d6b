"""SHA-256 and its MAC, by the library that seals packets.

Interface:   `sha256`, `hmac_sha256`, `is_equal`.
Invariants:  hashlib and hmac stay out of the daemon: they would load another OpenSSL beside the one
             that `cryptography` contains, for 4 MB in each.
"""

from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256, Hash
from cryptography.hazmat.primitives.hmac import HMAC

from unisono._base.ring_interface import Buffer

HASH_BYTES: Final = 32
_ALGORITHM: Final = SHA256()


def sha256(data: Buffer) -> bytes:
    """The hash of `data`, 32 bytes."""
    whole = Hash(_ALGORITHM)
    whole.update(data)
    return whole.finalize()


def hmac_sha256(key: bytes, data: Buffer) -> bytes:
    """The MAC of `data` under `key`, 32 bytes (RFC 2104)."""
    mac = HMAC(key, _ALGORITHM)
    mac.update(data)
    return mac.finalize()


def is_equal(key: bytes, one: bytes, other: bytes) -> bool:
    """Whether two values are equal; the time that it takes tells nothing about them.

    Their MACs are compared: who lacks `key` cannot choose how far those are alike.
    """
    return hmac_sha256(key, one) == hmac_sha256(key, other)
