"""Packet seal: knet's protection of single packets, AES-CBC and then HMAC, each if configured.

Sealed packets are 16 random bytes, the cipher text of the plain packet with PKCS #7 padding, and
the HMAC of both. All use the bytes of the authkey file themselves.

Interface:   `make_seal(PacketCrypto, entropy)` -> `Seal`: `seal`, `seal_run`, `open`, `open_run`.
Corosync:    libknet/crypto_nss.c, crypto_openssl.c, which make the same packets.
Invariants:  the HMAC is compared in constant time, and nothing is decrypted before it matches.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import CBC
from cryptography.hazmat.primitives.hmac import HMAC

from unisono._base.crypto.keys import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN
from unisono._base.datagram_batch import DatagramBatch
from unisono._base.errors import UsageError, WireError

CIPHERS: Final = {"none": 0, "aes128": 16, "aes192": 24, "aes256": 32}
"""`totem.crypto_cipher`, and the bytes of its key."""
HASHES: Final = {
    "none": None,
    "md5": hashes.MD5(),
    "sha1": hashes.SHA1(),
    "sha256": hashes.SHA256(),
    "sha384": hashes.SHA384(),
    "sha512": hashes.SHA512(),
}
"""`totem.crypto_hash`; md5 and sha1 are for clusters that have them already."""
BLOCK_BYTES: Final = 16
_PADDING: Final = tuple([bytes((size,)) * size for size in range(BLOCK_BYTES + 1)])
_FORGED: Final = "packet with another HMAC"


@dataclass(frozen=True, slots=True)
class PacketCrypto:
    """`totem.crypto_cipher`, `totem.crypto_hash` and the authkey, as Corosync takes them."""

    cipher: str = "none"
    hash: str = "none"
    key: bytes = field(default=b"", repr=False)
    """All bytes of the authkey file, 128 to 4096; of no use with the hash `none`."""

    def __post_init__(self) -> None:
        """UsageError for what libknet refuses, too."""
        if self.cipher not in CIPHERS or self.hash not in HASHES:
            raise UsageError(f"cipher {self.cipher}, hash {self.hash}")
        if self.hash == "none":
            if self.cipher != "none":
                raise UsageError(f"cipher {self.cipher} needs a hash; allowed: {', '.join(HASHES)}")
        elif not AUTHKEY_BYTES_MIN <= len(self.key) <= AUTHKEY_BYTES_MAX:
            bounds = f"{AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX}"
            raise UsageError(f"an authkey has {bounds} bytes, not {len(self.key)}")

    @property
    def is_clear(self) -> bool:
        """Whether anybody can read and write packets."""
        return self.hash == "none"


class Seal(Protocol):
    """Plain packets to sealed ones and back, under one set of settings."""

    overhead_bytes: int
    """What a sealed packet has more than its plain one, padding aside."""

    def plain_bytes_max(self, payload: int) -> int:
        """The largest plain packet whose sealed one fits `payload` bytes."""

    def seal(self, packet: bytes) -> bytes:
        """One packet."""

    def seal_run(self, packets: Sequence[bytes]) -> DatagramBatch:
        """Packets of one size, of which the last may be shorter."""

    def open(self, packet: bytes) -> bytes:
        """The plain packet; WireError."""

    def open_run(self, run: DatagramBatch) -> list[bytes] | None:
        """All of them; None if one does not open."""


def make_seal(crypto: PacketCrypto, entropy: Callable[[int], bytes]) -> Seal:
    """The seal that these settings ask for."""
    algorithm = HASHES[crypto.hash]
    if algorithm is None:
        return Clear()
    mac = HMAC(crypto.key, algorithm)
    if not CIPHERS[crypto.cipher]:
        return Signature(mac)
    return Encryption(mac, crypto.key[: CIPHERS[crypto.cipher]], entropy)


class Clear:
    """No protection at all."""

    __slots__ = ()
    overhead_bytes = 0

    def plain_bytes_max(self, payload: int) -> int:
        """See Seal."""
        return payload

    def seal(self, packet: bytes) -> bytes:
        """See Seal."""
        return packet

    def seal_run(self, packets: Sequence[bytes]) -> DatagramBatch:
        """See Seal."""
        return DatagramBatch(b"".join(packets), len(packets[0]))

    def open(self, packet: bytes) -> bytes:
        """See Seal."""
        return packet

    def open_run(self, run: DatagramBatch) -> list[bytes] | None:
        """See Seal."""
        return run.cut()


class Signature:
    """An HMAC behind the plain packet."""

    __slots__ = ("_mac", "overhead_bytes")

    def __init__(self, mac: HMAC) -> None:
        self._mac = mac
        self.overhead_bytes = mac.algorithm.digest_size

    def plain_bytes_max(self, payload: int) -> int:
        """See Seal."""
        return payload - self.overhead_bytes

    def seal(self, packet: bytes) -> bytes:
        """See Seal."""
        mac = self._mac.copy()
        mac.update(packet)
        return packet + mac.finalize()

    def seal_run(self, packets: Sequence[bytes]) -> DatagramBatch:
        """See Seal."""
        data = b"".join(map(self.seal, packets))
        return DatagramBatch(data, len(packets[0]) + self.overhead_bytes)

    def open(self, packet: bytes) -> bytes:
        """See Seal."""
        return self._verify(packet)

    def open_run(self, run: DatagramBatch) -> list[bytes] | None:
        """See Seal."""
        try:
            return list(map(self._verify, run.cut()))
        except WireError:
            return None

    def _verify(self, packet: bytes) -> bytes:
        """What the HMAC covers; WireError."""
        size = len(packet) - self.overhead_bytes
        if size <= 0:
            raise WireError(f"sealed packet of {len(packet)} bytes")
        plain = packet[:size]
        mac = self._mac.copy()
        mac.update(plain)
        try:
            mac.verify(packet[size:])
        except InvalidSignature:
            raise WireError(_FORGED) from None
        return plain


class Encryption(Signature):
    """AES-CBC under random start values, then an HMAC.

    A cipher object for each packet would cost more than what it does. One endless chain does the
    same: 16 random bytes become a random block, which is the start value of what follows it.
    """

    __slots__ = ("_decrypt", "_encrypt", "_entropy")

    def __init__(self, mac: HMAC, key: bytes, entropy: Callable[[int], bytes]) -> None:
        super().__init__(mac)
        cipher = Cipher(AES(key), CBC(bytes(BLOCK_BYTES)))
        self._encrypt = cipher.encryptor().update
        self._decrypt = cipher.decryptor().update
        self._entropy = entropy

    def plain_bytes_max(self, payload: int) -> int:
        """See Seal."""
        blocks = (payload - self.overhead_bytes) // BLOCK_BYTES - 1
        return blocks * BLOCK_BYTES - 1

    def seal(self, packet: bytes) -> bytes:
        """See Seal."""
        padding = _PADDING[BLOCK_BYTES - len(packet) % BLOCK_BYTES]
        body = self._encrypt(self._entropy(BLOCK_BYTES) + packet + padding)
        mac = self._mac.copy()
        mac.update(body)
        return body + mac.finalize()

    def seal_run(self, packets: Sequence[bytes]) -> DatagramBatch:
        """See Seal."""
        count, size = len(packets), len(packets[0])
        random = self._entropy(count * BLOCK_BYTES)
        parts = [_PADDING[BLOCK_BYTES - size % BLOCK_BYTES]] * (3 * count)
        parts[::3] = [random[at : at + BLOCK_BYTES] for at in range(0, len(random), BLOCK_BYTES)]
        parts[1::3] = packets
        parts[-1] = _PADDING[BLOCK_BYTES - len(packets[-1]) % BLOCK_BYTES]
        text = self._encrypt(b"".join(parts))
        step = size + len(parts[2]) + BLOCK_BYTES
        sealed: list[bytes] = []
        for at in range(0, len(text), step):
            body = text[at : at + step]
            mac = self._mac.copy()
            mac.update(body)
            sealed += body, mac.finalize()
        return DatagramBatch(b"".join(sealed), step + self.overhead_bytes)

    def open(self, packet: bytes) -> bytes:
        """See Seal."""
        # The chain is out of step for ever after anything but whole blocks.
        blocks, rest = divmod(len(packet) - self.overhead_bytes, BLOCK_BYTES)
        if rest or blocks < 2:
            raise WireError(f"encrypted packet of {len(packet)} bytes")
        text = self._decrypt(self._verify(packet))
        return text[BLOCK_BYTES : _end(text, len(text))]

    def open_run(self, run: DatagramBatch) -> list[bytes] | None:
        """See Seal."""
        step = run.step - self.overhead_bytes
        last = (len(run.data) - 1) % run.step + 1 - self.overhead_bytes
        if min(step, last) < 2 * BLOCK_BYTES or step % BLOCK_BYTES or last % BLOCK_BYTES:
            return None
        bodies = super().open_run(run)
        if bodies is None:
            return None
        text = self._decrypt(b"".join(bodies))
        ends = [*range(step, len(text), step), len(text)]
        try:
            return [
                text[start + BLOCK_BYTES : _end(text, end)]
                for start, end in zip(range(0, len(text), step), ends, strict=True)
            ]
        except WireError:
            return None


def _end(text: bytes, end: int) -> int:
    """Where the padding of the packet begins that ends at `end`; WireError."""
    size = text[end - 1]
    if not 0 < size <= BLOCK_BYTES or text[end - size : end] != _PADDING[size]:
        raise WireError("encrypted packet without padding")
    return end - size
