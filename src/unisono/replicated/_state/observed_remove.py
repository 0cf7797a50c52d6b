"""Per-key versions, which let a `Dict` or `Set` merge the changes of two partitions.

This is the observed-remove set of Bieniusa et al., "An Optimized Conflict-free Replicated Set"
(2012), with a multi-value register per key, as in Almeida, Shoker and Baquero, "Delta State
Replicated Data Types" (2018).

Each write is tagged with a *dot*: its writer and that writer's request number. A version vector
holds the highest number seen from each writer. The vector also serves as the tombstone of every
deleted or overwritten value: if it covers a dot that the replica does not hold, that write has been
superseded. Deletions therefore take no space. The vector has one entry for each time that a process
has opened the object and written to it.

Every log executes a writer's requests in order and without gaps, which the vector relies on. A
request that is in flight when a partition begins may be executed on both sides. It has the same
dot on both, so the merge counts it once. Two such writes to one key may be executed in opposite
orders, which the published algorithms exclude: each has then superseded the other. The merge
recognises this, unless both writes have since been through other merges, and keeps the later one.

Concurrent writes to one key are all kept until a later write or deletion supersedes them; dropping
the losers early would make the merge non-associative. Readers see the one with the latest
timestamp. Clocks only choose among concurrent writes and never decide what is concurrent.
"""

from collections.abc import Iterable
from hashlib import blake2b
from struct import Struct
from typing import Any, Final, Self

from unisono.replicated._state.plain_values import decode, encode, pack
from unisono.replicated._state.replicated_object import Replicated

_WRITER_BYTES: Final = 12
_VERSION: Final = Struct(f">Q{_WRITER_BYTES}sQ")
"""A timestamp, a writer and a request number. Big-endian, so that versions sort by time."""


class ObservedRemoveMap(Replicated):
    """The base class of collections that keep a version per key under `writes="always"`.

    If `_is_mergeable` is true, a command must call `_record_writes` or `_record_removals` for the
    keys that it changes in `_items`. Other objects store no versions.
    """

    _is_mergeable = False

    def __init__(self) -> None:
        self._items: dict[Any, Any] = {}

    def _enable_merging(self) -> None:
        self._is_mergeable = True
        self._versions: dict[Any, bytes] = {}
        """The version of each value in `_items`."""
        self._siblings: dict[Any, dict[bytes, bytes]] = {}
        """The concurrent writes that lost to the value in `_items`, by key and version.

        Their values are encoded, because they would otherwise be nested one level deeper.
        """
        self._seen: dict[bytes, int] = {}
        """The version vector."""
        self._merged: dict[bytes, int] = {}
        """A vector that covers the writes which only one side of some merge had seen.

        Any other value was written after all the writes to its key that this replica has seen.
        """

    def _record_writes(self, keys: Iterable[Any]) -> None:
        context = self._context
        writer = blake2b(context.writer_name.encode(), digest_size=_WRITER_BYTES).digest()
        version = _VERSION.pack(context.time_ns % 2**64, writer, context.number)
        for key in keys:
            self._versions[key] = version
            self._siblings.pop(key, None)
        self._seen[writer] = context.number

    def _record_removals(self, keys: Iterable[Any]) -> None:
        for key in keys:
            self._versions.pop(key, None)
            self._siblings.pop(key, None)

    def _remove(self, key: Any) -> bool:
        if key not in self._items:
            return False
        del self._items[key]
        if self._is_mergeable:
            self._record_removals([key])
        return True

    def _remove_all(self) -> None:
        self._items = {}
        if self._is_mergeable:
            self._versions, self._siblings = {}, {}

    def merge(self, other: Self) -> None:
        """Absorb another partition's changes. Called automatically when partitions merge.

        Args:
            other: The other partition's replica.
        """
        for key in {**self._versions, **other._versions}:
            ours, theirs = self._get_writes(key), other._get_writes(key)
            if ours != theirs:
                self._set_writes(key, self._merge_writes(ours, other, theirs))
        for writer in {**self._seen, **other._seen}:
            low, high = sorted([self._seen.get(writer, 0), other._seen.get(writer, 0)])
            earlier = max(self._merged.get(writer, 0), other._merged.get(writer, 0))
            self._seen[writer] = high
            if merged := high if low < high else earlier:
                self._merged[writer] = merged

    def _merge_writes(
        self, ours: dict[bytes, Any], other: Self, theirs: dict[bytes, Any]
    ) -> dict[bytes, Any]:
        """Return the writes to one key that neither replica has superseded."""
        writes = {version: ours[version] for version in ours if not other._has_seen(version)}
        for version, value in theirs.items():
            if version in ours:  # a conditional request can have different effects on each side
                writes[version] = max(value, ours[version], key=lambda each: encode(pack(each)))
            elif not self._has_seen(version):
                writes[version] = value
        is_mutual = ours and theirs and not writes
        if is_mutual and not (self._were_merged(ours) and other._were_merged(theirs)):
            latest = max(*ours, *theirs)
            return {latest: (ours | theirs)[latest]}
        return writes

    def _were_merged(self, versions: Iterable[bytes]) -> bool:
        dots = map(_VERSION.unpack, versions)
        return all(number <= self._merged.get(writer, 0) for _, writer, number in dots)

    def _has_seen(self, version: bytes) -> bool:
        _, writer, number = _VERSION.unpack(version)
        return bool(number <= self._seen.get(writer, 0))

    def _get_writes(self, key: Any) -> dict[bytes, Any]:
        if key not in self._versions:
            return {}
        writes = {self._versions[key]: self._items[key]}
        for version, encoded in self._siblings.get(key, {}).items():
            writes[version] = decode(encoded)
        return writes

    def _set_writes(self, key: Any, writes: dict[bytes, Any]) -> None:
        if not writes:
            self._remove(key)
            return
        *losers, winner = sorted(writes)
        self._items[key], self._versions[key] = writes[winner], winner
        if losers:
            self._siblings[key] = {version: encode(pack(writes[version])) for version in losers}
        else:
            self._siblings.pop(key, None)
