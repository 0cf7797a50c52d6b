"""Values and batches that exceed one command, for Django's cache and for Celery.

A large value is stored as immutable chunks under a random name, and its key holds a *reference*
to them, as in shadow paging (Lorie, "Physical Integrity in a Large Segmented Database", 1977):

* Chunks are uploaded under a lease, so those of a writer that dies or gives up are removed.
  Until the next step, they count against the quota, but neither cause nor suffer evictions.
* One transaction stores the reference, gives the chunks the key's TTL and deletes those of the
  previous value. A reader therefore never mixes two values, and no chunk outlives its key.
* The *marker* `(key,)` repeats the reference. A writer first assumes that there is none, and lets
  the members check that, so that a small value takes a single round trip.

Only markers and chunks have tuples as keys, and only references are strings.
"""

import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import Any, Final, TypeAlias, TypeVar
from uuid import uuid4

from unisono import blocking
from unisono.store.wire.keys import UNMET

T = TypeVar("T")
Value: TypeAlias = bytes | int

CHUNK_BYTES: Final = 512 * 1024
"""The largest value that is stored in one piece, which is half of a command."""
BATCH_BYTES: Final = 900_000
_BATCH_KEYS: Final = 2_000
"""The number of keys to which one transaction can give a TTL."""
_UPLOAD_LEASE_SECONDS: Final = 10.0
_LEVEL_CHECK_SECONDS: Final = 60.0


class ValueTooLarge(blocking.QuotaExceeded):
    """A value would not fit into an empty store either, so waiting for room cannot help."""


class LargeValues:
    """A view of a `Dict` whose values may have any size. A `ttl` is in seconds, or infinite.

    An operation is repeated only if another client has changed its key in the meantime.
    """

    def __init__(self, cluster: blocking.Cluster, name: str) -> None:
        self.cluster = cluster
        self._batch_bytes = BATCH_BYTES
        self._level_check_at = -inf
        self.entries: blocking.Dict[Any, Any] = cluster.open(name, blocking.Dict)

    # -- values under a key ------------------------------------------------------------------------

    def get(self, key: str) -> Any:
        """Return the value of `key`, or None if it is missing."""
        return self.resolve(key, self._read([key]).get(key))

    def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Return those of `keys` that exist, with their values."""
        found = {key: self.resolve(key, stored) for key, stored in self._read([*keys]).items()}
        return {key: value for key, value in found.items() if value is not None}

    def resolve(self, key: str, stored: Value | str | None) -> Value | None:
        """Return the value for what was read from `key`, or a later one if it has been replaced."""
        while isinstance(stored, str):
            if (data := self.load(stored)) is not None:
                return data
            previous, stored = stored, self.entries.get(key)
            if stored == previous:  # it is about to expire or to be evicted
                return None
        return stored

    def set(
        self, key: str, value: Value, ttl: float = inf, *, if_revision: int | None = None
    ) -> bool:
        """Store a value. Return False if `if_revision` does not match, or `clear` intervened."""
        required = {} if if_revision is None else {key: if_revision}
        if isinstance(value, int) or len(value) <= CHUNK_BYTES:
            if if_revision == 0:  # a missing key has no chunks to replace
                return bool(self.entries.set(key, value, ttl=ttl, if_revision=0))
            if if_revision is None and self._amend({key: value}, ttl) is not None:
                return True
            return self._replace([key], {key: blocking.Put(value, ttl)}, required, {})
        with self.upload(value) as (reference, chunks):
            puts = dict.fromkeys([key, (key,)], blocking.Put(reference, ttl))
            return self._replace([key], puts, required | chunks, dict.fromkeys(chunks, ttl))

    def set_many(self, values: Mapping[str, Value], ttl: float = inf) -> int | None:
        """Store several values. That is atomic if they fit into one command.

        Return the number of values that the `Dict` then has, if the members have told it.
        """
        sizes, count = {key: measure(value) for key, value in values.items()}, None
        for key in values:
            if sizes[key] > CHUNK_BYTES:
                del sizes[key]
                self.set(key, values[key], ttl)
        for keys in split_batch(sizes, self._batch_bytes):
            if (count := self._amend({key: values[key] for key in keys}, ttl)) is None:
                self._replace(keys, {key: blocking.Put(values[key], ttl) for key in keys}, {}, {})
        return count

    def expire(self, key: str, ttl: float) -> bool:
        """Replace the TTL of `key`, and return whether it exists."""
        return self._change(key, None, ttl, lambda parts: {"expire": dict.fromkeys(parts, ttl)})

    def delete(self, key: str) -> bool:
        """Delete `key`, and return whether it existed."""
        return self._change(key, None, None, lambda parts: {"delete": parts})

    def overwrite(self, key: str, value: Value, ttl: float) -> bool:
        """Store a value of at most `CHUNK_BYTES` if `key` exists, and return whether it did."""
        put = {key: blocking.Put(value, ttl)}
        return self._change(key, value, ttl, lambda parts: {"put": put, "delete": parts[1:]})

    def delete_many(self, keys: Iterable[str]) -> None:
        """Delete several keys. That is atomic if they fit into one command."""
        for batch in split_batch(dict.fromkeys(keys, 0)):
            if self._amend(dict.fromkeys(batch), None) is None:
                self._replace(batch, {}, {}, {})

    def _read(self, keys: list[Any]) -> dict[Any, Any]:
        return self.entries.get_many(keys)

    def _amend(
        self, values: Mapping[str, Value | None], ttl: float | None, exists: bool | None = None
    ) -> int | None:
        """Call `Dict._amend`. None means that the change needs a transaction instead."""
        return self._try_level_6(partial(self.entries._amend, values, ttl, exists))

    def _change(
        self,
        key: str,
        value: Value | None,
        ttl: float | None,
        plan: Callable[[list[Any]], dict[str, Any]],
    ) -> bool:
        """If `key` exists, amend it or else commit what `plan` returns for its parts."""
        if (count := self._amend({key: value}, ttl, exists=True)) is not None:
            return count != UNMET
        entries, revision = self.entries, None
        while revision is None and (entry := entries.entry(key)):
            changes = plan(list_parts(key, entry.value))
            revision = entries.transaction(require={key: entry.revision}, **changes)
        return bool(revision)

    def _try_level_6(self, call: Callable[[], T]) -> T | None:
        """Return None if the cluster refuses a call, and then leave it alone for a while.

        If the cause was not the format level, the caller's longer way meets the same error.
        """
        if (now := time.monotonic()) >= self._level_check_at:
            try:
                return call()
            except blocking.UsageError:
                self._level_check_at = now + _LEVEL_CHECK_SECONDS
        return None

    def _replace(
        self,
        keys: Collection[str],
        puts: Mapping[Any, Any],
        required: dict[Any, int],
        ttls: Mapping[Any, float],
    ) -> bool:
        """Atomically delete all parts of `keys` and apply `puts`, unless `required` fails."""
        entries, absent = self.entries, {(key,): 0 for key in keys}
        markers: list[blocking.Entry[Any, str]] = []
        while True:
            old = [*keys, *(part for x in markers for part in list_parts(x.key[0], x.value))]
            if entries.transaction(
                require=required | absent | {each.key: each.revision for each in markers},
                put=puts,
                delete=[part for part in old if part not in puts],
                expire=ttls,
            ):
                return True
            if required and not entries.transaction(require=required):
                return False
            markers = [*filter(None, map(entries.entry, entries.get_many(absent)))]

    # -- values whose reference is kept elsewhere --------------------------------------------------

    @contextmanager
    def attach(self, data: bytes) -> Iterator[str]:
        """Yield a reference to `data`. If the block succeeds, it is valid until `discard`."""
        with self.upload(data) as (reference, chunks):
            yield reference
            # This fails if a reader has already discarded them, or if `upload` is about to raise.
            self.entries.transaction(require=chunks, expire=dict.fromkeys(chunks, inf))

    def load(self, reference: str) -> bytes | None:
        """Return the data of a reference, or None if it is gone."""
        keys = list_chunks(reference)
        chunks = self.entries.get_many(keys)
        return b"".join(chunks.values()) if len(chunks) == len(keys) else None

    def discard(self, reference: str) -> None:
        """Delete the data of a reference. This is idempotent."""
        self.entries.transaction(delete=list_chunks(reference))

    @contextmanager
    def upload(self, data: bytes) -> Iterator[tuple[str, dict[Any, Any]]]:
        """Yield a reference and the revisions of its chunks, which go unless they get a TTL.

        Raises:
            CommitUnknown: If the chunks may have been removed before the end of the block.
        """
        starts = range(0, len(data), CHUNK_BYTES)
        reference = f"{uuid4().hex}/{len(starts)}"
        with (
            self._checking_size(len(data)),
            self.cluster.grant_lease(_UPLOAD_LEASE_SECONDS) as lease,
        ):
            try:
                revisions = {
                    key: self.entries.set(key, data[start : start + CHUNK_BYTES], lease=lease)
                    for key, start in zip(list_chunks(reference), starts, strict=True)
                }
            except blocking.LeaseLost:
                _confirm_upload(lease)
                raise  # the caller has lost a lock, so repeating the write cannot help
            yield reference, revisions
            _confirm_upload(lease)  # in an outage, the end of the block would not report a loss

    @contextmanager
    def _checking_size(self, size: int) -> Iterator[None]:
        try:
            yield
        except blocking.QuotaExceeded as error:
            if size > (quota := self.cluster.admin.quota().bytes_max):
                problem = f"a value of {size} bytes exceeds the whole quota of {quota} bytes"
                raise ValueTooLarge(f"{problem}: raise it with `unisono admin quota`") from error
            raise


def _confirm_upload(lease: blocking.Lease) -> None:
    """Report the end of an upload's lease as an error after which callers try again."""
    try:
        lease.renew()
    except blocking.LeaseLost as error:
        raise blocking.CommitUnknown("the write of a large value has stalled") from error


def is_reference(value: Any) -> bool:
    """Return True if `value` has the form of a reference."""
    return isinstance(value, str) and bool(re.fullmatch(r"[0-9a-f]{32}/[0-9]{1,4}", value))


def measure(value: Value) -> int:
    """Return the approximate size of a value in bytes."""
    return 8 if isinstance(value, int) else len(value)


def list_parts(key: str, stored: Value | str) -> list[Any]:
    """Return all keys that a value occupies, given what is stored under `key`."""
    return [key, (key,), *list_chunks(stored)] if isinstance(stored, str) else [key]


def split_batch(sizes: Mapping[Any, int], bytes_max: int = BATCH_BYTES) -> Iterator[list[Any]]:
    """Divide keys among commands, given the sizes of their values."""
    batch, total = list[Any](), 0
    for key, value_bytes in sizes.items():
        size = value_bytes + 4 * len(ascii(key)) + 104  # a command names a key up to four times
        if batch and (len(batch) == _BATCH_KEYS or total + size > bytes_max):
            yield batch
            batch, total = [], 0
        batch.append(key)
        total += size
    if batch:
        yield batch


def list_chunks(reference: str) -> list[tuple[str, int]]:
    """Return the keys of the chunks that a reference names."""
    name, count = reference.split("/")
    return [(name, number) for number in range(int(count))]
