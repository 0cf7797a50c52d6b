"""Per-key versions, which let a `Dict` or `Set` merge the changes of two partitions.

This is the observed-remove set of Bieniusa et al., "An Optimized Conflict-free Replicated Set"
(2012), with a multi-value register per key, as in Almeida, Shoker and Baquero, "Delta State
Replicated Data Types" (2018).

Each write is tagged with a *dot*: its writer, that writer's request number, and the view that
executed it. A replica remembers which dots it has seen. That also serves as the tombstone of every
deleted or overwritten value: if the replica has seen a dot that it does not hold, that write has
been superseded. Deletions therefore take no space. A view executes a writer's requests in order and
without gaps, so one range of numbers for each writer and view is enough.

The view is part of the dot because the algorithms assume that each event happens once. A request
that is in flight when a partition begins may be executed on one side, and retried in a later view
on the other, in another order relative to other requests. The retry is a new event, which
supersedes the earlier attempts. Only a later event can thus supersede an earlier one, and no two
writes can cancel each other.

Concurrent writes to one key are all kept until a later write or deletion supersedes them; dropping
the losers early would make the merge non-associative. Readers see the one with the latest
timestamp. Clocks only choose among concurrent writes and never decide what is concurrent.
"""

from collections.abc import Iterable
from hashlib import blake2b
from struct import Struct
from typing import Any, Final, Self

from unisono.replicated._log.protocol.log import ViewRecord
from unisono.replicated._state.plain_values import decode, encode, pack
from unisono.replicated._state.replicated_object import Replicated

_WRITER_BYTES: Final = 12
_VERSION: Final = Struct(f">Q{_WRITER_BYTES}sQ")
"""A timestamp, a writer and a request number. Big-endian, so that versions sort by time.

The view number follows, in as few bytes as it needs.
"""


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
        """The highest request number of each writer."""
        self._seen_by_view: dict[bytes, dict[int, tuple[int, int]]] = {}
        """The first and last request number of each writer, in each view other than 0."""
        self._view = 0
        """The number of the current view, or 0 if the object was created in it."""

    def _on_view(self, index: int, view: ViewRecord) -> None:  # an override
        if self._is_mergeable:
            self._view = view.number

    def _record_writes(self, keys: Iterable[Any]) -> None:
        context = self._context
        writer = blake2b(context.writer_name.encode(), digest_size=_WRITER_BYTES).digest()
        version = _VERSION.pack(context.time_ns % 2**64, writer, context.number)
        if view := self._view:
            version += view.to_bytes((view.bit_length() + 7) // 8)
            self._extend_range(writer, view, context.number, context.number)
        for key in keys:
            self._versions[key] = version
            self._siblings.pop(key, None)
        self._seen[writer] = context.number

    def _extend_range(self, writer: bytes, view: int, first: int, last: int) -> None:
        if writer not in self._seen_by_view:
            self._seen_by_view[writer] = {}
        ranges = self._seen_by_view[writer]
        low, high = ranges.get(view, (first, last))
        ranges[view] = min(low, first), max(high, last)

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
        for writer, number in other._seen.items():
            self._seen[writer] = max(number, self._seen.get(writer, 0))
        for writer, ranges in other._seen_by_view.items():
            for view, (first, last) in ranges.items():
                self._extend_range(writer, view, first, last)
        self._view = max(self._view, other._view)

    def _merge_writes(
        self, ours: dict[bytes, Any], other: Self, theirs: dict[bytes, Any]
    ) -> dict[bytes, Any]:
        """Return the writes to one key that neither replica has superseded."""
        writes = {version: ours[version] for version in ours if not other._has_seen(version)}
        for version, value in theirs.items():
            if version in ours:  # at level 1, attempts with different effects had the same dot
                writes[version] = max(value, ours[version], key=lambda each: encode(pack(each)))
            elif not self._has_seen(version):
                writes[version] = value
        return writes

    def _has_seen(self, version: bytes) -> bool:
        """Return True if this replica has seen a write, or a later attempt at the same request."""
        _, writer, number = _VERSION.unpack_from(version)
        if written_in := int.from_bytes(version[_VERSION.size :]):
            ranges = self._seen_by_view.get(writer, {}).items()
            return any(view >= written_in and low <= number <= high for view, (low, high) in ranges)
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
