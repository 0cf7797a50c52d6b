"""Sender keys: each node encrypts a frame once, with its own key that all peers hold.

As in Signal, there is no group key, so a membership change needs no key agreement. Each key has a
single writer and never reuses a counter, each frame is accepted once, and at most two generations
are kept per peer.

`OwnKey` encrypts this node's frames, `KeyEpochs` renews it, and `PeerKeys` decrypts a peer's
frames. `peer.KeyDistribution` decides when keys are sent.
"""

from collections.abc import Callable
from typing import Final, Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from unisono._base.crypto import KEY_BYTES, ReplayWindow, group_key
from unisono._base.errors import UsageError
from unisono._base.ids import SECOND, Buffer, Nanos, NodeId, earliest
from unisono.engine.net.ust.wire import (
    HEADER_BYTES,
    NONCE_BYTES,
    Flag,
    Header,
    decode_group,
    encode_group_header,
)

GROUP_WINDOW: Final = 8_192
"""The size of the replay window, which covers several rotations at the largest Totem window."""
GENERATIONS_MAX: Final = 2
FRAMES_PER_KEY_MAX: Final = 1 << 28
BYTES_PER_KEY_MAX: Final = 1 << 38
_ADDRESSED: Final = int(Flag.ADDRESSED)
_ADDRESS_BYTES: Final = 4
"""The size of the node ID in the associated data, which binds a frame to its recipient."""
KEY_LIFETIME_NS: Final = 3_600 * SECOND
"""The age at which a sender key is replaced, which provides forward secrecy."""
KEY_SWITCH_NS: Final = 2 * SECOND
"""The longest time that the old key stays in use while acknowledgements are missing."""


class Aead(Protocol):
    """An authenticated cipher with associated data."""

    def encrypt(self, nonce: bytes, data: Buffer, associated_data: Buffer, /) -> bytes:
        """Encrypt and authenticate `data`."""

    def decrypt(self, nonce: bytes, data: Buffer, associated_data: Buffer, /) -> bytes:
        """Verify and decrypt `data`, or raise `InvalidTag`."""


Cipher = Callable[[bytes], Aead]
CIPHERS: Final[dict[str, Cipher]] = {"aes256": AESGCM, "chacha20": ChaCha20Poly1305}
"""The supported ciphers, by their name in `totem.crypto_cipher`."""


class OwnKey:
    """One generation of the key with which this node encrypts its frames."""

    __slots__ = ("_aead", "_counter", "_sealed_bytes", "_secret", "_sender", "generation",
                 "is_shareable")  # fmt: skip

    def __init__(self, cipher: Cipher, sender: NodeId, generation: int, secret: bytes) -> None:
        """Create a key from `secret`, which must be 32 fresh random bytes."""
        if len(secret) != KEY_BYTES:
            raise UsageError(f"invalid sender key size {len(secret)}: expected {KEY_BYTES} bytes")
        self.generation = generation
        self.is_shareable = True
        """Whether the key may be sent to further peers; False after a possible VM rollback."""
        self._secret = bytearray(secret)
        self._aead = cipher(group_key(secret, sender, generation))
        self._sender = sender
        self._counter = 0
        self._sealed_bytes = 0

    @property
    def secret(self) -> bytes:
        """The key material, which may only be sent inside a session."""
        return bytes(self._secret)

    @property
    def next_counter(self) -> int:
        """The next frame's counter; a peer that receives the key now must reject anything older."""
        return self._counter

    @property
    def is_exhausted(self) -> bool:
        """Whether the key has reached its usage limit and should be replaced."""
        return self._counter >= FRAMES_PER_KEY_MAX or self._sealed_bytes >= BYTES_PER_KEY_MAX

    def seal(self, frame: Buffer, salt: int, flags: int = 0, to: NodeId | None = None) -> bytes:
        """Encrypt `frame` into a GROUP packet. `salt` must be freshly random for each batch.

        If `to` is given, only that node accepts the packet, although others have the key too.
        """
        header, sealed = self.seal_parts(frame, salt, flags, to)
        return header + sealed

    def seal_parts(
        self, frame: Buffer, salt: int, flags: int = 0, to: NodeId | None = None
    ) -> tuple[bytes, bytes]:
        """Encrypt `frame`, and return the GROUP header and the ciphertext separately."""
        counter = self._counter
        self._counter = counter + 1
        self._sealed_bytes += len(frame)
        if to is not None:
            flags |= _ADDRESSED
        header = encode_group_header(flags, self.generation, self._sender, salt, counter)
        bound = header if to is None else header + to.to_bytes(_ADDRESS_BYTES)
        return header, self._aead.encrypt(header[-NONCE_BYTES:], frame, bound)

    def erase(self) -> None:
        """Overwrite the secret. Copies made by Python may survive until their memory is reused."""
        self._secret[:] = bytes(len(self._secret))


class KeyEpochs:
    """This node's current sender key and at most one successor.

    A new key takes over once all live peers have acknowledged it, or after two seconds. The old key
    is then erased. Compare Signal's sender keys and WireGuard's rekeying.
    """

    __slots__ = (
        "_cipher",
        "_next_key",
        "_entropy",
        "_last_generation",
        "_me",
        "_renew_at",
        "_switch_at",
        "current",
    )

    def __init__(
        self, cipher: Cipher, me: NodeId, entropy: Callable[[int], bytes], now: Nanos
    ) -> None:
        self._cipher = cipher
        self._me = me
        self._entropy = entropy
        self.current = OwnKey(cipher, me, 1, entropy(KEY_BYTES))
        self._next_key: OwnKey | None = None
        self._last_generation = 1
        """The highest generation created so far; generations are never reused."""
        self._renew_at = Nanos(now + KEY_LIFETIME_NS)
        self._switch_at = Nanos(0)

    @property
    def shared(self) -> list[OwnKey]:
        """The keys that peers need."""
        return [self.current] if self._next_key is None else [self.current, self._next_key]

    @property
    def granted(self) -> OwnKey:
        """The key to send to a peer in a handshake."""
        return (
            self.current if self.current.is_shareable or self._next_key is None else self._next_key
        )

    def invalidate(self, now: Nanos) -> None:
        """Start replacing the key and stop sharing it, because this VM may have been rolled back.

        A pending successor is discarded too, since it may have been used before the rollback.
        """
        self._next_key = None
        self.renew(now)
        self.current.is_shareable = False

    @property
    def deadline(self) -> Nanos:
        """When `renew` or `try_switch` is due; 0 if the current key has reached its usage limit."""
        if self._next_key is not None:
            return self._switch_at
        return Nanos(0) if self.current.is_exhausted else self._renew_at

    def is_due(self, now: Nanos) -> bool:
        """Return True if `renew` should be called."""
        return self._next_key is None and self.deadline <= now

    def renew(self, now: Nanos) -> bool:
        """Create the next key, or return False if one is already pending."""
        if self._next_key is not None:
            return False
        self._last_generation += 1
        self._next_key = OwnKey(
            self._cipher, self._me, self._last_generation, self._entropy(KEY_BYTES)
        )
        self._switch_at = Nanos(now + KEY_SWITCH_NS)
        return True

    def try_switch(self, now: Nanos, all_acknowledged: Callable[[int], bool]) -> bool:
        """Switch to the next key and return True if all peers have it or the wait is over."""
        next_key = self._next_key
        if next_key is None or not (
            all_acknowledged(next_key.generation) or now >= self._switch_at
        ):
            return False
        self.current.erase()
        self.current = next_key
        self._next_key = None
        self._renew_at = Nanos(now + KEY_LIFETIME_NS)
        return True


class PeerKeys:
    """One peer's sender keys."""

    __slots__ = (
        "_cipher",
        "_dropped",
        "_generations",
        "_linger_ns",
        "_me",
        "_sender",
        "forged",
        "replayed",
    )

    def __init__(self, cipher: Cipher, me: NodeId, sender: NodeId, linger_ns: int) -> None:
        """Create an empty set, whose keys expire `linger_ns` after a newer one is first used."""
        self._cipher = cipher
        self._me = me.to_bytes(_ADDRESS_BYTES)
        self._sender = sender
        self._linger_ns = linger_ns
        self._generations: dict[int, _Generation] = {}
        self._dropped = 0
        """The highest discarded generation; accepting it again would allow replays."""
        self.forged = 0
        """The number of packets that failed authentication."""
        self.replayed = 0
        """The number of authentic packets rejected as replays."""

    @property
    def sender(self) -> NodeId:
        """The node that the keys belong to."""
        return self._sender

    def knows(self, generation: int) -> bool:
        """Return True if the key of this generation is known."""
        return generation in self._generations

    def learn(self, generation: int, secret: bytes, next_counter: int) -> None:
        """Store a key received from the peer. Receiving it again does not reset the replay window.

        A different secret for a known generation replaces the old one, as happens after a VM
        rollback. The caller must accept keys only from the current session.
        """
        known = self._generations.get(generation)
        if known is not None and known.secret == secret:
            return  # keep its position, since newer keys may have arrived in the meantime
        if known is None and generation <= self._dropped:
            return
        self._generations.pop(generation, None)
        aead = self._cipher(group_key(secret, self._sender, generation))
        self._generations[generation] = _Generation(aead, secret, next_counter)
        while len(self._generations) > GENERATIONS_MAX:
            self._drop(next(iter(self._generations)))

    def open(self, header: Header, packet: Buffer, now: Nanos) -> bytes | None:
        """Decrypt a GROUP packet of a known generation; return None if it is forged or replayed."""
        view = memoryview(packet)
        frame = self.unseal(header, bytes(view[:HEADER_BYTES]), view[HEADER_BYTES:])
        if frame is None:
            self.forged += 1
            return None
        if not self.accept(header, now):
            self.replayed += 1
            return None
        return frame

    def open_plain(self, packet: bytes) -> bytes | None:
        """Decrypt an unfragmented packet when only one generation is known.

        Return None without side effects in any other case, including forgeries and replays.
        """
        fields = decode_group(packet)
        if fields is None or len(self._generations) != 1:
            return None
        flags, generation, sender, counter = fields
        if flags not in (0, _ADDRESSED):
            return None
        known = self._generations.get(generation)
        if known is None or sender != self._sender or known.window.has_seen(counter):
            return None
        prefix = packet[:HEADER_BYTES]
        bound = prefix + self._me if flags else prefix
        try:
            frame = known.aead.decrypt(prefix[-NONCE_BYTES:], packet[HEADER_BYTES:], bound)
        except InvalidTag:
            return None
        known.window.accept(counter)
        return frame

    def unseal(self, header: Header, prefix: bytes, sealed: Buffer) -> bytes | None:
        """Decrypt `sealed` with a known generation, or return None if it fails authentication.

        `prefix` is the encoded header. The caller must still check for a replay with `accept`.
        """
        aead = self._generations[header.key].aead
        bound = prefix + self._me if header.flags & _ADDRESSED else prefix
        try:
            return aead.decrypt(prefix[-NONCE_BYTES:], sealed, bound)
        except InvalidTag:
            return None

    def accept(self, header: Header, now: Nanos) -> bool:
        """Record an authentic frame in the replay window, and return False if it is a replay."""
        if not self._generations[header.key].window.accept(header.counter):
            return False
        if len(self._generations) > 1:
            self._retire_older(header.key, now)
        return True

    def has_seen(self, generation: int, counter: int) -> bool:
        """Return True if the generation is known and the counter would be rejected as a replay."""
        known = self._generations.get(generation)
        return known is not None and known.window.has_seen(counter)

    def _retire_older(self, generation: int, now: Nanos) -> None:
        """Schedule the expiry of all keys that were received before `generation`."""
        for number, known in self._generations.items():
            if number == generation:
                return
            if known.drop_at is None:
                known.drop_at = Nanos(now + self._linger_ns)

    @property
    def deadline(self) -> Nanos | None:
        """When the next key expires, or None."""
        return earliest(*[known.drop_at for known in self._generations.values()])

    def expire(self, now: Nanos) -> None:
        """Erase the keys that have expired."""
        for number, known in list(self._generations.items()):
            if known.drop_at is not None and known.drop_at <= now:
                self._drop(number)

    def forget(self) -> None:
        """Erase all keys, because the peer has restarted or left the configuration."""
        for number in list(self._generations):
            self._drop(number)
        self._dropped = 0

    def on_new_session(self) -> None:
        """Accept discarded generations again, since keys from a new session cannot be replays."""
        self._dropped = 0

    def _drop(self, generation: int) -> None:
        known = self._generations.pop(generation)
        self._dropped = max(self._dropped, generation)
        known.secret[:] = bytes(len(known.secret))


class _Generation:
    """One of a peer's sender keys, with its replay window."""

    __slots__ = ("aead", "drop_at", "secret", "window")

    def __init__(self, aead: Aead, secret: bytes, next_counter: int) -> None:
        self.aead = aead
        self.secret = bytearray(secret)
        self.window = ReplayWindow(GROUP_WINDOW, next_counter)
        self.drop_at: Nanos | None = None
        """When the key expires; set on the first frame under a newer generation."""
