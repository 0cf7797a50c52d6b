"""Proof: who has signed a request, and the challenges with which both sides prove their key.

Interface:   `KeyRing.signer`; `Challenges` issues one for each connection and answers the agent's.
Corosync:    fence-agents agents/virt/common/simple_auth.c.
Invariants:  a challenge that was issued here is not answered here: nobody can have us prove to
             ourselves; nothing shows a key.
"""

from collections.abc import Callable, Sequence
from typing import Any

from unisono._fencing.limits import FENCING_CHALLENGES_MAX
from unisono._fencing.wire.protocol import (
    BLOCK_BYTES,
    answer_challenge,
    begin_hash,
    is_signed,
)


class Key:
    """A secret, and whose it is: the label of a machine's own key, empty for the key of all."""

    __slots__ = ("_begun", "name", "secret")

    def __init__(self, name: str, secret: bytes) -> None:
        self.name = name
        self.secret = secret
        self._begun: dict[int, Any] = {}
        """By hash type: strangers can have each request tried with all keys."""

    def begin(self, hash_type: int, secret: bytes) -> Any:
        """As `begin_hash`, for this secret."""
        if hash_type not in self._begun:
            self._begun[hash_type] = begin_hash(hash_type, secret)
        return self._begun[hash_type].copy()


class KeyRing:
    """The keys that one listener accepts."""

    __slots__ = ("_keys",)

    def __init__(self, keys: Sequence[Key]) -> None:
        self._keys = tuple(keys)

    def __len__(self) -> int:
        return len(self._keys)

    def signer(self, data: bytes, hash_type_min: int) -> Key | None:
        """The key with which a request is signed well enough; the first one if none is needed."""
        is_unsigned = data[1] == 0  # which says nothing about whose it is
        for key in self._keys:
            if is_unsigned and key.name:
                continue
            if is_signed(data, key.secret, hash_type_min, key.begin):
                return key
        return None


class Challenges:
    """What this daemon has asked agents lately."""

    __slots__ = ("_issued", "_random")

    def __init__(self, random: Callable[[int], bytes]) -> None:
        """`random` gives so many bytes that nobody can guess."""
        self._random = random
        self._issued: dict[bytes, None] = {}

    def issue(self) -> bytes:
        """A challenge for one connection."""
        challenge = self._random(BLOCK_BYTES)
        self._issued[challenge] = None
        if len(self._issued) > FENCING_CHALLENGES_MAX:
            del self._issued[next(iter(self._issued))]
        return challenge

    def answer(self, hash_type: int, key: Key, challenge: bytes) -> bytes | None:
        """The answer to an agent's challenge; None to one of our own."""
        if challenge in self._issued:
            return None
        return answer_challenge(hash_type, key.secret, challenge)
