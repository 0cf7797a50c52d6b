"""Django's cache operations on a blocking `Dict`.

Integers are stored as they are, so that the cluster can increment them. Everything else is pickled
here and is a byte string to the members.
"""

from __future__ import annotations

import pickle
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple

from unisono import blocking

_NATIVE_INTEGERS: Final = range(-(2**63), 2**63)
_CULLED_KEYS_MAX: Final = 1_000
"""Number of keys deleted per command. Keys of Django's recommended length then take 250 kB."""
_LIMITS_SECONDS: Final = 60.0
"""How often a writer sets the limits again, since the cluster may have restarted without them."""


def encode(value: object) -> int | bytes:
    """Return the form in which `value` is stored."""
    if type(value) is int and value in _NATIVE_INTEGERS:
        return value
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def decode(stored: int | bytes) -> Any:
    """Reverse `encode`."""
    if isinstance(stored, int):
        return stored
    return pickle.loads(stored)  # noqa: S301  # Django's cache API promises any picklable value


class Limits(NamedTuple):
    """The sizes above which entries are evicted. None means no limit."""

    entries_max: int | None = None
    bytes_max: int | None = None
    cull_frequency: int = 3
    """One in this many entries goes when `entries_max` is reached, or all of them if it is 0."""


class Store:
    """A view of a dict as a cache of encoded values.

    A `ttl` is in seconds and may be infinite. If it is not positive, the key expires immediately.
    """

    def __init__(self, entries: blocking.Dict[str, int | bytes], limits: Limits) -> None:
        self.entries = entries
        self._limits = limits
        self._limited_at = -inf

    def write(self, values: Mapping[str, int | bytes], ttl: float) -> None:
        """Set all keys atomically."""
        if ttl <= 0:
            self.delete(values)
        elif values:
            self._make_room(values)
            puts = {key: blocking.Put(value, ttl=ttl) for key, value in values.items()}
            self.entries.transaction(put=puts)

    def add(self, key: str, value: int | bytes, ttl: float) -> bool:
        """Set `key` if it is absent, and return whether it was."""
        if ttl <= 0:
            return not self.entries.contains(key)
        self._make_room([key])
        return self.entries.set(key, value, if_revision=0, ttl=ttl) is not None

    def touch(self, key: str, ttl: float) -> bool:
        """Change the expiry of `key`, and return whether it existed."""
        return self.entries.delete(key) if ttl <= 0 else self.entries.expire(key, ttl)

    def increment(self, key: str, amount: Any) -> Any:
        """Atomically add `amount` to a value and return the sum. The key keeps its expiry.

        Raises:
            KeyError: If the key does not exist.
        """
        if type(amount) is int and amount in _NATIVE_INTEGERS:
            with suppress(blocking.UsageError):  # the value is pickled
                return self.entries.increment(key, amount, create=False)
        while True:  # only this process can add to a pickled value; the caller's deadline ends this
            entry = self.entries.entry(key)
            if entry is None:
                raise KeyError(key)
            total = decode(entry.value) + amount
            if self.entries.set(key, encode(total), if_revision=entry.revision):
                return total

    def delete(self, keys: Collection[str]) -> None:
        """Delete all keys atomically."""
        if keys:
            self.entries.transaction(delete=[*keys])

    def _make_room(self, keys: Collection[str]) -> None:
        entries_max, bytes_max, _ = self._limits
        if (now := time.monotonic()) - self._limited_at >= _LIMITS_SECONDS:
            self.entries.set_limits(bytes_max=bytes_max, evict=True)
            self._limited_at = now
        if entries_max is not None and self.entries.count() + len(keys) > entries_max:
            self._cull({*keys}, entries_max)

    def _cull(self, kept: set[str], entries_max: int) -> None:
        """Delete the least recently written entries if adding `kept` would exceed the limit.

        Concurrent writers choose the same entries, so they do not multiply the loss.
        """
        if not (added := len(kept) - len(self.entries.get_many(kept))):
            return
        oldest = sorted((entry.revision, entry.key) for entry in self.entries.entries())
        if (excess := len(oldest) + added - entries_max) <= 0:
            return
        count = max(len(oldest) // (self._limits.cull_frequency or 1), excess)
        culled = [key for _, key in oldest if key not in kept][:count]
        for start in range(0, len(culled), _CULLED_KEYS_MAX):
            self.delete(culled[start : start + _CULLED_KEYS_MAX])
