"""Handshake MACs and cookies, which are checked before any expensive cryptography.

The first MAC cheaply proves knowledge of the authkey. Under load, the second also proves that the
sender can receive at its source address. Comparisons are constant-time. See sections 5.3 and 5.4.4
of the WireGuard paper.
"""

from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from unisono._base.crypto import ClusterKeys, constant_time_equal, hmac_sha256
from unisono._base.errors import WireError
from unisono._base.ids import SECOND, Buffer, Nanos
from unisono.engine.net.ust.wire import MAC_BYTES, NO_MAC, Cookie

COOKIE_LIFETIME_NS: Final = 120 * SECOND
"""How long a secret is used to issue cookies; they stay valid for one further period."""
NONCE_BYTES: Final = 12
SECRET_BYTES: Final = 32


def first_mac(keys: ClusterKeys, body: Buffer) -> bytes:
    """Compute the 16-byte MAC1 over everything that precedes it."""
    return hmac_sha256(keys.mac1, body)[:MAC_BYTES]


def is_first_mac(keys: ClusterKeys, body: Buffer, mac: bytes) -> bool:
    """Return True if `mac` was made with the authkey. This does not rule out a replay."""
    return constant_time_equal(keys.mac1, first_mac(keys, body), mac)


def second_mac(cookie: bytes | None, body_with_first: Buffer) -> bytes:
    """Compute the 16-byte MAC2 over the body and MAC1, or return zeros if there is no cookie."""
    if cookie is None:
        return NO_MAC
    return hmac_sha256(cookie, body_with_first)[:MAC_BYTES]


def open_cookie(keys: ClusterKeys, reply: Cookie, answered_mac: bytes) -> bytes:
    """Decrypt the cookie sent in reply to `answered_mac`, or raise `WireError`."""
    try:
        return AESGCM(keys.cookie).decrypt(reply.nonce, reply.sealed, answered_mac)
    except InvalidTag:
        raise WireError("cookie failed authentication") from None


class CookieJar:
    """Issues and verifies cookies, which are derived from the source address and never stored."""

    __slots__ = ("_previous", "_renew_at", "_secret")

    def __init__(self) -> None:
        self._secret = self._previous = b""
        self._renew_at = Nanos(0)

    def is_due(self, now: Nanos) -> bool:
        """Return True if `renew` must be called before the next use."""
        return now >= self._renew_at

    def renew(self, secret: bytes, now: Nanos) -> None:
        """Switch to a new 32-byte secret, while still accepting cookies from the previous one."""
        is_expired = now >= self._renew_at + COOKIE_LIFETIME_NS
        self._previous = b"" if is_expired else self._secret
        self._secret = secret
        self._renew_at = Nanos(now + COOKIE_LIFETIME_NS)

    def issue(self, keys: ClusterKeys, address: bytes, nonce: bytes, answered_mac: bytes) -> Cookie:
        """Return an encrypted cookie for `address`. `nonce` must be 12 random bytes."""
        cookie = _derive_cookie(self._secret, address)
        return Cookie(nonce, AESGCM(keys.cookie).encrypt(nonce, cookie, answered_mac))

    def accepts(self, address: bytes, body_with_first: Buffer, mac: bytes) -> bool:
        """Return True if `mac` was made with a cookie recently issued to `address`."""
        return any(
            constant_time_equal(
                secret, second_mac(_derive_cookie(secret, address), body_with_first), mac
            )
            for secret in (self._secret, self._previous)
            if secret
        )


def _derive_cookie(secret: bytes, address: bytes) -> bytes:
    return hmac_sha256(secret, address)[:MAC_BYTES]
