"""Signature verification and challenge-response authentication for the daemon.

The daemon never answers a challenge that it issued itself, which defeats reflection attacks. Keys
never appear in a repr or message. Corresponds to agents/virt/common/simple_auth.c in fence-agents.
"""

from collections.abc import Callable, Sequence
from typing import Any

from unisono.fencing.limits import FENCING_CHALLENGES_MAX
from unisono.fencing.wire.protocol import BLOCK_BYTES, answer_challenge, begin_hash, is_signed


class Key:
    """A secret key. `name` is the label of a per-VM key, or empty for the shared key."""

    __slots__ = ("_hash_states", "name", "secret")

    def __init__(self, name: str, secret: bytes) -> None:
        self.name = name
        self.secret = secret
        self._hash_states: dict[int, Any] = {}
        """Keyed hash state by hash type. It is cached because a forged request tries every key."""

    def begin(self, hash_type: int, secret: bytes) -> Any:
        """Return a copy of the cached `begin_hash` state for this key."""
        if hash_type not in self._hash_states:
            self._hash_states[hash_type] = begin_hash(hash_type, secret)
        return self._hash_states[hash_type].copy()


class KeyRing:
    """The keys accepted by one listener."""

    __slots__ = ("_keys",)

    def __init__(self, keys: Sequence[Key]) -> None:
        self._keys = tuple(keys)

    def __len__(self) -> int:
        return len(self._keys)

    @property
    def secrets(self) -> list[bytes]:
        """The secrets, starting with the shared key if there is one."""
        return [key.secret for key in self._keys]

    def signer(self, data: bytes, hash_type_min: int) -> Key | None:
        """Return the key that signed the request with a sufficient hash, or None.

        If unsigned requests are allowed, they match the first shared key.
        """
        is_unsigned = data[1] == 0  # must not be attributed to a per-VM key
        for key in self._keys:
            if is_unsigned and key.name:
                continue
            if is_signed(data, key.secret, hash_type_min, key.begin):
                return key
        return None


class Challenges:
    """Issues challenges and remembers recent ones to detect reflection."""

    __slots__ = ("_issued", "_random")

    def __init__(self, random: Callable[[int], bytes]) -> None:
        """Use `random(n)` as the source of n cryptographically secure bytes."""
        self._random = random
        self._issued: dict[bytes, None] = {}

    def issue(self) -> bytes:
        """Return a new challenge for one connection."""
        challenge = self._random(BLOCK_BYTES)
        self._issued[challenge] = None
        if len(self._issued) > FENCING_CHALLENGES_MAX:
            del self._issued[next(iter(self._issued))]
        return challenge

    def answer(self, hash_type: int, key: Key, challenge: bytes) -> bytes | None:
        """Return the response to an agent's challenge, or None if it is one that we issued."""
        if challenge in self._issued:
            return None
        return answer_challenge(hash_type, key.secret, challenge)
