"""The revisions of a `Dict`, and the bounded history of its changes from which watches read.

Each change takes the next revision and adds one encoded *group* of events. The oldest groups are
*compacted* away when the history outgrows its limit, and a watch that still needs them fails.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, groupby
from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import Compacted
from unisono.store.limits import IMAGE_RECORD_BYTES, WATCH_HISTORY_BYTES_MAX
from unisono.store.state.containers import containers
from unisono.store.state.tracked_values import Collection, Journal, Tracked
from unisono.store.wire.calls import EventKind, RawEvent
from unisono.store.wire.keys import Selection, StoredKey, has_prefix
from unisono.store.wire.plain_values import decode_unchecked, encode

FIRST_REVISION: Final = 1
"""The revision of a `Dict` that has never changed. 0 is reserved for keys that are missing."""
_GROUP_HEAD: Final = Struct(">QH")
"""The start of an encoded group: its last revision, and its number of revisions."""
_GROUP_OVERHEAD_BYTES: Final = 112
_GROUPS_TRIMMED_MAX: Final = 4_096


class EventGroup(NamedTuple):
    """The events of one revision, or of a run of `put` commands with a revision each."""

    first: int
    last: int
    """Its revisions. If they differ, each of `keys` has its own."""
    size: int
    """What it counts against the limit of the history, in bytes."""
    removal: EventKind
    """The kind of event that each of `removed` has."""
    removed: list[StoredKey]
    keys: list[StoredKey]
    """The keys that were set to `values`."""
    values: list[bytes]

    def select(self, keys: Selection, after: int) -> list[RawEvent]:
        """Return the events of some keys that follow revision `after`, in order."""
        events = [
            RawEvent(self.removal, key, None, self.first)
            for key in self.removed
            if self.first > after and _is_selected(key, keys)
        ]
        step = 1 if self.last > self.first else 0
        for number, (key, value) in enumerate(zip(self.keys, self.values, strict=True)):
            revision = self.first + step * number
            if revision > after and _is_selected(key, keys):
                events.append(RawEvent("put", key, value, revision))
        return events


def _is_selected(key: StoredKey, keys: Selection) -> bool:
    return has_prefix(key, keys) if isinstance(keys, str) else key == keys.key


class WatchHistory(Tracked):
    """The part of a `Dict` that numbers and remembers its changes.

    Revisions are consecutive, and start from the log's `token_base`. That grows whenever log
    entries may have been lost, so revisions skip those that may have been handed out.
    """

    # `empty_objects` explains these. They enter the image only at its format level.
    first_revision = FIRST_REVISION
    """The revision before the first change."""
    earliest = FIRST_REVISION
    """The lowest revision from which a watch may begin as if from `first_revision`."""
    has_predecessor = False
    """Whether a watch from `FIRST_REVISION` may have missed an earlier `Dict` with this name."""
    vacated_in = 0
    """The turn in which the `Dict` last became vacant."""

    def __init__(self, journal: Journal, floor: int) -> None:
        super().__init__(journal)
        self.revision = FIRST_REVISION
        self._groups = _Groups()
        """The events from revision `_compacted + 1` without gaps."""
        self.size_bytes = 0
        self._compacted = FIRST_REVISION
        """The latest revision whose events are no longer known."""
        self._has_all_events = True
        """Whether the history goes back to `first_revision`."""
        self._floor = floor
        """A number above the revisions of all objects that were deleted before this one began."""

    def begin_at(self, revision: int, earliest: int, *, has_predecessor: bool) -> None:
        """Replace the first revision of a history that has no changes."""
        vars(self).update(revision=revision, _compacted=revision, first_revision=revision)
        vars(self).update(earliest=earliest, has_predecessor=has_predecessor)

    def skip_lost_revisions(self, token_base: int) -> None:
        """Continue above the revisions that lost entries or deleted objects may have used."""
        base = max(token_base, self._floor)
        if base > self.revision:
            is_new = self.revision == self.first_revision
            self.discard(base)
            self._has_all_events = is_new

    def discard(self, revision: int) -> None:
        """Discard all events, and continue from `revision`."""
        self.revision = revision
        self._compacted = revision
        self._groups = _Groups()
        self.size_bytes = 0
        self._has_all_events = False

    def next_revision(self, token_base: int) -> int:
        """Return the revision that the next call of `record` starts with."""
        return max(self.revision, token_base, self._floor) + 1

    def record(
        self,
        token_base: int,
        *,
        keys: list[StoredKey],
        values: list[bytes],
        removed: Sequence[StoredKey] | None = None,
        removal: EventKind = "delete",
        span: int = 1,
    ) -> None:
        """Add an `EventGroup` that takes `span` revisions. The command must not fail afterwards."""
        if token_base > self.revision or self._floor > self.revision:
            self.skip_lost_revisions(token_base)
        # The stored bytes tell an empty list from an empty tuple, so `removed` is kept as it is.
        events = removal, [] if removed is None else removed, keys, values
        group = _GROUP_HEAD.pack(self.revision + span, span) + encode(events)
        self._groups.items.append(group)
        fields = self.__dict__  # no undo records are needed
        fields["revision"] += span
        fields["size_bytes"] += len(group) + _GROUP_OVERHEAD_BYTES
        if self.size_bytes > WATCH_HISTORY_BYTES_MAX:
            self._trim()

    def _trim(self) -> None:
        """Discard old groups, and an eighth more than necessary. The last one always remains."""
        groups = self._groups.items
        size = self.size_bytes
        count = 0
        for group in groups[: min(len(groups) - 1, _GROUPS_TRIMMED_MAX)]:
            if size <= WATCH_HISTORY_BYTES_MAX - WATCH_HISTORY_BYTES_MAX // 8:
                break
            size -= len(group) + _GROUP_OVERHEAD_BYTES
            count += 1
        if count:
            self._compacted, _ = _GROUP_HEAD.unpack_from(groups[count - 1])
            self.size_bytes = size
            self._has_all_events = False
            del groups[:count]

    def is_compacted(self, after: int) -> bool:
        """Return True if some of the events that follow revision `after` are no longer known."""
        if after > self.revision:  # the cluster has lost the state that the caller has seen
            return True
        is_start = self.earliest <= after <= self.first_revision or (
            after <= FIRST_REVISION and not self.has_predecessor
        )
        return after < self._compacted and not (is_start and self._has_all_events)

    def require(self, after: int) -> None:
        """Raise Compacted unless all events that follow revision `after` are known."""
        if self.is_compacted(after):
            raise Compacted(
                f"the changes after revision {after} are no longer available (the history goes "
                f"from {self._compacted} to {self.revision}): read the keys, and watch again"
            )

    def read_group(self, after: int) -> EventGroup:
        """Return the group with the first event after revision `after`, which must be known."""
        groups = self._groups.items
        group = groups[bisect_right(groups, _GROUP_HEAD.pack(after + 1, 0))]
        last, span = _GROUP_HEAD.unpack_from(group)
        events = decode_unchecked(memoryview(group)[_GROUP_HEAD.size :])
        return EventGroup(last - span + 1, last, len(group) + _GROUP_OVERHEAD_BYTES, *events)


class _Groups(Collection):
    """Encoded event groups, oldest first. They are few enough to be copied for an image."""

    def __init__(self) -> None:
        self.items: list[bytes] = containers.get().new_history()

    def __len__(self) -> int:
        return len(self.items)

    def snapshot(self, *labels: object) -> Iterator[bytes]:
        items = self.items[:]
        sized = zip(accumulate(map(len, items)), items, strict=True)
        runs = groupby(sized, lambda each: each[0] // IMAGE_RECORD_BYTES)
        return (encode([*labels, [group for _, group in run]]) for _, run in runs)

    def load(self, entries: list[bytes], *fields: object) -> None:
        self.items.extend(entries)
