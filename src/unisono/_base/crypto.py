"""Cryptographic building blocks of the transports: key derivation, hashing and replay protection.

A cluster's keys come from its authkey, a file written by corosync-keygen(8), which libknet requires
to be 128 to 4096 bytes long. HKDF (RFC 5869) derives a separate key for each purpose and binds it
to the cluster name.

The primitives come from `cryptography`, and this module only combines them. The daemon avoids
hashlib and hmac. They would load a second copy of OpenSSL in addition to the one bundled with
`cryptography`, at a cost of 4 MB per daemon.

The module performs no I/O and reads no clock or random source; callers supply the entropy. Key
material must never appear in an error message, a log event or a repr.
"""

import re
from dataclasses import dataclass, field
from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256, Hash
from cryptography.hazmat.primitives.hmac import HMAC
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from unisono._base.errors import ConfigError, UsageError
from unisono._base.ids import Buffer
from unisono._base.text import decode_text

AUTHKEY_BYTES_MIN: Final = 128
AUTHKEY_BYTES_MAX: Final = 4096
KEY_BYTES: Final = 32
KID_BYTES: Final = 4
HASH_BYTES: Final = 32
_SALT: Final = b"unisono/ust1/psk"
_HEX_KEY: Final = re.compile(rb"[0-9a-f]{64,}")
_HEX_KEY_IN_UTF_16: Final = re.compile(
    rb"(?i)(?:\xff\xfe|\xfe\xff)?[\s\0]*(?:[0-9a-f]\0){63,}[0-9a-f][\s\0]*"
)
_ALGORITHM: Final = SHA256()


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


def _expand(root: bytes, purpose: bytes, cluster: bytes) -> bytes:
    return HKDFExpand(SHA256(), KEY_BYTES, purpose + b"\0" + cluster).derive(root)


def expand_hex_key(raw: bytes) -> bytes:
    """Turn a text of 64 or more hexadecimal digits into an authkey, if it is too short to be one.

    Case and surrounding white space are ignored. Any other input is returned unchanged.
    """
    digits = decode_text(raw).encode(errors="replace").strip().lower()
    if len(raw) >= AUTHKEY_BYTES_MIN or not _HEX_KEY.fullmatch(digits):
        return raw
    root = hmac_sha256(_SALT, digits)
    return HKDFExpand(SHA256(), AUTHKEY_BYTES_MIN, b"ust1 hex authkey").derive(root)


def decode_key_file(raw: bytes, path: object) -> bytes:
    """Return the authkey in the contents of a file. Raises ConfigError for digits in UTF-16.

    Those are long enough to pass for a binary key, which would differ from that of the other hosts.
    """
    if _HEX_KEY_IN_UTF_16.fullmatch(raw):
        raise ConfigError(f"the key file {path} has hexadecimal digits in UTF-16: save it as UTF-8")
    return expand_hex_key(raw)


def derive_member_key(authkey: bytes) -> bytes:
    """Derive a key for the store's members, from which the authkey cannot be computed."""
    root = hmac_sha256(_SALT, authkey)
    return HKDFExpand(SHA256(), AUTHKEY_BYTES_MIN, b"store member key").derive(root)


def group_key(sender_key: bytes, sender: int, generation: int) -> bytes:
    """Derive the AEAD key with which node `sender` encrypts its frames in one key generation."""
    context = sender.to_bytes(4, "big") + generation.to_bytes(4, "big")
    return HKDFExpand(SHA256(), KEY_BYTES, b"ust1 group" + context).derive(sender_key)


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


class ReplayWindow:
    """A record of which of a sender's `size` most recent counters have been seen.

    This is the sliding window of RFC 6479. Each counter is accepted at most once, and counters
    older than the window are rejected. Authenticate a packet before passing its counter to
    `accept`, or a forged packet could move the window.
    """

    __slots__ = ("_bits", "_mask", "_size", "_top")

    def __init__(self, size: int, start: int = 0) -> None:
        """Create a window that rejects all counters below `start`."""
        self._size = size
        self._mask = (1 << size) - 1
        self._top = start - 1
        self._bits = self._mask if start else 0
        """Bit n is set if counter `_top - n` has been seen."""

    def accept(self, counter: int) -> bool:
        """Record a non-negative counter. Return False if it is a duplicate or too old."""
        ahead = counter - self._top
        if ahead > 0:
            # Do not shift further than the window: the result would have as many bits as the jump.
            kept = self._bits << ahead & self._mask if ahead < self._size else 0
            self._bits = kept | 1
            self._top = counter
            return True
        if -ahead >= self._size:
            return False
        bit = 1 << -ahead
        if self._bits & bit:
            return False
        self._bits |= bit
        return True

    def advance(self, counter: int) -> None:
        """Slide the window forward to `counter` without marking that counter as seen."""
        ahead = counter - self._top
        if ahead > 0:
            self._bits = self._bits << ahead & self._mask if ahead < self._size else 0
            self._top = counter

    def has_seen(self, counter: int) -> bool:
        """Return True if `accept` would reject `counter`. This is safe before authentication."""
        behind = self._top - counter
        return behind >= 0 and (behind >= self._size or bool(self._bits >> behind & 1))
