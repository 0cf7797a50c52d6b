"""Derivation of a cluster's keys from its authkey.

The authkey is a file written by corosync-keygen(8); libknet requires it to be 128 to 4096 bytes
long. HKDF (RFC 5869) derives a separate key for each purpose and binds it to the cluster name.
"""

import re
from dataclasses import dataclass, field
from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from unisono._base.crypto.hashing import hmac_sha256
from unisono._base.errors import UsageError

AUTHKEY_BYTES_MIN: Final = 128
AUTHKEY_BYTES_MAX: Final = 4096
KEY_BYTES: Final = 32
KID_BYTES: Final = 4
_SALT: Final = b"unisono/ust1/psk"
_HEX_KEY: Final = re.compile(rb"[0-9a-f]{64,}")


@dataclass(frozen=True, slots=True)
class ClusterKeys:
    """The keys derived from one authkey. All fields except `kid` and `authkey_id` are secret."""

    kid: bytes
    """The public 4-byte key ID, which depends on both the authkey and the cluster name."""
    psk: bytes = field(repr=False)
    """The 32-byte pre-shared key for the Noise handshake."""
    mac1: bytes = field(repr=False)
    """The key for a handshake message's first MAC, a cheap proof that the sender has the authkey.
    """
    cookie: bytes = field(repr=False)
    """The key that encrypts cookies."""
    authkey_id: bytes = bytes(4)
    """A public 4-byte ID of the authkey alone, to tell a wrong key from a wrong cluster name."""

    @property
    def fingerprint(self) -> str:
        """The key ID as 8 hexadecimal digits, for display."""
        return self.kid.hex()


def expand_hex_key(raw: bytes) -> bytes:
    """Turn a text of 64 or more hexadecimal digits into an authkey, if it is too short to be one.

    Case and surrounding white space are ignored. Any other input is returned unchanged.
    """
    digits = raw.strip().lower()
    if len(raw) >= AUTHKEY_BYTES_MIN or not _HEX_KEY.fullmatch(digits):
        return raw
    root = hmac_sha256(_SALT, digits)
    return HKDFExpand(SHA256(), AUTHKEY_BYTES_MIN, b"ust1 hex authkey").derive(root)


def derive(authkey: bytes, cluster: str) -> ClusterKeys:
    """Derive the keys of the cluster named `cluster` from `authkey`.

    Raises:
        UsageError: If the authkey is too short or too long.
    """
    if not AUTHKEY_BYTES_MIN <= len(authkey) <= AUTHKEY_BYTES_MAX:
        raise UsageError(
            f"authkey must be {AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX} bytes long, got "
            f"{len(authkey)}"
        )
    root = hmac_sha256(_SALT, authkey)
    name = cluster.encode()
    return ClusterKeys(
        kid=_expand(root, b"ust1 kid", name)[:KID_BYTES],
        psk=_expand(root, b"ust1 noise", name),
        mac1=_expand(root, b"ust1 mac1", name),
        cookie=_expand(root, b"ust1 cookie", name),
        authkey_id=_expand(root, b"ust1 authkey", b"")[:KID_BYTES],
    )


def group_key(sender_key: bytes, sender: int, generation: int) -> bytes:
    """Derive the AEAD key with which node `sender` encrypts its frames in one key generation."""
    context = sender.to_bytes(4, "big") + generation.to_bytes(4, "big")
    return HKDFExpand(SHA256(), KEY_BYTES, b"ust1 group" + context).derive(sender_key)


def _expand(root: bytes, purpose: bytes, cluster: bytes) -> bytes:
    return HKDFExpand(SHA256(), KEY_BYTES, purpose + b"\0" + cluster).derive(root)
