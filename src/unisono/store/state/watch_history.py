"""The revisions of a `Dict`, and the bounded history from which watches read."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, groupby
from struct import Struct
from typing import Any, Final, Literal, NamedTuple

from unisono._base.errors import Compacted
from unisono.store.limits import IMAGE_RECORD_BYTES, WATCH_HISTORY_BYTES_MAX
from unisono.store.state.heap import new_block
from unisono.store.state.tracked_values import Collection, Journal, Tracked
from unisono.store.wire.keys import has_prefix
from unisono.store.wire.plain_values import decode_unchecked, encode

FIRST_REVISION: Final = 1
"""The revision of a `Dict` that has never changed. 0 is reserved for keys that are missing."""
_LAST: Final = Struct(">QH")
"""The start of an encoded group: its last revision, and its number of revisions."""
_GROUP_OVERHEAD_BYTES: Final = 112
_GROUPS_TRIMMED_MAX: Final = 4_096

Kind = Literal["put", "delete", "expire"]
RawEvent = tuple[Kind, Any, bytes | None, int]
"""A `KeyEvent` whose key and value have not been decoded."""
Events = tuple[Kind, Sequence[Any], list[Any], list[bytes]]
"""The last four fields of an `EventGroup`."""


class EventGroup(NamedTuple):
    """The events of one revision, or of a run of `set` commands with a revision each."""

    first: int
    last: int
    size: int
    removal: Kind
    removed: list[Any]
    keys: list[Any]
    values: list[bytes]

    def list_events(self) -> list[RawEvent]:
        """Return the events in order."""
        step = int(self.last > self.first)
        events: list[RawEvent] = [(self.removal, key, None, self.first) for key in self.removed]
        puts = enumerate(zip(self.keys, self.values, strict=True))
        events += [("put", key, value, self.first + step * number) for number, (key, value) in puts]
        return events

    def select(self, prefix: str, after: int) -> list[RawEvent]:
        """Return the events that follow revision `after` and whose keys start with `prefix`."""
        events = self.list_events()
        return [event for event in events if event[3] > after and has_prefix(event[1], prefix)]


class _Groups(Collection):
    """Encoded event groups, oldest first. They are few enough to be copied for an image."""

    def __init__(self) -> None:
        self.items: list[bytes] = new_block([])

    def __len__(self) -> int:
        return len(self.items)

    def snapshot(self, *labels: Any) -> Iterator[bytes]:
        items = self.items[:]
        sized = zip(accumulate(map(len, items)), items, strict=True)
        runs = groupby(sized, lambda each: each[0] // IMAGE_RECORD_BYTES)
        return (encode([*labels, [group for _, group in run]]) for _, run in runs)

    def load(self, entries: list[bytes], *fields: Any) -> None:
        self.items += entries


class WatchHistory(Tracked):
    """The part of a `Dict` that numbers and remembers its changes.

    Revisions are consecutive, and start from the log's `token_base`. That grows whenever log
    entries may have been lost, so revisions skip those that may have been handed out.
    """

    def __init__(self, journal: Journal, floor: int) -> None:
        super().__init__(journal)
        self.revision = FIRST_REVISION
        self._groups = _Groups()
        """The events from revision `_compacted + 1` without gaps."""
        self.size_bytes = 0
        self._compacted = FIRST_REVISION
        self._has_all_events = True
        """Whether the history goes back to `FIRST_REVISION`."""
        self._floor = floor
        """A number above the revisions of all objects that were deleted before this one began."""

    def follow_token_base(self, token_base: int) -> None:
        """Skip the revisions that a restore may have lost, unless there have been none."""
        if self.revision > FIRST_REVISION:
            self._skip_lost_revisions(token_base)

    def _skip_lost_revisions(self, token_base: int) -> None:
        base = max(token_base, self._floor)
        if base > self.revision:
            is_new = self.revision == FIRST_REVISION
            self.discard(base)
            self._has_all_events = is_new

    def discard(self, revision: int) -> None:
        """Discard all events, and continue from `revision`."""
        self.revision = self._compacted = revision
        self._groups, self.size_bytes, self._has_all_events = _Groups(), 0, False

    def next_revision(self, token_base: int) -> int:
        """Return the revision that the next call of `record` starts with."""
        return max(self.revision, token_base, self._floor) + 1

    def record(self, events: Events, token_base: int, span: int = 1) -> None:
        """Add an `EventGroup` that takes `span` revisions. The command must not fail afterwards."""
        if token_base > self.revision or self._floor > self.revision:
            self._skip_lost_revisions(token_base)
        group = _LAST.pack(self.revision + span, span) + encode(events)
        self._groups.items.append(group)
        fields = self.__dict__  # no undo records are needed
        fields["revision"] += span
        fields["size_bytes"] += len(group) + _GROUP_OVERHEAD_BYTES
        if self.size_bytes > WATCH_HISTORY_BYTES_MAX:
            self._trim()

    def _trim(self) -> None:
        """Discard old groups, and an eighth more than necessary. The last one always remains."""
        groups, size, count = self._groups.items, self.size_bytes, 0
        for group in groups[: min(len(groups) - 1, _GROUPS_TRIMMED_MAX)]:
            if size <= WATCH_HISTORY_BYTES_MAX - WATCH_HISTORY_BYTES_MAX // 8:
                break
            size -= len(group) + _GROUP_OVERHEAD_BYTES
            count += 1
        if count:
            self._compacted, _ = _LAST.unpack_from(groups[count - 1])
            self.size_bytes, self._has_all_events = size, False
            del groups[:count]

    def is_compacted(self, after: int) -> bool:
        """Return True if some of the events that follow revision `after` are no longer known."""
        if after > self.revision:  # the cluster has lost the state that the caller has seen
            return True
        return after < self._compacted and not (after <= FIRST_REVISION and self._has_all_events)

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
        group = groups[bisect_right(groups, _LAST.pack(after + 1, 0))]
        last, span = _LAST.unpack_from(group)
        events = decode_unchecked(memoryview(group)[_LAST.size :])
        return EventGroup(last - span + 1, last, len(group) + _GROUP_OVERHEAD_BYTES, *events)
