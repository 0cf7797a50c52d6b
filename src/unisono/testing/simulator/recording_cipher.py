"""An entropy source and cipher factory that report every key and nonce to the checkers.

The entropy stream stands in for the kernel's random device. It is not part of a snapshot, so a node
that is rolled back never receives the same bytes twice.
"""

from collections.abc import Callable
from random import Random
from typing import Any, Final

from unisono._base.ids import Buffer
from unisono.engine.net.ust.sender_keys import Aead, Cipher
from unisono.testing.simulator import trace

SECRET_BYTES: Final = 32
"""The size of entropy requests that become keys. Nonces, IDs and salts are shorter."""

PROBE_BYTES: Final = 16


class RecordingCipher:
    """The instrumented entropy source and ciphers of one process."""

    def __init__(
        self,
        process: trace.Process,
        event_trace: trace.Trace,
        clock: Callable[[], int],
        random: Random,
        cipher: Cipher,
    ) -> None:
        self.decrypted: list[tuple[bytes, bytes]] = []
        """The (key + nonce, plaintext) of each decryption since this list was last cleared."""
        self._attributed: set[bytes] = set()
        self._process = process
        self._trace = event_trace
        self._clock = clock
        self._random = random
        self._cipher = cipher

    def __deepcopy__(self, memo: dict[int, Any]) -> "RecordingCipher":
        """Return `self`, because this object is not part of a node's snapshot."""
        return self

    def entropy(self, count: int) -> bytes:
        """Return `count` random bytes, reporting them as a secret if they are key-sized."""
        drawn = self._random.randbytes(count)
        if count == SECRET_BYTES:
            self._trace.emit(trace.Secret(self._process, "a generated key", drawn))
        return drawn

    def cipher(self, key: bytes) -> Aead:
        """Return a cipher for `key` that records its use."""
        self._trace.emit(trace.Secret(self._process, "an encryption key", key))
        return _RecordingAead(self, self._cipher(key), bytes(key))

    def record_encryption(self, key: bytes, nonce: bytes) -> None:
        """Report an encryption to the checkers."""
        self._trace.emit(trace.Sealed(self._clock(), self._process, key, nonce))

    def seal_of(self, frame: bytes) -> bytes:
        """Return the key and nonce from which `frame` was just decrypted, or b"" if not just one.

        If several decryptions had the same plaintext, prefer one that has not been returned before,
        since duplicates are decrypted before the receiver drops them.
        """
        seals = [seal for seal, content in self.decrypted if content.endswith(frame)]
        fresh = [seal for seal in seals if seal not in self._attributed]
        if not fresh and any(_is_fragment(content, frame) for _, content in self.decrypted):
            return b""
        for seal in (fresh or seals)[:1]:
            self._attributed.add(seal)
            return seal
        return b""

    def reset_attribution(self) -> None:
        """Forget which frames were accepted, after the node has been rolled back."""
        self._attributed.clear()


class _RecordingAead:
    """An AEAD wrapper that reports to a `RecordingCipher`."""

    __slots__ = ("_aead", "_key", "_recording")

    def __init__(self, recording: RecordingCipher, aead: Aead, key: bytes) -> None:
        self._recording = recording
        self._aead = aead
        self._key = key

    def __deepcopy__(self, memo: dict[int, Any]) -> "_RecordingAead":
        return self

    def encrypt(self, nonce: bytes, data: Buffer, associated_data: Buffer, /) -> bytes:
        self._recording.record_encryption(self._key, nonce)
        return self._aead.encrypt(nonce, data, associated_data)

    def decrypt(self, nonce: bytes, data: Buffer, associated_data: Buffer, /) -> bytes:
        content = self._aead.decrypt(nonce, data, associated_data)
        self._recording.decrypted.append((self._key + nonce, content))
        return content


def _is_fragment(content: bytes, frame: bytes) -> bool:
    """Return True if `content` looks like a separately encrypted fragment of `frame`."""
    return len(content) < len(frame) and content[-PROBE_BYTES:] in frame
