"""Distribution of our sender keys to one peer, repeated until each is acknowledged."""

from collections.abc import Sequence
from typing import Final

from unisono._base.ids import MS, Nanos
from unisono.engine.net.ust.key_epochs import SWITCH_NS
from unisono.engine.net.ust.sender_keys import OwnKey
from unisono.engine.net.ust.wire.records import Key
from unisono.engine.scaling import stretch

KEY_RETRY_NS: Final = 100 * MS
FIRST_RETRY_NS_MAX: Final = SWITCH_NS * 3 // 4
"""A large cluster retries once before a new key is used, and then backs off."""
KEY_LIFETIME_MS: Final = 3_600_000


class KeyDistribution:
    """Tracks which of our sender keys one peer has acknowledged."""

    __slots__ = ("_acknowledged", "_confirmed", "_keys", "_offered_at", "retry_at")

    def __init__(self) -> None:
        self._keys: Sequence[OwnKey] = ()
        self._acknowledged: set[int] = set()
        self._confirmed: set[int] = set()
        """The generations acknowledged since the current session began."""
        self._offered_at = Nanos(0)
        """When the current series of retries began."""
        self.retry_at: Nanos | None = None
        """When to resend the unacknowledged keys, or None."""

    def share(self, keys: Sequence[OwnKey]) -> None:
        """Set the keys that the peer needs, and forget acknowledgements of any others."""
        self._keys = keys
        self._acknowledged &= {key.generation for key in keys}
        self._confirmed &= self._acknowledged

    def has(self, generation: int) -> bool:
        """Return True if the peer has acknowledged the key of this generation."""
        return generation in self._acknowledged

    def on_ack(self, generation: int) -> None:
        """Record the peer's acknowledgement of a key."""
        if any(key.generation == generation for key in self._keys):
            self._acknowledged.add(generation)
            self._confirmed.add(generation)
        if not self._unacknowledged():
            self.retry_at = None

    def requested(self, generation: int) -> list[Key]:
        """Return a requested key without changing state, since forgeries can cause requests."""
        keys = [key for key in self._keys if key.generation == generation and key.is_shareable]
        return [_key(key) for key in keys]

    def forget(self) -> None:
        """Forget all acknowledgements, because the peer has exited or restarted."""
        self._acknowledged.clear()
        self._confirmed.clear()

    def on_new_session(self) -> None:
        """Offer the keys again, without interrupting the frames that use them.

        A peer that removed this node from its configuration and added it back has lost them.
        """
        self._confirmed.clear()

    def resume(self, now: Nanos) -> None:
        """Resend the unacknowledged keys now that the peer is reachable again."""
        self._offered_at = now
        self.retry_at = now if self._unacknowledged() else None

    def take_unacknowledged(self, node_count: int, now: Nanos) -> list[Key]:
        """Return the unacknowledged keys as records, and schedule the next retry."""
        unacknowledged = self._unacknowledged()
        if self.retry_at is None:
            self._offered_at = now
        backoff_ns = FIRST_RETRY_NS_MAX + now - self._offered_at
        retry_ns = min(stretch(KEY_RETRY_NS, node_count), backoff_ns)
        self.retry_at = Nanos(now + retry_ns) if unacknowledged else None
        return [_key(key) for key in unacknowledged]

    def _unacknowledged(self) -> list[OwnKey]:
        return [
            key for key in self._keys if key.is_shareable and key.generation not in self._confirmed
        ]


def _key(key: OwnKey) -> Key:
    return Key(key.generation, key.secret, key.next_counter, KEY_LIFETIME_MS)
