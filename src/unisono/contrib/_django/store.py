"""Django's cache operations on a blocking `Dict`.

Integers are stored as they are, so that the cluster can increment them. Everything else is pickled
here and is a byte string to the members.
"""

from __future__ import annotations

import logging
import pickle
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from math import inf
from threading import Timer
from typing import Any, Final, NamedTuple

from unisono import blocking
from unisono.contrib._chunks import CHUNK_BYTES, LargeValues, list_parts, measure, split_batch
from unisono.contrib._django.patterns import compile_pattern, find_prefix

_logger: Final = logging.getLogger("unisono.contrib.django")

_NATIVE_INTEGERS: Final = range(-(2**63), 2**63)
_REPORT_SECONDS: Final = 0.1
"""How long a process collects hits, which it then reports in one write."""
_VALUE_SHARE_MAX: Final = 0.75
"""The part of the cache that one value may take. A larger one would evict the entries in use."""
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


class Store(LargeValues):
    """A view of a dict as a cache of encoded values, which any thread may use.

    A `ttl` is in seconds and may be infinite. If it is not positive, the key expires immediately.

    Hits on aging entries are reported in batches, as in BP-Wrapper (Ding et al., ICDE 2009), so a
    read neither waits for a write nor fails with it.
    """

    def __init__(self, cluster: blocking.Cluster, name: str, limits: Limits) -> None:
        super().__init__(cluster, name)
        self.locks = LargeValues(cluster, f"{name}/locks")
        """They are kept apart, because evicting a lock would admit a second holder."""
        self._limits = limits
        if limits.bytes_max:  # the members refuse a command that exceeds the whole cache
            self._batch_bytes = min(self._batch_bytes, limits.bytes_max)
        self._limited_at = self._report_at = -inf
        self._hits: set[Any] = set()

    def write(self, values: Mapping[str, int | bytes], ttl: float) -> list[str]:
        """Set keys. Delete and return those whose values are too large for the cache."""
        if ttl <= 0:
            self.delete_many(values)
            return []
        if fitting := {key: value for key, value in values.items() if self._fits(value)}:
            self._make_room(fitting)
            self.set_many(fitting, ttl)
        self.delete_many(skipped := [key for key in values if key not in fitting])
        return skipped

    def add(self, key: str, value: int | bytes, ttl: float) -> bool:
        """Set `key` if it is absent, and return whether that has happened."""
        if ttl <= 0:
            return not self.entries.contains(key)
        if not self._fits(value):
            return False
        self._make_room([key])
        return self.set(key, value, ttl, if_revision=0)

    def touch(self, key: str, ttl: float) -> bool:
        """Change the expiry of `key`, and return whether it existed."""
        return self.delete(key) if ttl <= 0 else self.expire(key, ttl)

    def increment(self, key: str, amount: Any) -> Any:
        """Atomically add `amount` to a value and return the sum. The key keeps its expiry.

        Raises:
            KeyError: If the key does not exist.
        """
        if type(amount) is int and amount in _NATIVE_INTEGERS:
            with suppress(blocking.UsageError):  # the value is pickled
                return self.entries.increment(key, amount, create=False)
        while True:  # only this process can add to a pickled value
            entry = self.entries.entry(key)
            if entry is None or (stored := self.resolve(key, entry.value)) is None:
                raise KeyError(key)
            value = encode(total := decode(stored) + amount)
            if max(measure(stored), measure(value)) > CHUNK_BYTES:
                ttl = inf if entry.ttl is None else entry.ttl
                if self.set(key, value, ttl, if_revision=entry.revision):
                    return total
            elif self.entries.set(key, value, if_revision=entry.revision):
                return total

    def delete_pattern(self, pattern: str) -> int:
        """Delete the entries and locks that match a Redis pattern, and return their number."""
        count, matches = 0, compile_pattern(pattern).fullmatch
        for values in self, self.locks:
            keys = [*filter(matches, values.entries._list_strings(find_prefix(pattern)))]
            values.delete_many(keys)
            count += len(keys)
        return count

    # -- eviction ----------------------------------------------------------------------------------

    def _read(self, keys: list[Any]) -> dict[Any, Any]:
        found, aging = self.entries._get_aging(keys)
        for key in found if self._limits.entries_max else aging:  # members do not know that limit
            self._hits.update(list_parts(key, found[key]))
        if self._hits and (now := time.monotonic()) >= self._report_at:
            self._report_at = now + _REPORT_SECONDS
            with suppress(RuntimeError):  # the interpreter is exiting
                Timer(_REPORT_SECONDS, self._report_in_background).start()
        return found

    def _report_in_background(self) -> None:
        with suppress(blocking.UnisonoError):  # the keys are still aging at their next hit
            self._report_hits()

    def _report_hits(self) -> None:
        hits = self._hits.copy()
        self._hits -= hits
        for keys in split_batch(dict.fromkeys(hits, 0)):
            self.entries._use(keys)

    def _fits(self, value: int | bytes) -> bool:
        size, limit = measure(value), _VALUE_SHARE_MAX * (self._limits.bytes_max or inf)
        if size > limit:
            _logger.warning("Not caching %d bytes (maximum %d): raise MAX_BYTES", size, limit)
        return size <= limit

    def _make_room(self, keys: Collection[str]) -> None:
        self._report_hits()
        entries_max, bytes_max, _ = self._limits
        if (now := time.monotonic()) - self._limited_at >= _LIMITS_SECONDS:
            self.entries.set_limits(bytes_max=bytes_max, evict=True)
            self._limited_at = now
        if entries_max is not None and self.entries.count() + len(keys) > entries_max:
            self._cull({*keys}, entries_max)

    def _cull(self, kept: set[str], entries_max: int) -> None:
        """Delete the least recently used entries if adding `kept` would exceed the limit.

        Concurrent writers choose the same entries, so they do not multiply the loss.
        """
        if not (added := len(kept) - len(self.entries.get_many(kept))):
            return
        if len(self.entries._list_strings("")) + added <= entries_max:  # chunks do not count
            return
        oldest = sorted((x.created, x.key) for x in self.entries.entries() if type(x.key) is str)
        if (excess := len(oldest) + added - entries_max) <= 0:
            return
        count = max(len(oldest) // (self._limits.cull_frequency or 1), excess)
        self.delete_many([key for _, key in oldest if key not in kept][:count])
