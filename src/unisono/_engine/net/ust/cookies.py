"""MACs and cookies: what a handshake message must show before anything costly is computed.

Interface:   `first_mac`, `second_mac`; `CookieJar.issue`, `CookieJar.accepts`; `open_cookie`.
See also:    WireGuard, sections 5.3 and 5.4.4 of its paper (MAC1, MAC2, cookie reply).
Invariants:  the first MAC proves the authkey in microseconds; under load the second proves, too,
             that the sender receives at the address it writes from. Comparisons take equal time.
"""

from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from unisono._base.crypto.hashing import hmac_sha256, is_equal
from unisono._base.crypto.keys import ClusterKeys
from unisono._base.errors import WireError
from unisono._base.ids import SECOND, Nanos
from unisono._base.ring_interface import Buffer
from unisono._engine.net.ust.wire.handshake import MAC_BYTES, NO_MAC, Cookie

COOKIE_LIFETIME_NS: Final = 120 * SECOND
"""How long a secret makes cookies; they are accepted for as long again."""
NONCE_BYTES: Final = 12
SECRET_BYTES: Final = 32


def first_mac(keys: ClusterKeys, body: Buffer) -> bytes:
    """16 bytes over everything before the MACs."""
    return hmac_sha256(keys.mac1, body)[:MAC_BYTES]


def is_first_mac(keys: ClusterKeys, body: Buffer, mac: bytes) -> bool:
    """Whether whoever wrote `body` holds the authkey, or recorded it from one who does."""
    return is_equal(keys.mac1, first_mac(keys, body), mac)


def second_mac(cookie: bytes | None, body_with_first: Buffer) -> bytes:
    """16 bytes over everything before, the first MAC included; zeros without a cookie."""
    if cookie is None:
        return NO_MAC
    return hmac_sha256(cookie, body_with_first)[:MAC_BYTES]


def open_cookie(keys: ClusterKeys, reply: Cookie, answered_mac: bytes) -> bytes:
    """The cookie in a reply to the message that bore `answered_mac`; WireError if it is none."""
    try:
        return AESGCM(keys.cookie).decrypt(reply.nonce, reply.sealed, answered_mac)
    except InvalidTag:
        raise WireError("cookie that does not open") from None


class CookieJar:
    """The responder's side: cookies are computed, never stored, one for each source address."""

    __slots__ = ("_former", "_renew_at", "_secret")

    def __init__(self) -> None:
        self._secret = self._former = b""
        self._renew_at = Nanos(0)

    def is_due(self, now: Nanos) -> bool:
        """Whether `renew` must be called before the jar is used."""
        return now >= self._renew_at

    def renew(self, secret: bytes, now: Nanos) -> None:
        """Begin with a new secret of 32 random bytes; the former is still accepted."""
        is_long_ago = now >= self._renew_at + COOKIE_LIFETIME_NS
        self._former = b"" if is_long_ago else self._secret
        self._secret = secret
        self._renew_at = Nanos(now + COOKIE_LIFETIME_NS)

    def issue(self, keys: ClusterKeys, address: bytes, nonce: bytes, answered_mac: bytes) -> Cookie:
        """The sealed cookie of `address`; `nonce` is 12 random bytes."""
        cookie = _bake(self._secret, address)
        return Cookie(nonce, AESGCM(keys.cookie).encrypt(nonce, cookie, answered_mac))

    def accepts(self, address: bytes, body_with_first: Buffer, mac: bytes) -> bool:
        """Whether the second MAC was made with a cookie that was issued to `address` lately."""
        return any(
            is_equal(secret, second_mac(_bake(secret, address), body_with_first), mac)
            for secret in (self._secret, self._former)
            if secret
        )


def _bake(secret: bytes, address: bytes) -> bytes:
    return hmac_sha256(secret, address)[:MAC_BYTES]
