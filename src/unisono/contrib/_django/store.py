"""Django's cache operations on a blocking `Dict`.

Integers are stored as they are, so that the cluster can increment them. Everything else is pickled
here and is a byte string to the members.
"""

from __future__ import annotations

import pickle
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from unisono import blocking, replicated

_NATIVE_INTEGERS: Final = range(-(2**63), 2**63)
_CULLED_KEYS_MAX: Final = 1_000
"""Number of keys deleted per command. Keys of Django's recommended length then take 250 kB."""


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


@dataclass(frozen=True, slots=True)
class Store:
    """A view of a dict as a cache of encoded values.

    A `ttl` is in seconds and may be infinite. If it is not positive, the key expires immediately.
    """

    entries: Any
    entries_max: int
    cull_frequency: int
    allows_stale_reads: bool = False

    def read(self, keys: Iterable[str]) -> dict[str, int | bytes]:
        """Return the keys that exist and their values, all as of the same moment."""
        entries = self.entries
        if not self.allows_stale_reads:
            entries.latest()
        # No command is applied while `until` evaluates its condition.
        found: dict[str, int | bytes]
        (found,) = entries.until(lambda: [{key: entries[key] for key in keys if key in entries}])
        return found

    def write(self, values: Mapping[str, int | bytes], ttl: float) -> None:
        """Set all keys atomically."""
        if ttl <= 0:
            self.delete(values)
        elif values:
            self._make_room(values)
            puts = {key: replicated.Put(value, ttl=ttl) for key, value in values.items()}
            self.entries.transaction(put=puts)

    def add(self, key: str, value: int | bytes, ttl: float) -> bool:
        """Set `key` if it is absent, and return whether it was."""
        if ttl <= 0:
            return key not in self.entries.latest()
        self._make_room([key])
        return self.entries.compare_and_set(key, value, revision=0, ttl=ttl) is not None

    def touch(self, key: str, ttl: float) -> bool:
        """Change the expiry of `key`, and return whether it existed."""
        return bool(self.entries.delete(key) if ttl <= 0 else self.entries.expire(key, ttl))

    def increment(self, key: str, amount: Any) -> Any:
        """Atomically add `amount` to a value and return the sum. The key keeps its expiry.

        Raises:
            KeyError: If the key does not exist.
        """
        if type(amount) is int and amount in _NATIVE_INTEGERS:
            with suppress(blocking.UsageError):  # the value is pickled
                return self.entries.increment(key, amount)
        while True:  # only this process can add to a pickled value; the caller's deadline ends this
            entry = self.entries.latest().entry(key)
            if entry is None:
                raise KeyError(key)
            total = decode(entry.value) + amount
            if self.entries.compare_and_set(key, encode(total), revision=entry.revision):
                return total

    def delete(self, keys: Collection[str]) -> None:
        """Delete all keys atomically."""
        if keys:
            self.entries.transaction(delete=[*keys])

    def _make_room(self, keys: Collection[str]) -> None:
        """Delete the least recently written entries if adding `keys` would exceed the limit.

        Concurrent writers choose the same entries, so they do not multiply the loss.
        """
        entries = self.entries
        if len(entries) + len(keys) <= self.entries_max:
            return
        added = sum(key not in entries for key in keys)
        if not added or len(entries) + added <= self.entries_max:
            return
        if not self.cull_frequency:
            entries.delete_prefix("")
            return
        oldest = sorted(entries.prefix(""), key=lambda entry: entry.revision)
        count = max(len(oldest) // self.cull_frequency, len(oldest) + added - self.entries_max)
        kept = set(keys)
        culled = [entry.key for entry in oldest if entry.key not in kept][:count]
        for start in range(0, len(culled), _CULLED_KEYS_MAX):
            self.delete(culled[start : start + _CULLED_KEYS_MAX])
