"""Reads the objects in the records of a snapshot, without ever holding more than a few pages.

A *window* is a copy of an object that has only one page of its main table, and the parts of its
other tables that belong to the same jobs. Its `dump` returns that page. An image has one table
after another, so the pages of the current object wait in a spool until all have come.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from typing import Any, BinaryIO, Final

from unisono.store.state.catalog import Catalog
from unisono.store.state.object_table import IMAGE_TAG, OBJECT_TAG, ObjectRecord, decode_object
from unisono.store.state.tables import NUMBER_BYTES
from unisono.store.wire.calls import DumpPage
from unisono.store.wire.plain_values import decode_unchecked

_TABLES: Final = {"Queue": ("_rows", "_items", "_keys"), "Counter": ()}
"""The tables that `dump` reads, starting with the main one, unless that is just `_items`."""
_HOLDERS: Final = "_key_holders"


class ObjectDumper:
    """Calls `write` with the name, the type and each page of the objects that are selected."""

    def __init__(
        self,
        catalog: Catalog,
        selects: Callable[[bytes], bool],
        write: Callable[[str, str, DumpPage], None],
        spool: BinaryIO,
    ) -> None:
        """Prepare to read a snapshot whose leases and clock are in `catalog`."""
        self.count = 0
        """The number of objects so far."""
        self._catalog, self._selects, self._write, self._spool = catalog, selects, write, spool
        self._object: ObjectRecord | None = None
        self._head = b""
        self._pages: dict[str, list[tuple[bytes, int, int]]] = {}
        """The lower bound, and the offset and size in the spool, of each page of each table."""
        self._successors: list[bytes] = []

    def add(self, record: bytes) -> None:
        """Take the next record."""
        if not record.startswith(IMAGE_TAG):
            self.finish()
            found = decode_object(record[1:]) if record.startswith(OBJECT_TAG) else None
            if found and self._selects(found.row.name):
                self._object, self._head, self._successors = found, b"", []
                self._pages = {name: [] for name in _TABLES.get(found.row.kind, ("_items",))}
                self._spool.seek(0)
        elif self._object and not self._head:
            self._head = record[1:]
        elif self._object:
            self._add_page(record[1:])

    def _add_page(self, data: bytes) -> None:
        part, name, entries, *fields = decode_unchecked(data)
        if part == 0 and name in self._pages:
            self._pages[name].append((fields[0], self._spool.tell(), self._spool.write(data)))
        elif part == 0 and name == _HOLDERS:  # only reserved jobs have successors, so they are few
            self._successors += [x for x in entries if len(x) - x.index(0) > 1 + NUMBER_BYTES]

    def finish(self) -> None:
        """Write the current object, if there is one."""
        if (found := self._object) is None:
            return
        self._object, self.count = None, self.count + 1
        name, kind = found.row.name.decode(errors="backslashreplace"), found.row.kind
        bounds = [bound for bound, _, _ in next(iter(self._pages.values()), [])] or [b""]
        for low, high in zip(bounds, [*bounds[1:], None], strict=True):
            state, start, has_more = self._load_window(found, low, high), None, True
            clock_ms = state.timers.clock_ms if state.timers else 0
            if found.schedule:
                clock_ms = self._catalog.objects.clock.clock_ms + found.schedule.offset_ms
            while has_more:
                rows, start, count, limits = state.dump(clock_ms, start)
                has_more = start is not None
                self._write(name, kind, (rows, start if has_more else high, count, limits))

    def _load_window(self, found: ObjectRecord, low: bytes, high: bytes | None) -> Any:
        state = self._catalog.objects.create(found.row).state
        state.load().add(self._head)
        for name, pages in self._pages.items():
            first = max(bisect_right(pages, low, key=lambda page: page[0]) - 1, 0)
            end = len(pages) if high is None else bisect_left(pages, high, key=lambda page: page[0])
            for number, (bound, offset, size) in enumerate(pages[first:end]):
                self._spool.seek(offset)
                _, _, entries, _, cells = decode_unchecked(self._spool.read(size))
                vars(state)[name].load(entries, bound if number else b"", cells)
        if self._successors:
            vars(state)[_HOLDERS].load(self._successors, b"", b"")
        return state
