"""Digests of a catalog's logical contents, by which members compare their data.

The contents are hashed in *parts*, each at one log index and in a few milliseconds, so that no
image has to be kept while writes go on. A `Cursor` says where a part begins.

A digest covers whatever is in a snapshot, so new state needs no mention here. It leaves out only
what may differ between members that are right, or is not data:

* Whether an object is packed, and how a table is divided into pages.
* Watch histories, which a member discards when it next looks at an object.
* The results that sessions keep and other error texts, which depend on the version of Python.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from functools import cache
from hashlib import sha256
from itertools import accumulate, chain, islice
from operator import itemgetter
from typing import Final, NamedTuple, cast

from msgspec import msgpack
from msgspec.structs import replace

from unisono._base.limits import KIB, MIB
from unisono.store.limits import PACKED_BYTES_MAX
from unisono.store.state.catalog import Catalog
from unisono.store.state.commands import ObjectState
from unisono.store.state.leases import LeaseTable
from unisono.store.state.object_table import BUILTIN_TYPES, ObjectRecord, decode_object
from unisono.store.state.operations import Cursor
from unisono.store.state.snapshots import HEADER_TAG, CatalogHeader
from unisono.store.state.tables import Table
from unisono.store.state.watch_history import FIRST_REVISION, WatchHistory
from unisono.store.wire.plain_values import decode_unchecked, encode

PART_COST: Final = 2 * MIB
"""The work for one part, as the number of bytes that take as long to hash: 5 to 10 ms."""
_OBJECT_COST: Final = 8 * KIB
_ROW_COST: Final = KIB
_ENTRY_COST: Final = 32
_LOCK_ROWS_PER_STEP: Final = 64
_HISTORY_FIELDS: Final = frozenset({"_groups", "size_bytes", "_compacted", "_has_all_events"})

Fields = dict[str, object]
Label = tuple[int, str]
"""The number of one of an object's parts, and the name of an attribute there."""
Page = tuple[Sequence[bytes], bytes]
"""Entries, and their columns."""


class Section(IntEnum):
    """The order in which a catalog is read."""

    SUMMARY = 0
    LEASES = 1
    LOCKS = 2
    OBJECTS = 3
    END = 4


START: Final = Cursor(Section.SUMMARY)
END: Final = Cursor(Section.END)


class HashedPart(NamedTuple):
    """The result of `digest_part`."""

    digest: bytes
    following: Cursor
    """Where the next part begins, or `END`."""


def digest_part(catalog: Catalog, start: Cursor, cost_max: int = PART_COST) -> HashedPart:
    """Hash the contents from `start` on, until that has cost `cost_max`. This changes nothing."""
    hasher = _Hasher(catalog, cost_max)
    following = hasher.read(start)
    hasher.add(msgpack.encode(following))
    return HashedPart(hasher.sum.digest(), following)


class _Hasher:
    """Each `_read` method returns where it has stopped, or None if it has got through."""

    def __init__(self, catalog: Catalog, cost_max: int) -> None:
        self.sum = sha256()
        self._catalog = catalog
        self._allowance = cost_max

    def add(self, record: bytes, cost: int = 0) -> None:
        self.sum.update(len(record).to_bytes(8))
        self.sum.update(record)
        self._allowance -= cost

    def read(self, start: Cursor) -> Cursor:
        readers = self._read_summary, self._read_leases, self._read_locks, self._read_objects
        for section, read in zip(Section, readers, strict=False):
            if section >= start.section:
                stop = read(start if section == start.section else Cursor(section))
                if stop is not None:
                    return stop
        return END

    def _read_summary(self, _start: Cursor) -> Cursor | None:
        for record in self._catalog.snapshot_summary():
            self.add(_trim_header(record) if record.startswith(HEADER_TAG) else record)
        return None

    def _read_leases(self, start: Cursor) -> Cursor | None:
        table = self._catalog.leases
        numbers = sorted(chain(table.live, table.ending))
        for number in islice(numbers, bisect_left(numbers, start.number), None):
            if self._allowance <= 0:
                return Cursor(Section.LEASES, number=number)
            lease = table.live.get(number) or table.ending[number]
            record = msgpack.encode(replace(lease, outcomes={}, outcome_bytes=0))
            self.add(record, _ROW_COST + len(record))
        return None

    def _read_locks(self, start: Cursor) -> Cursor | None:
        """Hash the rows by position, since their order is that of the locks' queues."""
        position = start.number
        rows = self._catalog.locks.list_rows(position)
        while step := [*islice(rows, _LOCK_ROWS_PER_STEP)]:
            if self._allowance <= 0:
                return Cursor(Section.LOCKS, number=position)
            record = msgpack.encode(step)
            self.add(record, _ROW_COST * len(step) + len(record))
            position += len(step)
        return None

    def _read_objects(self, start: Cursor) -> Cursor | None:
        for name in self._catalog.objects.names.starting_at(start.name):
            here = start if name == start.name else Cursor(Section.OBJECTS, name)
            if self._allowance <= 0:
                return here
            stop = self._read_object(here)
            if stop is not None:
                return stop
        return None

    def _read_object(self, start: Cursor) -> Cursor | None:
        objects = self._catalog.objects
        if (target := objects.running.get(start.name)) is None:
            packed = cast("bytes", objects.capture(start.name, self._catalog.token_base))
            first, fields, *pages = msgpack.decode(packed, type=list[bytes])
            head = decode_object(first[1:])
            self._add_head(head, decode_unchecked(fields[1:]))
            self._add_records(head, (each[1:] for each in pages))
            return None
        head = ObjectRecord(target.row, False, target.schedule)
        collections = [x for x in target.state.list_collections() if not _is_history(head, x[0])]
        if head.row.charged_bytes <= PACKED_BYTES_MAX:  # another member may have packed it
            self._add_head(head, target.state.list_fields())
            self._add_records(head, chain(*(each.snapshot(*label) for label, each in collections)))
            return None
        resumed = start.number, start.table
        if not start.table:
            self._add_head(head, target.state.list_fields())
        for label, collection in sorted(collections, key=itemgetter(0)):
            if label < resumed:
                continue
            if not isinstance(collection, Table):
                self._add_records(head, collection.snapshot(*label))
                continue
            next_key = self._read_table(label, collection, start.key if label == resumed else b"")
            if next_key:
                return Cursor(Section.OBJECTS, start.name, *label, next_key)
        return None

    def _add_head(self, head: ObjectRecord, stored: list[Fields]) -> None:
        layout = _describe_type(head.row.kind)
        parts: list[object] = []
        for number, (defaults, own) in enumerate(zip(layout.defaults, stored, strict=True)):
            # An image from an older release lacks attributes, which it gains when it is unpacked.
            fields = defaults | own
            if number == layout.history:
                _trim_history(fields, self._catalog.token_base)
            if len(fields) == len(defaults):
                parts.append([*fields.values()])
            else:  # the others are in the order in which they were set
                parts.append(dict(sorted(fields.items())))
        row = replace(head.row, history_bytes=0, history_epoch=0)
        record = msgpack.encode(replace(head, row=row, is_packable=False)) + encode(parts)
        self.add(record, _OBJECT_COST + len(record))

    def _add_records(self, head: ObjectRecord, records: Iterable[bytes]) -> None:
        """Hash the records of `Collection.snapshot`. A table's have a bound, and then columns."""
        contents: dict[Label, tuple[list[bytes], bytearray]] = {}
        for part, name, page, *rest in map(decode_unchecked, records):
            entries, cells = contents.setdefault((part, name), ([], bytearray()))
            entries += page
            cells += b"".join(rest[1:])
        for label in sorted(contents):
            if not _is_history(head, label):
                entries, cells = contents[label]
                record = msgpack.encode((label, entries, cells))
                self.add(record, _ENTRY_COST * len(entries) + len(record))

    def _read_table(self, label: Label, table: Table[object], low: bytes) -> bytes | None:
        """Hash the entries from `low` on, and return the head of the first that is left, if any."""
        rest: list[bytes] = []

        def take_pages() -> Iterator[Page]:
            for entries, cells in table.list_pages(low):
                count = _count_affordable(entries, self._allowance)
                yield self._charge((entries[:count], cells[: len(cells) * count // len(entries)]))
                if count < len(entries):
                    rest.append(table.pack(table.unpack(entries[count])))
                    return

        self._add_pages(label, take_pages())
        return rest[0] if rest else None

    def _charge(self, page: Page) -> Page:
        self._allowance -= _measure(page[0])
        return page

    def _add_pages(self, label: Label, pages: Iterable[Page]) -> None:
        """Hash entries and columns as two streams, in which the pages leave no trace."""
        entries_sum = sha256()
        cells_sum = sha256()
        for entries, cells in pages:
            header_bytes = len(msgpack.encode([None] * len(entries))) - len(entries)
            entries_sum.update(memoryview(msgpack.encode(entries))[header_bytes:])
            cells_sum.update(cells)
        self.add(msgpack.encode((label, entries_sum.digest(), cells_sum.digest())))


def _measure(entries: Sequence[bytes]) -> int:
    return _ENTRY_COST * len(entries) + sum(map(len, entries))


def _count_affordable(entries: Sequence[bytes], allowance: int) -> int:
    """Return how many entries begin within the allowance, which does not depend on the pages."""
    if _measure(entries) <= allowance:
        return len(entries)
    starts = [*accumulate((_ENTRY_COST + len(each) for each in entries[:-1]), initial=0)]
    return bisect_left(starts, allowance)


def _trim_header(record: bytes) -> bytes:
    header = msgpack.decode(record[1:], type=CatalogHeader)
    capacities = replace(header.capacities, refusal="")
    return msgpack.encode(replace(header, history_growth=0, capacities=capacities))


def _trim_history(fields: Fields, token_base: int) -> None:
    """Keep what numbers a `Dict`'s changes, as it is once the member has looked at the object."""
    for name in _HISTORY_FIELDS:
        fields.pop(name, None)
    revision = fields["revision"]
    if isinstance(revision, int) and revision != fields.get("first_revision", FIRST_REVISION):
        fields["revision"] = max(revision, token_base)


class _ObjectLayout(NamedTuple):
    defaults: list[Fields]
    """The attributes of each part of a new object that a digest covers, sorted by name."""
    history: int | None
    """The number of the part that is a `WatchHistory`."""


@cache
def _describe_type(kind: str) -> _ObjectLayout:
    state: ObjectState = BUILTIN_TYPES[kind](LeaseTable([]), 0)
    histories = (number for number, each in enumerate(state.parts) if type(each) is WatchHistory)
    history = next(histories, None)
    defaults = [dict(sorted(each.items())) for each in state.list_fields()]
    if history is not None:
        _trim_history(defaults[history], token_base=0)
    return _ObjectLayout(defaults, history)


def _is_history(head: ObjectRecord, label: Label) -> bool:
    part, name = label
    return name in _HISTORY_FIELDS and part == _describe_type(head.row.kind).history
