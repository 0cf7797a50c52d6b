"""An encrypted session with one peer, which carries records in PAIR packets.

`noise` negotiates its keys, and `peer` decides when it is used and when it is replaced.
"""

from collections.abc import Iterable
from typing import Final

from cryptography.exceptions import InvalidTag

from unisono._base.crypto import ReplayWindow
from unisono._base.errors import WireError
from unisono._base.ids import Buffer, Nanos, NodeId
from unisono.engine.net.ust.noise import Secrets
from unisono.engine.net.ust.sender_keys import Cipher
from unisono.engine.net.ust.wire import (
    HEADER_BYTES,
    Header,
    PacketType,
    Payload,
    Record,
    decode_records,
    encode_nonce,
    encode_records,
)

PAIR_WINDOW: Final = 1_024
SALT_BYTES: Final = 4


class Session:
    """The local end of an encrypted session with one peer.

    It is comparable to a WireGuard keypair. Each packet is accepted only once.
    """

    __slots__ = (
        "_counter", "_me", "_receive", "_send", "_window", "clock_ahead_ms", "created_at", "index",
        "kid", "name", "peer", "read_until",
    )  # fmt: skip

    def __init__(
        self,
        me: NodeId,
        cipher: Cipher,
        index: int,
        peer: Payload,
        secrets: Secrets,
        kid: bytes,
        now: Nanos,
    ) -> None:
        """Create a session from a completed handshake.

        `index` is our session index, `peer` the peer's handshake payload, and `kid` the fingerprint
        of the authkey.
        """
        self._me = me
        self._send = cipher(secrets.send)
        self._receive = cipher(secrets.receive)
        self._window = ReplayWindow(PAIR_WINDOW)
        self._counter = 0
        self.index = index
        self.peer = peer
        self.name = secrets.hash[:8].hex()
        """A non-secret identifier for logs, identical at both ends."""
        self.created_at = now
        self.kid = kid
        self.read_until: Nanos | None = None
        """When the session expires; set once it has been replaced."""
        self.clock_ahead_ms: int | None = None
        """How far the peer's wall clock is ahead of ours, ignoring network delay."""

    def seal(self, records: Iterable[Record], salt: bytes) -> bytes:
        """Encrypt `records` into a PAIR packet. `salt` must be 4 fresh random bytes.

        The salt keeps nonces unique if a VM snapshot is restored and the counter repeats.
        """
        counter = self._counter
        self._counter = counter + 1
        number = int.from_bytes(salt, "big")
        header = Header(PacketType.PAIR, 0, self.peer.session, self._me, number, counter).encode()
        nonce = encode_nonce(number, counter)
        return header + self._send.encrypt(nonce, encode_records(records), header)

    def open(self, header: Header, packet: Buffer) -> list[Record]:
        """Decrypt a PAIR packet and return its records.

        Raises:
            Forged: If the packet fails authentication.
            Replayed: If the packet is a duplicate or too old.
            WireError: If the records are malformed.
        """
        view = memoryview(packet)
        nonce = encode_nonce(header.salt, header.counter)
        try:
            body = self._receive.decrypt(nonce, view[HEADER_BYTES:], view[:HEADER_BYTES])
        except InvalidTag:
            raise Forged("session packet failed authentication") from None
        if not self._window.accept(header.counter):
            raise Replayed(f"session packet with counter {header.counter} is a replay")
        return decode_records(body)


class Forged(WireError):
    """A packet failed authentication with the session's keys."""


class Replayed(WireError):
    """An authentic packet was rejected by the replay window."""
