"""The Noise handshake, in which two nodes that share an authkey negotiate session keys.

This implements the NNpsk0 and KKpsk0 patterns of the Noise Protocol Framework (revision 34) with
X25519, AES-256-GCM and SHA-256. The caller supplies a fresh ephemeral key for each handshake; this
module generates no randomness. A message that fails authentication raises WireError, and the
handshake must then be discarded.

The state consists of the transcript hash `h`, the chaining key `ck` into which all secrets are
mixed, and a cipher key derived from it. Each of the two messages is a sequence of tokens:

    NNpsk0   -> psk, e            <- e, ee
    KKpsk0   -> psk, e, es, ss    <- e, ee, se      (static public keys are known in advance)

`psk` mixes in the pre-shared key and `e` sends an ephemeral public key. A two-letter token is a
Diffie-Hellman exchange between a key of the initiator (first letter) and one of the responder. In
PSK patterns the ephemeral public key is also mixed into the chaining key, which prevents cipher key
reuse.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from unisono._base.crypto import HASH_BYTES, hmac_sha256, sha256
from unisono._base.errors import UsageError, WireError

KEY_BYTES: Final = 32
TAG_BYTES: Final = 16


class Pattern(Enum):
    """A handshake pattern: the protocol name and the tokens of each message.

    The name is exactly 32 bytes long, so it serves as the initial hash without padding.
    """

    NN = b"Noise_NNpsk0_25519_AESGCM_SHA256", (("psk", "e"), ("e", "ee"))
    KK = b"Noise_KKpsk0_25519_AESGCM_SHA256", (("psk", "e", "es", "ss"), ("e", "ee", "se"))

    def __init__(self, label: bytes, messages: tuple[tuple[str, ...], tuple[str, ...]]) -> None:
        assert len(label) == HASH_BYTES
        self.label = label
        self.messages = messages


@dataclass(frozen=True, slots=True, repr=False)
class StaticKeys:
    """The long-term keys for the KK pattern: the local private key and the peer's public key."""

    own: bytes
    peer_public: bytes


@dataclass(frozen=True, slots=True, repr=False)
class Secrets:
    """The result of a handshake: a 32-byte key for each direction and the transcript hash."""

    send: bytes
    receive: bytes
    hash: bytes
    """The transcript hash. It identifies the session, is equal on both sides and is not secret."""


class Handshake:
    """The state of one party in a handshake.

    The initiator calls `write` and then `read`; the responder does the opposite. Both finish with
    `split`.
    """

    __slots__ = ("_ck", "_ephemeral", "_h", "_initiator", "_key", "_message_count", "_nonce",
                 "_pattern", "_peer_ephemeral", "_psk", "_static")  # fmt: skip

    def __init__(
        self, *, initiator: bool, psk: bytes, prologue: bytes, static_keys: StaticKeys | None = None
    ) -> None:
        """Start a KKpsk0 handshake if `static_keys` is given, or an NNpsk0 handshake otherwise."""
        if len(psk) != KEY_BYTES:
            raise UsageError(f"pre-shared key must be {KEY_BYTES} bytes long, got {len(psk)}")
        self._pattern = Pattern.NN if static_keys is None else Pattern.KK
        self._initiator = initiator
        self._psk = psk
        self._h = self._ck = self._pattern.label
        self._key: AESGCM | None = None
        self._nonce = 0
        self._message_count = 0
        self._ephemeral: X25519PrivateKey | None = None
        self._peer_ephemeral: X25519PublicKey | None = None
        self._static: tuple[X25519PrivateKey, X25519PublicKey] | None = None
        self._mix_hash(prologue)
        if static_keys is not None:
            self._mix_static_keys(static_keys)

    def copy(self) -> "Handshake":
        """Return a copy, so that a forged message cannot corrupt this state."""
        clone = Handshake.__new__(Handshake)
        for name in self.__slots__:
            setattr(clone, name, getattr(self, name))
        return clone

    # -- Messages ----------------------------------------------------------------------------------

    def write(self, ephemeral: bytes, payload: bytes) -> bytes:
        """Return the next handshake message. `ephemeral` must be 32 fresh random bytes."""
        tokens = self._next_tokens(writing=True)
        self._ephemeral = X25519PrivateKey.from_private_bytes(ephemeral)
        public = self._ephemeral.public_key().public_bytes_raw()
        for token in tokens:
            if token == "e":
                self._mix_ephemeral(public)
            else:
                self._mix_token(token)
        return public + self._encrypt_and_hash(payload)

    def read(self, message: bytes) -> bytes:
        """Authenticate the peer's message and return its payload, or raise WireError."""
        tokens = self._next_tokens(writing=False)
        if len(message) < KEY_BYTES + TAG_BYTES:
            raise WireError(
                f"handshake message too short: {len(message)} bytes (minimum "
                f"{KEY_BYTES + TAG_BYTES})"
            )
        public = message[:KEY_BYTES]
        self._peer_ephemeral = X25519PublicKey.from_public_bytes(public)
        for token in tokens:
            if token == "e":
                self._mix_ephemeral(public)
            else:
                self._mix_token(token)
        return self._decrypt_and_hash(message[KEY_BYTES:])

    def split(self) -> Secrets:
        """Return the session keys. Raise UsageError if the handshake is incomplete."""
        if self._message_count != len(self._pattern.messages):
            raise UsageError("cannot derive session keys: the handshake is incomplete")
        first, second = _expand(self._ck, b"", 2)
        to_responder, to_initiator = first, second
        if self._initiator:
            return Secrets(send=to_responder, receive=to_initiator, hash=self._h)
        return Secrets(send=to_initiator, receive=to_responder, hash=self._h)

    def _next_tokens(self, *, writing: bool) -> tuple[str, ...]:
        """Advance to the next message and return its tokens. A failed message cannot be retried."""
        if self._message_count >= len(self._pattern.messages):
            raise UsageError("cannot process another message: the handshake is already complete")
        if writing is not (self._initiator is (self._message_count == 0)):
            raise UsageError(
                "cannot write a handshake message: expected read()"
                if writing
                else "cannot read a handshake message: expected write()"
            )
        tokens = self._pattern.messages[self._message_count]
        self._message_count += 1
        return tokens

    # -- Tokens ------------------------------------------------------------------------------------

    def _mix_static_keys(self, static_keys: StaticKeys) -> None:
        """Process the KK pre-messages by hashing both static public keys, the initiator's first."""
        own = X25519PrivateKey.from_private_bytes(static_keys.own)
        public_keys = [own.public_key().public_bytes_raw(), static_keys.peer_public]
        for public in public_keys if self._initiator else reversed(public_keys):
            self._mix_hash(public)
        self._static = own, X25519PublicKey.from_public_bytes(static_keys.peer_public)

    def _mix_ephemeral(self, public: bytes) -> None:
        self._mix_hash(public)
        self._mix_key(public)

    def _mix_token(self, token: str) -> None:
        if token == "psk":
            self._ck, mixed, key = _expand(self._ck, self._psk, 3)
            self._mix_hash(mixed)
            self._set_key(key)
            return
        initiator_kind, responder_kind = token[0], token[1]
        own_kind, peer_kind = (
            (initiator_kind, responder_kind)
            if self._initiator
            else (responder_kind, initiator_kind)
        )
        own = self._ephemeral if own_kind == "e" else self._static and self._static[0]
        peer = self._peer_ephemeral if peer_kind == "e" else self._static and self._static[1]
        assert own is not None, "the pattern uses a local key that is not set yet"
        assert peer is not None, "the pattern uses a peer key that is not set yet"
        try:
            self._mix_key(own.exchange(peer))
        except ValueError as error:  # a low-order point, which no honest peer sends
            raise WireError(
                "handshake message contains a degenerate (low-order) public key"
            ) from error

    # -- Symmetric state ---------------------------------------------------------------------------

    def _mix_hash(self, data: bytes) -> None:
        self._h = sha256(self._h + data)

    def _mix_key(self, material: bytes) -> None:
        self._ck, key = _expand(self._ck, material, 2)
        self._set_key(key)

    def _set_key(self, key: bytes) -> None:
        self._key = AESGCM(key)
        self._nonce = 0

    def _encrypt_and_hash(self, payload: bytes) -> bytes:
        assert self._key is not None, "the cipher key must be set before the payload is encrypted"
        ciphertext = self._key.encrypt(self._next_nonce(), payload, self._h)
        self._mix_hash(ciphertext)
        return ciphertext

    def _decrypt_and_hash(self, ciphertext: bytes) -> bytes:
        assert self._key is not None, "the cipher key must be set before the payload is decrypted"
        try:
            payload = self._key.decrypt(self._next_nonce(), ciphertext, self._h)
        except InvalidTag:
            raise WireError("handshake message failed authentication") from None
        self._mix_hash(ciphertext)
        return payload

    def _next_nonce(self) -> bytes:
        nonce = bytes(4) + self._nonce.to_bytes(8, "big")
        self._nonce += 1
        return nonce


def _expand(chaining_key: bytes, material: bytes, count: int) -> tuple[bytes, ...]:
    """Derive `count` 32-byte keys with HKDF, as in section 4.3 of the Noise specification."""
    temp_key = hmac_sha256(chaining_key, material)
    outputs: list[bytes] = []
    previous = b""
    for number in range(1, count + 1):
        previous = hmac_sha256(temp_key, previous + bytes((number,)))
        outputs.append(previous)
    return tuple(outputs)
