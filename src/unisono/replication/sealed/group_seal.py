"""Authenticated encryption of process group messages with a shared key.

A message consists of a type byte, the sender's 16-byte random salt, an eight-byte counter and the
AES-GCM ciphertext. Each process's key is derived from its salt, node ID and PID, so one process
cannot replay another's messages as its own. Because PIDs are reused, a sender is accepted only
after a *proof*: a message that authenticates a fresh challenge.

A counter is never reused with the same key. Each message is accepted once, in the order sent.

A *datagram* is a message for one process, whose salt it authenticates. It is accepted once too, but
in any order, and only if it is newer than the proof that admitted its sender.

A process keeps its own key when the shared key is rotated, so that no message is lost. Its proofs
then begin with that key, encrypted under the new shared key, for peers that never had the old one.
Once every peer has proved itself with the new shared key, `renew` derives the process's key from
that, which shuts out whoever knows only the old one. Receivers find the change by trial.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from struct import Struct
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from unisono._base.crypto import ReplayWindow, hmac_sha256
from unisono._base.errors import WireError

MESSAGE: Final = 1
PROOF: Final = 2
REKEYED_PROOF: Final = 3
DATAGRAM: Final = 4
REORDERING_MAX: Final = 1024
"""How many of its sender's later messages may precede a datagram."""
SALT_BYTES: Final = 16
_HEAD: Final = Struct(f"<B{SALT_BYTES}sQ")
_PROCESS: Final = Struct("<II")
_TAG_BYTES: Final = 16
OVERHEAD_BYTES: Final = _HEAD.size + _TAG_BYTES
_KEY_BYTES: Final = 32
_REKEYED: Final = bytes([REKEYED_PROOF])
_WRAPPED_END: Final = 1 + _KEY_BYTES + _TAG_BYTES
_FORGED: Final = "message authentication failed: wrong key or corrupted data"
Process = tuple[int, int]
"""A node ID and a PID."""


class _Sender:
    """The decryption state of an authenticated sender."""

    __slots__ = ("cipher", "datagrams", "former", "last", "proof", "renewed_at", "salt")

    def __init__(self, salt: bytes, cipher: AESGCM, counter: int) -> None:
        self.salt = salt
        self.cipher = cipher
        self.datagrams = ReplayWindow(REORDERING_MAX, counter)
        self.last = 0
        """The counter of the last accepted message."""
        self.former, self.renewed_at = cipher, 0
        """The cipher before a renewal, and the counter below which it may still be in use."""
        self.proof = b"", b""
        """The ciphertext and associated data that show which shared key the sender uses."""


class GroupSeal:
    """One process's encryption and decryption state for a group."""

    def __init__(self, secrets: Sequence[bytes], purpose: bytes, me: Process, salt: bytes) -> None:
        """Derive the keys.

        This process encrypts with the first of `secrets` and accepts any of them. `salt` must be
        random and unique to the process.
        """
        self._purpose = purpose
        self.rekey(secrets)
        self._me = me
        self._salt = salt
        self._counter = 0
        self._own_key = _derive(self._roots[0], me, salt)
        self._own = AESGCM(self._own_key)
        self._senders: dict[Process, _Sender] = {}

    def rekey(self, secrets: Sequence[bytes]) -> None:
        """Replace the keys with which this process proves itself and admits new senders."""
        self._roots = [hmac_sha256(self._purpose, secret) for secret in secrets]
        self._may_renew = True

    def renew(self) -> bool:
        """Move to the first shared key if all senders use it. Return True if that is a change."""
        if not self._may_renew:
            return False
        self._may_renew, root = False, self._roots[0]
        if (key := _derive(root, self._me, self._salt)) == self._own_key:
            return False
        try:
            for sender, state in self._senders.items():
                _decrypt(AESGCM(_derive(root, sender, state.salt)), *state.proof)
        except WireError:
            return False
        self._own_key, self._own = key, AESGCM(key)
        return True

    # -- Sending -----------------------------------------------------------------------------------

    def seal(self, data: bytes) -> bytes:
        """Encrypt and authenticate a message."""
        return self._seal(MESSAGE, data, b"")

    def seal_datagram(self, data: bytes, target: Process) -> bytes | None:
        """Encrypt and authenticate a datagram, or return None if `target` is unauthenticated."""
        state = self._senders.get(target)
        return None if state is None else self._seal(DATAGRAM, data, state.salt)

    def prove(self, data: bytes, challenge: bytes) -> bytes:
        """Encrypt a message that also authenticates `challenge`, which proves that it is fresh."""
        proof = self._seal(PROOF, data, challenge)
        current = _derive(self._roots[0], self._me, self._salt)
        if current == self._own_key:
            return proof
        head = proof[: _HEAD.size]
        covered = head + challenge + _REKEYED
        return _REKEYED + AESGCM(current).encrypt(head[-12:], self._own_key, covered) + proof

    def _seal(self, kind: int, data: bytes, covered: bytes) -> bytes:
        self._counter += 1
        head = _HEAD.pack(kind, self._salt, self._counter)
        return head + self._own.encrypt(head[-12:], data, head + covered)

    # -- Receiving ---------------------------------------------------------------------------------

    def open(self, message: bytes, sender: Process) -> bytes:
        """Decrypt a message.

        Raises:
            WireError: If the sender is unauthenticated or the message is forged or replayed.
        """
        _, salt, counter = _read_head(message, MESSAGE)
        state = self._senders.get(sender)
        if state is None or state.salt != salt:
            raise WireError(f"message from unauthenticated process {sender[1]} on node {sender[0]}")
        if counter <= state.last:
            raise WireError(f"replayed message: counter {counter}, expected more than {state.last}")
        try:
            data = _decrypt(state.cipher, message, b"")
        except WireError:
            data = self._open_renewed(message, sender, b"")
        state.last = counter
        return data

    def open_datagram(self, datagram: bytes, sender: Process) -> bytes:
        """Decrypt a datagram.

        Raises:
            WireError: If it is forged, replayed or meant for another process.
        """
        counter = _read_head(datagram, DATAGRAM)[2]
        if (state := self._senders.get(sender)) is None:
            raise WireError(f"process {sender[1]} on node {sender[0]} has not authenticated")
        try:
            data = _decrypt(state.cipher, datagram, self._salt)
        except WireError:
            data = self._open_renewed(datagram, sender, self._salt)
        if not state.datagrams.accept(counter):
            raise WireError(f"replayed datagram: counter {counter} is too old or has been seen")
        return data

    def _open_renewed(self, message: bytes, sender: Process, covered: bytes) -> bytes:
        """Decrypt the first message after a renewal, or one that it has overtaken."""
        state, counter = self._senders[sender], _HEAD.unpack_from(message)[2]
        if counter < state.renewed_at:
            return _decrypt(state.former, message, covered)
        for root in self._roots:
            cipher = AESGCM(_derive(root, sender, state.salt))
            with suppress(WireError):
                data = _decrypt(cipher, message, covered)
                state.former, state.cipher, state.renewed_at = state.cipher, cipher, counter
                return data
        raise WireError(_FORGED)

    def admit(self, message: bytes, sender: Process, challenge: bytes) -> bytes:
        """Verify a proof, accept its sender from now on, and return the proof's data.

        Raises:
            WireError: If the proof does not verify against `challenge` with any key.
        """
        wrapped = b""
        if message[:1] == _REKEYED:
            wrapped, message = message[1:_WRAPPED_END], message[_WRAPPED_END:]
        data = self._verify(message, wrapped, sender, challenge)
        outer = message[: _HEAD.size] + wrapped, challenge + _REKEYED
        self._senders[sender].proof = outer if wrapped else (message, challenge)
        self._may_renew = True
        return data

    def _verify(self, message: bytes, wrapped: bytes, sender: Process, challenge: bytes) -> bytes:
        _, salt, counter = _read_head(message, PROOF)
        state = self._senders.get(sender)
        if state is not None and state.salt == salt:
            with suppress(WireError):
                return _decrypt(state.cipher, message, challenge)
            return self._open_renewed(message, sender, challenge)
        for root in self._roots:
            cipher = AESGCM(_derive(root, sender, salt))
            with suppress(WireError):
                if wrapped:
                    head = message[: _HEAD.size]
                    cipher = AESGCM(_decrypt(cipher, head + wrapped, challenge + _REKEYED))
                data = _decrypt(cipher, message, challenge)
                self._senders[sender] = _Sender(salt, cipher, counter)
                return data
        raise WireError("authentication failed: the proof is stale or uses an unknown key")

    def retain(self, processes: Collection[Process]) -> None:
        """Discard all other senders, so that a process that reuses a PID must authenticate."""
        for departed in self._senders.keys() - processes:
            del self._senders[departed]
            self._may_renew = True


def _derive(root: bytes, process: Process, salt: bytes) -> bytes:
    context = _PROCESS.pack(*process) + salt
    return HKDFExpand(SHA256(), _KEY_BYTES, context).derive(root)


def _read_head(message: bytes, kind: int) -> tuple[int, bytes, int]:
    if len(message) < OVERHEAD_BYTES or message[0] != kind:
        raise WireError(
            f"invalid sealed message of {len(message)} bytes: expected type {kind} and at "
            f"least {OVERHEAD_BYTES} bytes"
        )
    header: tuple[int, bytes, int] = _HEAD.unpack_from(message)
    return header


def _decrypt(cipher: AESGCM, message: bytes, covered: bytes) -> bytes:
    head = message[: _HEAD.size]
    try:
        return cipher.decrypt(head[-12:], message[_HEAD.size :], head + covered)
    except InvalidTag:
        raise WireError(_FORGED) from None
