"""Renewal of this node's sender key.

A new key takes over once all live peers have acknowledged it, or after two seconds. The old key is
then erased. Compare Signal's sender keys and WireGuard's rekeying.
"""

from collections.abc import Callable
from typing import Final

from unisono._base.crypto import KEY_BYTES
from unisono._base.ids import SECOND, Nanos, NodeId
from unisono.engine.net.ust.sender_keys import Cipher, OwnKey

LIFETIME_NS: Final = 3_600 * SECOND
"""The age at which a sender key is replaced, which provides forward secrecy."""
SWITCH_NS: Final = 2 * SECOND
"""The longest time that the old key stays in use while acknowledgements are missing."""


class KeyEpochs:
    """This node's current sender key and at most one successor."""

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
        self._renew_at = Nanos(now + LIFETIME_NS)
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
        self._switch_at = Nanos(now + SWITCH_NS)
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
        self._renew_at = Nanos(now + LIFETIME_NS)
        return True
