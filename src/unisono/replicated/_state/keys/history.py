"""The revisions of a `Dict`, and the bounded history from which watches read."""

from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple, cast

from unisono._base.errors import Compacted
from unisono.replicated._limits import WATCH_HISTORY_BYTES_MAX
from unisono.replicated._state.keys.records import has_prefix
from unisono.replicated._state.plain_values import decode_unchecked, encode
from unisono.replicated._state.replicated_object import CommandContext, Replicated
from unisono.replicated._state.tracked_values import TrackedDict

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


class Revisioned(Replicated):
    """The part of a `Dict` that numbers and remembers its changes.

    Revisions are consecutive, and start from the log's `token_base`. That grows whenever log
    entries may have been lost, so revisions skip those that may have been handed out.
    """

    def __init__(self) -> None:
        super().__init__()
        self._revision = FIRST_REVISION
        self._history: dict[int, bytes] = {}
        """Encoded event groups by their first revision, from `_compacted + 1` without gaps."""
        self._history_bytes = 0
        self._compacted = FIRST_REVISION
        self._has_all_events = True
        """Whether the history goes back to `FIRST_REVISION`."""
        self._floor = 0
        """A number above the revisions of all objects that were deleted before this one began."""

    def _follow_token_base(self) -> None:
        if self._revision > FIRST_REVISION:
            self._skip_lost_revisions()

    def _skip_lost_revisions(self) -> None:
        base = max(self._context.token_base, self._floor)
        if base > self._revision:
            is_new = self._revision == FIRST_REVISION
            self._forget_history(base)
            self._has_all_events = is_new

    def _forget_history(self, revision: int) -> None:
        self._revision = self._compacted = revision
        self._history, self._history_bytes, self._has_all_events = {}, 0, False

    def _next_revision(self, context: CommandContext) -> int:
        """Return the revision that the next call of `_record_events` starts with."""
        return max(self._revision, context.token_base, self._floor) + 1

    def _record_events(self, context: CommandContext, events: Events, span: int = 1) -> None:
        """Add an `EventGroup` that takes `span` revisions. The command must not fail afterwards."""
        if context.token_base > self._revision or self._floor > self._revision:
            self._skip_lost_revisions()
        group = self._history[self._revision + 1] = span.to_bytes(_SPAN_BYTES) + encode(events)
        fields = self.__dict__  # no undo records are needed
        fields["_revision"] += span
        fields["_history_bytes"] += len(group) + _GROUP_OVERHEAD_BYTES
        if self._history_bytes > WATCH_HISTORY_BYTES_MAX:
            self._trim_history()

    def _trim_history(self) -> None:
        """Discard old groups, and an eighth more than necessary. The last one always remains."""
        history, size, compacted = self._history, self._history_bytes, self._compacted
        doomed = []
        for _ in range(min(len(history) - 1, _GROUPS_TRIMMED_MAX)):
            if size <= WATCH_HISTORY_BYTES_MAX - WATCH_HISTORY_BYTES_MAX // 8:
                break
            doomed.append(compacted + 1)
            group = history[compacted + 1]
            size -= len(group) + _GROUP_OVERHEAD_BYTES
            compacted += int.from_bytes(group[:_SPAN_BYTES])
        if doomed:
            cast("TrackedDict", history).pop_many(doomed)
            self._history_bytes, self._compacted, self._has_all_events = size, compacted, False

    def _is_compacted(self, after: int) -> bool:
        """Return True if some of the events that follow revision `after` are no longer known."""
        if after > self._revision:  # the cluster has lost the state that the caller has seen
            return True
        return after < self._compacted and not (after <= FIRST_REVISION and self._has_all_events)

    def _require_history(self, after: int) -> None:
        if self._is_compacted(after):
            raise Compacted(
                f"the changes after revision {after} are no longer available (the history goes "
                f"from {self._compacted} to {self._revision}): read the keys, and watch again"
            )

    def _find_group(self, after: int) -> int:
        """Return the first revision of the group with the next event, which must be known."""
        first = max(after, self._compacted) + 1
        while first not in self._history:
            first -= 1
        return first

    def _read_group(self, first: int) -> EventGroup:
        group = self._history[first]
        last = first + int.from_bytes(group[:_SPAN_BYTES]) - 1
        size = len(group) + _GROUP_OVERHEAD_BYTES
        return EventGroup(first, last, size, *decode_unchecked(memoryview(group)[_SPAN_BYTES:]))
