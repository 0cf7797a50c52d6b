"""The cursors of a watch, which can point between two events of one transaction.

A cursor is `REVISION.COUNT.CHECK`: the revision of the next event, the number of its events that
have been seen, and checksums of the name of the `Dict` and of the keys that the watch selects. A
watch of other keys would count other events, so it repeats the revision instead of skipping any.

The count begins with a zero. Without that, the cursor is from release 0.7.0, and its checksum is
of the keys. That release takes our cursors for those of other keys, so it skips nothing either.

`START~END` continues at the first cursor, and passes over the invalid values up to the second.
"""

import re
from collections.abc import Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final, TypeAlias
from zlib import crc32

from unisono._base.errors import UsageError
from unisono.store.client.entries import KeyEvent
from unisono.store.wire.calls import RawEvent
from unisono.store.wire.keys import Selection, validate_number
from unisono.store.wire.plain_values import encode
from unisono.store.wire.values import K, V

Position: TypeAlias = tuple[int, int]
"""The last whole revision, and the number of events to skip in the next one."""
_CURSOR: Final = re.compile(r"([0-9]{1,19})(?:\.([0-9]{1,9})\.([0-9a-f]{8}))?")
_NAME_DIGITS: Final = 4


class Cursors:
    """Reads and writes the cursors of one watch."""

    def __init__(self, name: str, keys: Selection) -> None:
        self._name = name
        self._keys_check = f"{crc32(encode(keys)):08x}"
        self._check = f"{crc32(name.encode()):08x}"[:_NAME_DIGITS] + self._keys_check[_NAME_DIGITS:]
        self._reported: Position = 0, 0

    def read(self, after: int | str | KeyEvent[K, V]) -> Position:
        """Return the position at which the watch starts. Raises UsageError."""
        if not isinstance(after := after.cursor if isinstance(after, KeyEvent) else after, str):
            validate_number("after", after, 0)
            return after, 0
        start, has_end, end = after.partition("~")
        if has_end:
            self._reported = self._parse(end)
        return self._parse(start)

    def _parse(self, cursor: str) -> Position:
        if not (match := _CURSOR.fullmatch(cursor)):
            raise UsageError(
                f"after must be a revision or the cursor of an event, got {cursor!r:.80}"
            )
        revision, count, check = match.groups("")
        # All objects of a new store have similar revisions, so a foreign one would skip changes.
        if count.startswith("0") and check[:_NAME_DIGITS] != self._check[:_NAME_DIGITS]:
            raise UsageError(f"the cursor {cursor} is from another Dict than {self._name!r}")
        last = int(revision) - 1 if count else int(revision)
        validate_number("after", last, 0)
        return last, int(count) if check in (self._check, self._keys_check) else 0

    def format(self, position: Position) -> str:
        """Return the cursor for a position."""
        return f"{position[0] + 1}.0{position[1] or ''}.{self._check}"

    def add(
        self, events: list[RawEvent], start: Position, last: int
    ) -> Iterator[tuple[RawEvent, str]]:
        """Pair each event of a page with its cursor.

        The page begins at `start`, and has all events up to revision `last`.
        """
        after, skip = start
        for revision, group in groupby(events, attrgetter("revision")):
            own = [*group]
            for count, event in enumerate(own, 1 + (skip if revision == after + 1 else 0)):
                is_last = event is own[-1] and revision <= last
                yield event, self.format((revision, 0) if is_last else (revision - 1, count))

    def was_reported(self, cursor: str) -> bool:
        """Return True if the error about an event has been raised before the watch was resumed."""
        return self._parse(cursor) <= self._reported
