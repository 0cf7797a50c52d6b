"""Group seal: messages of a process group that only those can write and read who have its key.

A message is a byte for its kind, 16 random bytes of its sender's process, a counter in eight, and
what AES-GCM makes of the data. The key of each process comes from those bytes, its node and its
number, so that nobody can send another one's messages again as his own. But numbers of processes
come again: so a process counts from its first *proof* on, which covers a challenge of today.

Interface:   `GroupSeal.seal`, `open`; `prove`, `admit` for proofs; `retain` forgets who has left.
Invariants:  no counter twice under a key; a message opens once, and in the order of its sender.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from struct import Struct
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from unisono._base.crypto.hashing import hmac_sha256
from unisono._base.errors import WireError

MESSAGE: Final = 1
PROOF: Final = 2
SALT_BYTES: Final = 16
_HEAD: Final = Struct(f"<B{SALT_BYTES}sQ")
_PROCESS: Final = Struct("<II")
_TAG_BYTES: Final = 16
OVERHEAD_BYTES: Final = _HEAD.size + _TAG_BYTES
_KEY_BYTES: Final = 32
Process = tuple[int, int]
"""Node and number."""


class _Sender:
    """A process that has proved itself."""

    __slots__ = ("cipher", "last", "salt")

    def __init__(self, salt: bytes, cipher: AESGCM) -> None:
        self.salt = salt
        self.cipher = cipher
        self.last = 0
        """Counter of its last message."""


class GroupSeal:
    """For one process in one group."""

    def __init__(self, secrets: Sequence[bytes], purpose: bytes, me: Process, salt: bytes) -> None:
        """All members have the first of `secrets`, and may use the others.

        `salt` is random, and new for each process.
        """
        self._roots = [hmac_sha256(purpose, secret) for secret in secrets]
        self._salt = salt
        self._counter = 0
        self._own = _derive(self._roots[0], me, salt)
        self._senders: dict[Process, _Sender] = {}

    # -- own messages ------------------------------------------------------------------------------

    def seal(self, data: bytes) -> bytes:
        """A message."""
        return self._seal(MESSAGE, data, b"")

    def prove(self, data: bytes, challenge: bytes) -> bytes:
        """A message that shows everybody who knows the challenge that it is not an old one."""
        return self._seal(PROOF, data, challenge)

    def _seal(self, kind: int, data: bytes, covered: bytes) -> bytes:
        self._counter += 1
        head = _HEAD.pack(kind, self._salt, self._counter)
        return head + self._own.encrypt(head[-12:], data, head + covered)

    # -- those of others ---------------------------------------------------------------------------

    def open(self, message: bytes, sender: Process) -> bytes:
        """The data. WireError if the sender has not proved himself, or has sent it before."""
        _, salt, counter = _read_head(message, MESSAGE)
        known = self._senders.get(sender)
        if known is None or known.salt != salt:
            raise WireError("a message of a process that has not proved itself")
        if counter <= known.last:
            raise WireError("a message came again")
        data = _decrypt(known.cipher, message, b"")
        known.last = counter
        return data

    def admit(self, message: bytes, sender: Process, challenge: bytes) -> bytes:
        """The data of a proof: from here on the sender's messages open. WireError if it is none."""
        _, salt, _ = _read_head(message, PROOF)
        known = self._senders.get(sender)
        if known is not None and known.salt == salt:
            return _decrypt(known.cipher, message, challenge)
        for root in self._roots:
            cipher = _derive(root, sender, salt)
            with suppress(WireError):
                data = _decrypt(cipher, message, challenge)
                self._senders[sender] = _Sender(salt, cipher)
                return data
        raise WireError("a proof that is old, or has another key")

    def retain(self, processes: Collection[Process]) -> None:
        """All others are gone: whoever has one of their numbers later has to prove himself."""
        for gone in self._senders.keys() - processes:
            del self._senders[gone]


def _derive(root: bytes, process: Process, salt: bytes) -> AESGCM:
    context = _PROCESS.pack(*process) + salt
    return AESGCM(HKDFExpand(SHA256(), _KEY_BYTES, context).derive(root))


def _read_head(message: bytes, kind: int) -> tuple[int, bytes, int]:
    if len(message) < OVERHEAD_BYTES or message[0] != kind:
        raise WireError(f"a message of {len(message)} bytes is not sealed so")
    found: tuple[int, bytes, int] = _HEAD.unpack_from(message)
    return found


def _decrypt(cipher: AESGCM, message: bytes, covered: bytes) -> bytes:
    head = message[: _HEAD.size]
    try:
        return cipher.decrypt(head[-12:], message[_HEAD.size :], head + covered)
    except InvalidTag:
        raise WireError("a message has another seal") from None
