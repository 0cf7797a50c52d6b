"""The sorted maps with the keys of a `Dict`, the elements of a `Set` and the jobs of a `Queue`.

A table is a B+ tree of height two (Comer, "The Ubiquitous B-Tree", 1979). An *entry* is one `bytes`
object: a *head*, which encodes the key, followed by the value. Heads sort like their keys, and none
is a prefix of another, so a binary search for a head finds its entry.

A table can also have *columns*, with one integer *cell* for each entry. It lists keys in the order
of a *ranked* column by keeping only its pages sorted, by their minimum. A second index of all keys
would take as much memory as the entries, and would have to be rebuilt key by key after each start.

A change touches one or two pages, whatever the size of the table. A page is also the unit of
copy-on-write, and one record of a snapshot.

All members divide a table into the same pages, which `list_at_most` relies on. The rules for that
are therefore part of the format level.
"""

import sys
from abc import abstractmethod
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, MutableMapping, Sequence
from heapq import heappop, heappush
from itertools import chain, islice, takewhile
from operator import add, attrgetter, methodcaller
from struct import Struct as Layout
from typing import Any, Final, TypeAlias, TypeVar, cast, overload

from msgspec import Struct

from unisono.store.limits import IMAGE_RECORD_BYTES, KEY_PAGE_BYTES, KEYS_PER_PAGE_MAX
from unisono.store.state.containers import containers
from unisono.store.state.heap import Blocks, new_block
from unisono.store.state.sorted_list import SortedList
from unisono.store.state.tracked_values import Collection, Journal
from unisono.store.wire.keys import StoredKey
from unisono.store.wire.plain_values import encode

K = TypeVar("K")

PAGE_ENTRIES_MAX: Final = 128
ENTRY_BYTES: Final = 55
"""The approximate memory of an entry besides its head, its value and its columns."""
CELL_BYTES: Final = 10
"""The same for each of its columns, including spare capacity."""
UNSET: Final = 2**64 - 1
"""The initial value in a column. Such entries are not ranked."""
_BULK_KEYS_MIN: Final = 4
_STALE_PAGES_MAX: Final = 256
_NUMBER: Final = Layout(">Q")
NUMBER_BYTES: Final = _NUMBER.size
_AFTER_STRINGS: Final = b"\xff"
"""A byte that is higher than any in UTF-8."""
_NO_KEY: Final = object()
Cells: TypeAlias = "array[int]"
_Place: TypeAlias = tuple[bytes, int, int, bytes | None]
"""A head, the number of its page, its index there, and its entry if it has one."""


class _Leaf(Struct, gc=False):
    entries: list[bytes]
    cells: Cells
    """The columns of the first entry, then those of the second, and so on."""
    size_bytes: int
    epoch: int
    """The number of images before its creation. After the next one, it must not change."""


class _Ranking:
    """The pages in the order of their minimum in one column. They are named by their bounds."""

    __slots__ = ("minima", "order", "stale")

    def __init__(self) -> None:
        self.minima: MutableMapping[bytes, int] = containers.get().new_dict()
        self.order: SortedList[tuple[int, bytes]] = SortedList()
        self.stale: set[bytes] = set()
        """The pages whose minimum may have changed, or that may be gone."""

    def move(self, bound: bytes, minimum: int) -> None:
        if self.minima.get(bound, UNSET) == minimum:  # keys that were written together share it
            return
        old = self.minima.pop(bound, UNSET)
        if old != UNSET:
            self.order.remove((old, bound))
        if minimum != UNSET:
            self.minima[bound] = minimum
            self.order.add((minimum, bound))


class Table(Collection, Mapping[K, bytes]):
    """A sorted map to bytes, whose changes are journalled. A subclass encodes the keys."""

    def __init__(self, journal: Journal, columns: int = 0, ranked: tuple[int, ...] = ()) -> None:
        self.size_bytes = 0
        """The total length of the entries."""
        self.memory_bytes = 0
        """The approximate memory of the entries, which exceeds the size of an image."""
        self.overhead_bytes = ENTRY_BYTES + CELL_BYTES * columns
        self._journal = journal
        self.width = columns
        """The number of columns."""
        self._unset = array("Q", [UNSET] * columns)
        self._rankings = {column: _Ranking() for column in ranked}
        self._count = 0
        self._epoch = 0
        """The number of images that have been taken. A page from an earlier epoch is shared."""
        self._pages = containers.get().new_blocks(self._new_page([], array("Q")))
        self._bounds = new_block([b""])
        """The lowest head that belongs in each page."""
        self._last_key: object = _NO_KEY
        self._last_place: _Place = b"", 0, 0, None

    @staticmethod
    @abstractmethod
    def pack(key: K, /) -> bytes:
        """Return the head for a key."""

    @staticmethod
    @abstractmethod
    def unpack(entry: bytes, /) -> K:
        """Return the key of an entry or a head."""

    def pack_many(self, keys: Sequence[K]) -> list[bytes]:
        """Return the head for each key."""
        return [*map(self.pack, keys)]

    def measure_entry(self, key: K, value_bytes: int = 0) -> int:
        """Return what an entry adds to `memory_bytes`."""
        return len(self.pack(key)) + value_bytes + self.overhead_bytes

    def measure_stored(self, key: K) -> int:
        """Return what the entry of a key adds to `memory_bytes`, or 0 if there is none."""
        _, _, _, entry = self._locate(key)
        return 0 if entry is None else len(entry) + self.overhead_bytes

    # -- reading -----------------------------------------------------------------------------------

    def _locate(self, key: K) -> _Place:
        """Search for a key. The last result is kept, since a command uses a key several times."""
        if key is self._last_key:
            return self._last_place
        head = self.pack(key)
        number = bisect_right(self._bounds, head) - 1
        entries = self._pages[number].entries
        index = bisect_left(entries, head)
        entry = entries[index] if index < len(entries) and entries[index].startswith(head) else None
        self._last_key = key
        self._last_place = head, number, index, entry
        return self._last_place

    def _find_runs(self, keys: Sequence[K]) -> Iterator[tuple[int, int, int]]:
        """Yield the page and the range of indexes of each run of adjacent keys. Raises KeyError."""
        heads = [*map(self.pack, keys)]
        done = 0
        count = len(keys)
        while done < count:
            number = bisect_right(self._bounds, heads[done]) - 1
            entries = self._pages[number].entries
            start = bisect_left(entries, heads[done])
            end = start
            while done < count and end < len(entries) and entries[end].startswith(heads[done]):
                end += 1
                done += 1
            if end == start:
                raise KeyError(keys[done])
            yield number, start, end

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[K]:
        return map(self.unpack, self._list_entries(b""))

    def __contains__(self, key: Any) -> bool:
        _, _, _, entry = self._locate(key)
        return entry is not None

    def __getitem__(self, key: K) -> bytes:
        if (value := self.read(key)) is None:
            raise KeyError(key)
        return value

    def read(self, key: K, start: int = 0, end: int | None = None) -> bytes | None:
        """Return a slice of a key's value without copying the rest, or None if it is missing."""
        head, _, _, entry = self._locate(key)
        if entry is None:
            return None
        if end is None:
            return entry[len(head) + start :]
        return entry[len(head) + start : len(head) + end]

    def _list_entries(self, low: bytes) -> Iterator[bytes]:
        """Iterate over the entries from `low` on. The table must not change."""
        pages = self._pages
        first = bisect_right(self._bounds, low) - 1
        entries = chain.from_iterable(pages[each].entries for each in range(first, len(pages)))
        return islice(entries, bisect_left(pages[first].entries, low), None)

    # -- writing -----------------------------------------------------------------------------------

    def __setitem__(self, key: K, value: bytes) -> None:
        has_existed = self.overwrite(key, value)
        if not has_existed:
            self.insert(key, value, self._unset)

    def overwrite(self, key: K, value: bytes) -> bool:
        """Replace the value of a key, and keep its columns. Return False if it is missing."""
        head, number, index, old = self._locate(key)
        if old is None:
            return False
        entry = head + value
        self._journal.undo.append((Table._restore, self, None, [old]))
        self._open_page(number).entries[index] = entry
        self._last_place = head, number, index, entry
        if len(entry) != len(old):
            self._resize(number, len(entry) - len(old))
        return True

    def insert(self, key: K, value: bytes, cells: Cells) -> None:
        """Add a key that is missing."""
        head, number, index, _ = self._locate(key)
        self._journal.undo.append((Table.__delitem__, self, key))
        entry = head + value
        page = self._open_page(number)
        start = index * self.width
        page.entries.insert(index, entry)
        page.cells[start:start] = cells
        self._count += 1
        self._last_place = head, number, index, entry
        self._note_cells(number, cells)
        self._resize(number, len(entry))

    def __delitem__(self, key: K) -> None:
        self.delete_many([key])

    def delete_many(self, keys: Sequence[K]) -> Cells:
        """Remove keys that exist, and return their columns."""
        missing, cells = self.discard_many(keys)
        if missing:
            raise KeyError(missing[0])
        return cells

    def discard_many(self, keys: Sequence[K]) -> tuple[list[K], Cells]:
        """Remove keys with one search for each. Return the missing ones, and the others' columns.

        A run of adjacent keys goes in one step, and a page is merged only between two runs. Missing
        keys do not end a run.
        """
        heads = self.pack_many(keys)
        bounds = self._bounds
        pages = self._pages
        width = self.width
        undo = self._journal.undo
        rankings = self._rankings.items()
        count = len(heads)
        missing: list[K] = []
        removed = array("Q")
        done = 0
        freed = 0
        sparse_page: int | None = None  # the page of the last run, if that has left it sparse
        gap = 0  # where in that page the run was
        while done < count:
            # Find the next key.
            head = heads[done]
            number = bisect_right(bounds, head) - 1
            page = pages[number]
            entries = page.entries
            length = len(entries)
            start = bisect_left(entries, head)
            if start == length or not entries[start].startswith(head):
                missing.append(keys[done])
                done += 1
                continue
            if sparse_page is not None and (sparse_page != number or gap != start):
                self._merge(sparse_page)
                sparse_page = None
                continue  # the merge may have moved the key

            # Extend the run over the following keys.
            size = len(entries[start])
            end = start + 1
            done += 1
            while done < count and end < length and entries[end].startswith(heads[done]):
                size += len(entries[end])
                end += 1
                done += 1

            # Remove the run.
            if page.epoch != self._epoch:
                page = self._open_page(number)
                entries = page.entries
            span = slice(start * width, end * width)
            cells = page.cells[span]
            undo.append((Table._restore, self, cells, entries[start:end]))
            del entries[start:end], page.cells[span]
            page.size_bytes -= size
            freed += size
            removed += cells
            sparse_page = number if 4 * (length - end + start) < PAGE_ENTRIES_MAX else None
            gap = start
            bound = bounds[number]
            for column, ranking in rankings:
                if bound not in ranking.stale and ranking.minima.get(bound) in cells:
                    self._mark_stale(column, bound)
        if sparse_page is not None:
            self._merge(sparse_page)
        self._count -= count - len(missing)
        self.size_bytes -= freed
        self.memory_bytes = self.size_bytes + self.overhead_bytes * self._count
        self._last_key = _NO_KEY
        return missing, removed

    def _restore(self, cells: "Cells | None", entries: list[bytes]) -> None:
        """Bring back entries that have been removed with their cells, or else overwritten."""
        for index, entry in enumerate(entries):
            key = self.unpack(entry)
            start = index * self.width
            value = entry[len(self.pack(key)) :]
            if cells is None:
                self[key] = value
            else:
                self.insert(key, value, cells[start : start + self.width])

    # -- pages -------------------------------------------------------------------------------------

    def _new_page(self, entries: list[bytes], cells: Cells) -> _Leaf:
        return _Leaf(new_block(entries), new_block(cells), sum(map(len, entries)), self._epoch)

    def _open_page(self, number: int) -> _Leaf:
        """Return a page that may be changed, because no image has it."""
        page = self._pages[number]
        if page.epoch != self._epoch:
            entries = new_block(page.entries[:])
            cells = new_block(page.cells[:])
            page = _Leaf(entries, cells, page.size_bytes, self._epoch)
            self._pages[number] = page
        return page

    def _resize(self, number: int, growth: int) -> None:
        """Account for a change of a page, and split or merge it if necessary."""
        page = self._pages[number]
        page.size_bytes += growth
        self.size_bytes += growth
        self.memory_bytes = self.size_bytes + self.overhead_bytes * self._count
        count = len(page.entries)
        size = page.size_bytes
        if count > PAGE_ENTRIES_MAX or (size > IMAGE_RECORD_BYTES and count > 1):
            self._rebuild(number, number + 1)
        elif growth < 0 and 4 * count < PAGE_ENTRIES_MAX:
            self._merge(number)

    def _merge(self, number: int) -> None:
        """Join a page that has few entries with a neighbour, unless they are large."""
        if 8 * self._pages[number].size_bytes < IMAGE_RECORD_BYTES and len(self._pages) > 1:
            first = min(number, len(self._pages) - 2)
            self._rebuild(first, first + 2)

    def _rebuild(self, first: int, end: int) -> None:
        """Replace adjacent pages with as many as their entries need."""
        entries = []
        cells = array("Q")
        for page in self._pages[first:end]:
            entries += page.entries
            cells += page.cells
        pages = self._divide(entries, cells)
        old = self._bounds[first:end]
        new = [self.pack(self.unpack(page.entries[0])) for page in pages[1:]]
        self._pages[first:end] = pages
        self._bounds[first + 1 : end] = new
        self._last_key = _NO_KEY
        for column in self._rankings:
            self._mark_stale(column, *old, *new)

    def _divide(self, entries: list[bytes], cells: Cells) -> list[_Leaf]:
        if len(entries) <= PAGE_ENTRIES_MAX:
            page = self._new_page(entries, cells)
            if page.size_bytes <= IMAGE_RECORD_BYTES or len(entries) == 1:
                return [page]
        half = len(entries) // 2
        cut = half * self.width
        return self._divide(entries[:half], cells[:cut]) + self._divide(entries[half:], cells[cut:])

    # -- columns -----------------------------------------------------------------------------------

    def read_cells(self, key: K) -> Cells:
        """Return a copy of the columns of a key. A missing key's are unset."""
        _, number, index, entry = self._locate(key)
        start = index * self.width
        return self._pages[number].cells[start : start + self.width] if entry else self._unset[:]

    def write_cells(self, key: K, cells: Cells, column: int = 0) -> None:
        """Set columns of a key, starting at a ranked one. No other ranked column may change."""
        _, number, index, entry = self._locate(key)
        if entry is None:
            raise KeyError(key)
        stored = self._open_page(number).cells
        start = index * self.width + column
        end = start + len(cells)
        old = stored[start:end]
        self._journal.undo.append((Table.write_cells, self, key, old, column))
        stored[start:end] = cells
        bound = self._bounds[number]
        ranking = self._rankings[column]
        if bound not in ranking.stale and old[0] != cells[0]:
            if min(old[0], cells[0]) <= ranking.minima.get(bound, UNSET):
                self._mark_stale(column, bound)

    def replace_cells(self, keys: Sequence[K], cells: Cells) -> None:
        """Set all columns of keys that exist. Adjacent keys take one step."""
        done = 0
        width = self.width
        for number, start, end in self._find_runs(keys):
            stored = self._open_page(number).cells
            span = slice(start * width, end * width)
            old = stored[span]
            first = done
            done += end - start
            self._journal.undo.append((Table.replace_cells, self, keys[first:done], old))
            stored[span] = cells[first * width : done * width]
            self._note_cells(number, old + stored[span])

    def _note_cells(self, number: int, cells: Cells) -> None:
        """Keep the rankings right after a page has gained or lost entries with these cells."""
        bound = self._bounds[number]
        width = self.width
        for column, ranking in self._rankings.items():
            if bound not in ranking.stale:
                lowest = cells[column] if len(cells) == width else min(cells[column::width])
                if lowest != UNSET and lowest <= ranking.minima.get(bound, UNSET):
                    self._mark_stale(column, bound)

    def _mark_stale(self, column: int, *bounds: bytes) -> None:
        stale = self._rankings[column].stale
        stale.update(bounds)
        if len(stale) > _STALE_PAGES_MAX:
            self._rank_pages(column)

    def _rank_pages(self, column: int) -> Iterator[tuple[int, bytes]]:
        """Bring a ranking up to date, and return the minimum and bound of each of its pages."""
        ranking = self._rankings[column]
        for bound in ranking.stale:
            number = bisect_right(self._bounds, bound) - 1
            cells = self._pages[number].cells if self._bounds[number] == bound else ()
            ranking.move(bound, min(cells[column :: self.width], default=UNSET))
        ranking.stale.clear()
        return ranking.order.starting_at(())

    def find_minimum(self, column: int) -> int:
        """Return the lowest value of a ranked column, or UNSET."""
        lowest, _ = next(self._rank_pages(column), (UNSET, b""))
        return lowest

    def list_at_most(self, column: int, highest: int) -> Iterator[tuple[Cells, K]]:
        """Iterate over the cells and keys up to a value of a ranked column, a page at a time.

        The page with the lowest value comes first. This is several times faster than `list_ranked`.
        """
        width = self.width
        for _, bound in takewhile(lambda each: each[0] <= highest, self._rank_pages(column)):
            page = self._pages[bisect_left(self._bounds, bound)]
            for index, value in enumerate(page.cells[column::width]):
                if value <= highest:
                    start = index * width
                    yield page.cells[start : start + width], self.unpack(page.entries[index])

    def list_ranked(self, column: int) -> Iterator[K]:
        """Iterate over the keys by a ranked column, and then by key. The table must not change.

        This merges the pages lazily. `opened` is a heap of those that have been begun, by their
        lowest remaining value and their bound, and `following` is the lowest of the others.
        """
        opened: list[tuple[int, bytes, list[int], list[bytes]]] = []
        pages = self._rank_pages(column)
        end = (UNSET, b"")
        following = next(pages, end)
        while True:
            first = min(following, opened[0][:2]) if opened else following
            lowest, bound = first
            if lowest == UNSET:
                return
            if first is following:
                page = self._pages[bisect_left(self._bounds, bound)]
                values = page.cells[column :: self.width].tolist()
                entries = page.entries
                following = next(pages, end)
            else:
                _, _, values, entries = heappop(opened)
            index = values.index(lowest)
            yield self.unpack(entries[index])
            values[index] = UNSET
            heappush(opened, (min(values), bound, values, entries))

    # -- images ------------------------------------------------------------------------------------

    def snapshot(self, *labels: object) -> Iterator[bytes]:
        """Return a record for each page as of this call, which copies only the list of pages."""
        self._epoch += 1
        return _stream_pages(labels, self._bounds[::-1], Blocks(reversed(self._pages)))

    def list_pages(self, low: bytes) -> Iterator[tuple[list[bytes], bytes]]:
        """Iterate over the entries from a head on, and their columns. The table must not change."""
        for number in range(bisect_right(self._bounds, low) - 1, len(self._pages)):
            page = self._pages[number]
            start = bisect_left(page.entries, low)
            if entries := page.entries[start:]:
                yield entries, _swap_if_big_endian(page.cells[start * self.width :]).tobytes()

    def load(self, entries: list[bytes], *fields: object) -> None:
        """Append the page of a record, without any work in Python for each entry."""
        bound, cells = cast("tuple[bytes, bytes]", fields)
        columns = array("Q", cells)[:]  # the copy has no spare capacity
        page = self._new_page(entries, _swap_if_big_endian(columns))
        if len(page.cells) != self.width * len(entries):
            raise ValueError("the entries and columns of a page do not match")
        if not self._bounds[-1] <= bound <= entries[0] or bool(bound) != bool(self):
            raise ValueError("the pages are out of order")
        start = len(self._pages) if self else 0
        self._pages[start:] = [page]
        self._bounds[start:] = [bound]
        self._count += len(entries)
        self.size_bytes += page.size_bytes
        self.memory_bytes = self.size_bytes + self.overhead_bytes * self._count
        self._last_key = _NO_KEY
        for column in self._rankings:
            self._mark_stale(column, bound)

    def check_invariants(self) -> None:
        """Assert that the sizes, the bounds and the rankings agree with the entries."""
        entries = [*self._list_entries(b"")]
        keys = [*self]
        sizes = len(entries), sum(map(len, entries))
        assert (self._count, self.size_bytes) == sizes, "the quota would drift"
        memory_bytes = self.size_bytes + self.overhead_bytes * self._count
        assert self.memory_bytes == memory_bytes, "a restored member would have another quota"
        assert all(map(self.__contains__, keys)), "a read would miss a key"
        for column in self._rankings:
            minima = (min(x.cells[column :: self.width], default=UNSET) for x in self._pages)
            pages = sorted(x for x in zip(minima, self._bounds, strict=True) if x[0] != UNSET)
            assert [*self._rank_pages(column)] == pages, "a key would expire or be evicted late"


def _stream_pages(
    labels: tuple[object, ...], bounds: list[bytes], pages: list[_Leaf]
) -> Iterator[bytes]:
    """Encode a stack of pages, and let go of each, since the table may have replaced it."""
    while pages:
        page = pages.pop()
        cells = _swap_if_big_endian(page.cells[:]).tobytes()
        yield encode([*labels, page.entries, bounds.pop(), cells])


def _swap_if_big_endian(cells: Cells) -> Cells:
    if sys.byteorder == "big":
        cells.byteswap()
    return cells


class KeyTable(Table[StoredKey]):
    """A table of stored keys: first the strings, then the encodings of all others."""

    @staticmethod
    def pack(key: StoredKey, /) -> bytes:
        """Return the key with a zero byte at its end, and with escapes for any others."""
        if isinstance(key, str):
            data = key.encode() if key.isascii() else key.encode("utf-8", "surrogatepass")
        else:
            data = _AFTER_STRINGS + key
        if 0 in data or 1 in data:
            data = data.replace(b"\1", b"\1\2").replace(b"\0", b"\1\1")
        return data + b"\0"

    def pack_many(self, keys: Sequence[StoredKey]) -> list[bytes]:
        """Return the head for each key, in one step if they are strings that need no escapes."""
        if len(keys) >= _BULK_KEYS_MIN and {*map(type, keys)} == {str}:
            data = "\0\1".join(cast("Sequence[str]", keys)).encode("utf-8", "surrogatepass") + b"\0"
            if data.count(0) == len(keys) == data.count(1) + 1:
                return data.split(b"\1")
        return [*map(self.pack, keys)]

    @staticmethod
    def unpack(entry: bytes, /) -> StoredKey:
        """Return the key of an entry or a head."""
        data = entry[: entry.index(0)]
        if 1 in data:
            data = data.replace(b"\1\1", b"\0").replace(b"\1\2", b"\1")
        return data[1:] if data >= _AFTER_STRINGS else data.decode("utf-8", "surrogatepass")

    def add_many(self, keys: list[StoredKey]) -> list[bool]:
        """Add keys to a table without values and columns, and return whether each was missing."""
        bounds = self._bounds
        pages = self._pages
        added = list[StoredKey]()
        results = []
        self._journal.undo.append((Table.delete_many, self, added))
        self._last_key = _NO_KEY
        for key, head in zip(keys, self.pack_many(keys), strict=True):
            number = bisect_right(bounds, head) - 1
            entries = pages[number].entries
            index = bisect_left(entries, head)
            is_missing = index == len(entries) or entries[index] != head
            results.append(is_missing)
            if is_missing:
                self._open_page(number).entries.insert(index, head)
                added.append(key)
                self._count += 1
                self._resize(number, len(head))
        return results

    def scan_items(
        self, prefix: str, start: str, bytes_max: int
    ) -> Iterator[tuple[StoredKey, bytes]]:
        """Iterate like `scan`, over the keys and the first bytes of their values."""
        for entry in self._scan_entries(prefix, start):
            offset = entry.index(0) + 1
            yield self.unpack(entry), entry[offset : offset + bytes_max]

    def _scan_entries(self, prefix: StoredKey, start: StoredKey) -> Iterator[bytes]:
        stem = self.pack(prefix)[:-1]
        entries = self._list_entries(max(stem, self.pack(start)))
        return takewhile(methodcaller("startswith", stem), entries)

    @overload
    def scan(self, prefix: bytes) -> Iterator[bytes]: ...
    @overload
    def scan(self, prefix: StoredKey, start: StoredKey = "") -> Iterator[StoredKey]: ...
    def scan(self, prefix: StoredKey, start: StoredKey = "") -> Iterator[StoredKey]:
        """Iterate over the keys from `start` on that have `prefix`. All have the empty string."""
        return map(self.unpack, self._scan_entries(prefix, start))

    def read_page(self, prefix: str, start: StoredKey) -> tuple[list[StoredKey], StoredKey | None]:
        """Return the first keys of a `scan` that fill a reply, and the next key or None."""
        keys = list[StoredKey]()
        size = 0
        for entry in self._scan_entries(prefix, start):
            if size >= KEY_PAGE_BYTES or len(keys) == KEYS_PER_PAGE_MAX:
                return keys, self.unpack(entry)
            keys.append(self.unpack(entry))
            size += len(entry)
        return keys, None

    def select(self, keys: Iterable[StoredKey]) -> list[StoredKey]:
        """Return those of `keys` that exist. Most tables have only strings, which come first."""
        keys = [*keys] if self.may_have_others else [key for key in keys if type(key) is str]
        if len(keys) < _BULK_KEYS_MIN:  # the command then finds the last one without a search
            return [*filter(self.__contains__, keys)]
        found = []
        bounds = self._bounds
        pages = self._pages
        for key, head in zip(keys, self.pack_many(keys), strict=True):
            entries = pages[bisect_right(bounds, head) - 1].entries
            index = bisect_left(entries, head)
            if index < len(entries) and entries[index].startswith(head):
                found.append(key)
        return found

    @property
    def may_have_others(self) -> bool:
        """False if all keys are known to be strings."""
        last = self._pages[-1].entries
        return not last or last[-1] >= _AFTER_STRINGS

    def count_strings(self) -> int:
        """Return the number of keys that are strings. This visits only the pages of the others."""
        if not self.may_have_others:
            return self._count
        pages = self._pages
        first = bisect_right(self._bounds, _AFTER_STRINGS) - 1
        whole = sum(map(len, map(attrgetter("entries"), pages[first:])))
        return self._count - whole + bisect_left(pages[first].entries, _AFTER_STRINGS)

    def list_cells(self, first: StoredKey) -> Iterator[tuple[bytes, Cells]]:
        """Iterate over the values and columns from a key on. The table must not change."""
        _, number, start, _ = self._locate(first)
        width = self.width
        for page in map(self._pages.__getitem__, range(number, len(self._pages))):
            for index, entry in enumerate(page.entries[start:], start):
                yield entry[entry.index(0) + 1 :], page.cells[index * width : (index + 1) * width]
            start = 0

    def count_prefix(self, prefix: str) -> int:
        """Return the number of strings that start with `prefix`, without visiting them."""
        head, first, start, _ = self._locate(prefix)
        pages = self._pages
        high = head[:-1] + _AFTER_STRINGS
        last = bisect_right(self._bounds, high) - 1
        whole = sum(map(len, map(attrgetter("entries"), pages[first:last])))
        return whole + bisect_left(pages[last].entries, high) - start


class NumberTable(Table[int]):
    """A table of unsigned 64-bit keys, which are mostly consecutive."""

    pack = staticmethod(_NUMBER.pack)

    @staticmethod
    def unpack(entry: bytes, /) -> int:
        """Return the key of an entry or a head."""
        key: int = _NUMBER.unpack_from(entry)[0]
        return key

    def starting_at(self, low: int) -> Iterator[int]:
        """Iterate over the keys that are not less than `low`. The table must not change."""
        return map(self.unpack, self._list_entries(self.pack(low)))

    def append(self, key: int, value: bytes) -> None:
        """Add a key that is above all others."""
        self._journal.undo.append((Table.__delitem__, self, key))
        self._append([self.pack(key) + value], NUMBER_BYTES + len(value))

    def extend(self, keys: list[int], values: list[bytes]) -> None:
        """Add ascending keys that are above all others."""
        self._journal.undo.append((NumberTable.delete_many, self, keys))
        entries = [*map(add, map(self.pack, keys), values)]
        self._append(entries, sum(map(len, entries)))

    def _append(self, entries: list[bytes], size: int) -> None:
        number = len(self._pages) - 1
        page = self._open_page(number)
        page.entries += entries
        if self.width:
            page.cells += self._unset * len(entries)
        self._count += len(entries)
        self._last_key = _NO_KEY
        self._resize(number, size)

    def read_many(self, keys: list[int], bytes_max: int = 2**32) -> list[bytes]:
        """Return the values of keys that exist, each cut off after `bytes_max`."""
        span = slice(NUMBER_BYTES, NUMBER_BYTES + bytes_max)
        return [
            entry[span]
            for number, start, end in self._find_runs(keys)
            for entry in self._pages[number].entries[start:end]
        ]

    def read_entries(self, keys: list[int]) -> list[bytes]:
        """Return the entries of keys that exist."""
        runs = self._find_runs(keys)
        return [*chain.from_iterable(self._pages[n].entries[start:end] for n, start, end in runs)]

    def replace_many(self, keys: list[int], values: list[bytes]) -> None:
        """Set the values of keys that exist."""
        entries = map(add, map(self.pack, keys), values)
        for number, start, end in self._find_runs(keys):
            page = self._open_page(number)
            old = page.entries[start:end]
            new = [*islice(entries, end - start)]
            self._journal.undo.append((Table._restore, self, None, old))
            page.entries[start:end] = new
            self._last_key = _NO_KEY
            self._resize(number, sum(map(len, new)) - sum(map(len, old)))
