"""The cursors of a watch, which can point between two events of one transaction.

The cursor of a revision's last event is that revision. Any other one is `REVISION.COUNT.CHECK`: the
number of the revision's events so far, and a checksum of the keys that the watch selects. A watch
of other keys would count other events, so it repeats the revision instead of skipping any.
"""

import re
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from typing import Final
from zlib import crc32

from unisono._base.errors import UsageError
from unisono.store.client.entries import KeyEvent
from unisono.store.wire.calls import RawEvent
from unisono.store.wire.keys import Selection, validate_number
from unisono.store.wire.plain_values import encode
from unisono.store.wire.values import K, V

_CURSOR: Final = re.compile(r"([0-9]{1,19})(?:\.([0-9]{1,9})\.([0-9a-f]{8}))?")


def _check(keys: Selection) -> str:
    return f"{crc32(encode(keys)):08x}"


def read_cursor(after: int | str | KeyEvent[K, V], keys: Selection) -> tuple[int, int]:
    """Return the last whole revision, and the number of events to skip in the next one."""
    if not isinstance(after := after.cursor if isinstance(after, KeyEvent) else after, str):
        validate_number("after", after, 0)
        return after, 0
    if not (match := _CURSOR.fullmatch(after)):
        raise UsageError(f"after must be a revision or the cursor of an event, got {after!r:.80}")
    revision = int(match[1]) - bool(match[2])
    validate_number("after", revision, 0)
    return revision, int(match[2]) if match[3] == _check(keys) else 0


def add_cursors(
    events: list[RawEvent], keys: Selection, start: tuple[int, int], last: int
) -> Iterator[tuple[RawEvent, str]]:
    """Pair each event of a page with its cursor, or with "" if that is its revision.

    The page begins at the position `start`, and has all events up to revision `last`.
    """
    after, skip = start
    check = _check(keys)
    for revision, group in groupby(events, itemgetter(3)):
        own, before = [*group], skip if revision == after + 1 else 0
        for count, event in enumerate(own, 1):
            is_last = count == len(own) and revision <= last
            yield event, "" if is_last else f"{revision}.{before + count}.{check}"
