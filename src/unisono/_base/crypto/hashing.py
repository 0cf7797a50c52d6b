"""SHA-256 and HMAC-SHA-256 on top of `cryptography`.

The daemon avoids hashlib and hmac. They would load a second copy of OpenSSL in addition to the one
bundled with `cryptography`, at a cost of 4 MB per daemon.
"""

from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256, Hash
from cryptography.hazmat.primitives.hmac import HMAC

from unisono._base.ids import Buffer

HASH_BYTES: Final = 32
_ALGORITHM: Final = SHA256()


def sha256(data: Buffer) -> bytes:
    """Return the 32-byte SHA-256 digest of `data`."""
    digest = Hash(_ALGORITHM)
    digest.update(data)
    return digest.finalize()


def hmac_sha256(key: bytes, data: Buffer) -> bytes:
    """Return the 32-byte HMAC-SHA-256 of `data` (RFC 2104)."""
    mac = HMAC(key, _ALGORITHM)
    mac.update(data)
    return mac.finalize()


def constant_time_equal(key: bytes, left: bytes, right: bytes) -> bool:
    """Compare two values without leaking their contents through timing.

    This compares their MACs. An attacker who does not know `key` cannot control how long a prefix
    the MACs share.
    """
    return hmac_sha256(key, left) == hmac_sha256(key, right)
