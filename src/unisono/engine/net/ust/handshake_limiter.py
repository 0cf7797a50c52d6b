"""Rate limiting of handshakes, to protect the expensive key agreement.

An attacker without the authkey costs us one MAC per packet. One that replays genuine HELLOs costs
one more, because it cannot receive the cookie. See sections 5.3 and 5.4.4 of the WireGuard paper.
"""

from typing import Final

from unisono._base.crypto import ClusterKeys
from unisono._base.errors import WireError
from unisono._base.ids import SECOND, Buffer, Nanos
from unisono.engine.net.links.rejected_packets import Reason
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.cookies import NONCE_BYTES, SECRET_BYTES, CookieJar, is_first_mac
from unisono.engine.net.ust.wire.handshake import MAC_BYTES, Hello, encode_cookie
from unisono.engine.net.ust.wire.header import Header, PacketType

HELLOS_PER_PATH: Final = 8
"""HELLOs per second, per configured peer and link, above which cookies are required."""
COOKIES_PER_PATH: Final = 64
"""Cookies sent per second, per peer and link; limited because source addresses can be spoofed."""
REPEATED_MAX: Final = 1_024
"""HELLOs remembered per second, so that a replay is dropped without computing a MAC."""
_MAC1: Final = slice(-2 * MAC_BYTES, -MAC_BYTES)


class HandshakeRejected(WireError):
    """A handshake packet was made with a different authkey, or with none."""

    def __init__(self, reason: Reason, theirs: str) -> None:
        super().__init__(reason.value)
        self.reason = reason
        self.theirs = theirs


class HandshakeLimiter:
    """Checks the MACs of handshake packets and limits the rate of HELLOs from all sources."""

    __slots__ = ("_answered", "_context", "_cookies", "_count", "_jar", "_second", "_path_count")

    def __init__(self, context: Context) -> None:
        self._context = context
        self._jar = CookieJar()
        self._path_count = 1
        self._second = Nanos(0)
        self._count = 0
        self._cookies = 0
        self._answered: set[bytes] = set()
        """The MAC1 of each HELLO in this second that was answered with at most a cookie."""

    def set_path_count(self, path_count: int) -> None:
        """Scale the limits to the number of (peer, link) pairs."""
        self._path_count = max(path_count, 1)

    def authenticate(self, header: Header, packet: Buffer) -> ClusterKeys:
        """Return the authkey that the packet was made with, or raise `HandshakeRejected`."""
        kid = header.key.to_bytes(4, "big")
        keys = self._context.keyring.find(kid)
        if keys is None:
            raise HandshakeRejected(self._unknown_key_reason(kid, header), kid.hex())
        if header.type is not PacketType.COOKIE:
            body, mac = packet[: -2 * MAC_BYTES], bytes(packet[_MAC1])
            if not is_first_mac(keys, body, mac):
                raise HandshakeRejected(Reason.CORRUPT_OR_FORGED, "")
        return keys

    def _unknown_key_reason(self, kid: bytes, header: Header) -> Reason:
        keyring = self._context.keyring
        if kid in keyring.retired:
            return Reason.RETIRED_KEY
        authkey = header.salt.to_bytes(4, "big")
        is_same_authkey = header.salt and authkey in [
            keys.authkey_id for keys in (keyring.active, *keyring.others)
        ]
        return Reason.CLUSTER_DIFFERS if is_same_authkey else Reason.KEY_DIFFERS

    def is_busy(self) -> bool:
        """Count a HELLO with a valid MAC1, and return True if the rate limit is exceeded."""
        self._count += 1
        return self._count > HELLOS_PER_PATH * self._path_count

    def is_repeated(self, packet: Buffer, now: Nanos) -> bool:
        """Return True if this HELLO was already seen in this second; real peers never reuse one."""
        if now - self._second >= SECOND:
            self._second = now
            self._count = self._cookies = 0
            self._answered.clear()
        return bytes(packet[_MAC1]) in self._answered

    def may_send_cookie(self, hello: Hello) -> bool:
        """Record `hello`, and return True if this second's cookie budget allows a reply."""
        if len(self._answered) < REPEATED_MAX:
            self._answered.add(hello.mac1)
        self._cookies += 1
        return self._cookies <= COOKIES_PER_PATH * self._path_count

    def has_valid_cookie(self, source: str, packet: Buffer, now: Nanos) -> bool:
        """Return True if the packet's MAC2 proves that its sender can receive at `source`."""
        self._renew(now)
        mac2 = bytes(packet[-MAC_BYTES:])
        return self._jar.accepts(source.encode(), packet[:-MAC_BYTES], mac2)

    def cookie(self, keys: ClusterKeys, hello: Hello, source: str, now: Nanos) -> bytes:
        """Return a COOKIE packet in reply to `hello`."""
        self._renew(now)
        context = self._context
        nonce = context.entropy(NONCE_BYTES)
        issued = self._jar.issue(keys, source.encode(), nonce, hello.mac1)
        kid = int.from_bytes(keys.kid, "big")
        header = Header(PacketType.COOKIE, 0, kid, context.me, 0, 0)
        return encode_cookie(header, issued.nonce, issued.sealed)

    def _renew(self, now: Nanos) -> None:
        if self._jar.is_due(now):
            self._jar.renew(self._context.entropy(SECRET_BYTES), now)
