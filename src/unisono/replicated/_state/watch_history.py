"""The revisions of a `Dict`, and the bounded history from which watches read."""

from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple, cast

from unisono._base.errors import Compacted
from unisono.replicated._limits import WATCH_HISTORY_BYTES_MAX
from unisono.replicated._state.tracked_values import Journal, Tracked, TrackedDict
from unisono.replicated._wire.keys import has_prefix
from unisono.replicated._wire.plain_values import decode_unchecked, encode

FIRST_REVISION: Final = 1
"""The revision of a `Dict` that has never changed. 0 is reserved for keys that are missing."""
_SPAN_BYTES: Final = 2
_GROUP_OVERHEAD_BYTES: Final = 120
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


class WatchHistory(Tracked):
    """The part of a `Dict` that numbers and remembers its changes.

    Revisions are consecutive, and start from the log's `token_base`. That grows whenever log
    entries may have been lost, so revisions skip those that may have been handed out.
    """

    def __init__(self, journal: Journal, floor: int) -> None:
        super().__init__(journal)
        self.revision = FIRST_REVISION
        self._groups: dict[int, bytes] = {}
        """Encoded event groups by their first revision, from `_compacted + 1` without gaps."""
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
        self._groups, self.size_bytes, self._has_all_events = {}, 0, False

    def next_revision(self, token_base: int) -> int:
        """Return the revision that the next call of `record` starts with."""
        return max(self.revision, token_base, self._floor) + 1

    def record(self, events: Events, token_base: int, span: int = 1) -> None:
        """Add an `EventGroup` that takes `span` revisions. The command must not fail afterwards."""
        if token_base > self.revision or self._floor > self.revision:
            self._skip_lost_revisions(token_base)
        group = self._groups[self.revision + 1] = span.to_bytes(_SPAN_BYTES) + encode(events)
        fields = self.__dict__  # no undo records are needed
        fields["revision"] += span
        fields["size_bytes"] += len(group) + _GROUP_OVERHEAD_BYTES
        if self.size_bytes > WATCH_HISTORY_BYTES_MAX:
            self._trim()

    def _trim(self) -> None:
        """Discard old groups, and an eighth more than necessary. The last one always remains."""
        groups, size, compacted = self._groups, self.size_bytes, self._compacted
        doomed = []
        for _ in range(min(len(groups) - 1, _GROUPS_TRIMMED_MAX)):
            if size <= WATCH_HISTORY_BYTES_MAX - WATCH_HISTORY_BYTES_MAX // 8:
                break
            doomed.append(compacted + 1)
            group = groups[compacted + 1]
            size -= len(group) + _GROUP_OVERHEAD_BYTES
            compacted += int.from_bytes(group[:_SPAN_BYTES])
        if doomed:
            cast("TrackedDict", groups).pop_many(doomed)
            self.size_bytes, self._compacted, self._has_all_events = size, compacted, False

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
        first = max(after, self._compacted) + 1
        while first not in self._groups:
            first -= 1
        group = self._groups[first]
        last = first + int.from_bytes(group[:_SPAN_BYTES]) - 1
        size = len(group) + _GROUP_OVERHEAD_BYTES
        return EventGroup(first, last, size, *decode_unchecked(memoryview(group)[_SPAN_BYTES:]))
