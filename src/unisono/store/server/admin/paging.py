"""Containers that keep most of their items in a temporary file, for a state that is read offline.

A log can be as large as the snapshot before it, and its writes depend on all objects. An export
therefore runs the whole state machine, which gets these containers from `state.containers`.

Items pass through a write-back cache, and leave it in the order of their last look-up. The state
must therefore change a block before it looks up the next one.
"""

import io
import pickle
import sqlite3
from array import array
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, MutableMapping
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING, Final, Generic, TypeAlias, cast, overload

from unisono._base.errors import StorageError
from unisono._base.limits import MIB
from unisono.store import limits
from unisono.store.state.containers import BlockList, Containers, K, T, V, containers
from unisono.store.state.leases import LeaseTable
from unisono.store.state.store_clock import StoreClock

if TYPE_CHECKING:
    from unisono.store.state.tables import _Leaf

CACHE_BYTES: Final = 4 * MIB
OBJECTS_CACHED_MAX: Final = limits.UNPACKED_OBJECTS_MAX + 256
"""Leaves room for large objects beside the small ones, which are packed instead."""
_ITEM_BYTES: Final = 64
_SLOT_BYTES: Final = 400
_BLOCK_OWNER: Final = 0
_SETUP: Final = """
PRAGMA temp_store = FILE;
PRAGMA temp.journal_mode = OFF;
CREATE TEMP TABLE items (owner, key, data, PRIMARY KEY (owner, key));
"""
_Key: TypeAlias = tuple[int, int | bytes]
"""The number of a container, and a key in it."""


class _FileError(BaseException):
    """Is no Exception, which would pass for the result of a command, and so lose its write."""


@contextmanager
def paging() -> Iterator["Pager"]:
    """Give paged containers to all state that the block creates. Raises StorageError."""
    token = containers.set(pager := Pager())
    try:
        yield pager
    except _FileError as error:
        problem = f"cannot use a temporary file ({error})"
        raise StorageError(f"{problem}: set TMPDIR to a directory with more space") from None
    finally:
        containers.reset(token)
        pager.close()


class Pager(Containers):
    """A private temporary database, and the containers whose items it holds."""

    def __init__(self) -> None:
        self._database = sqlite3.connect(":memory:")
        self._database.executescript(_SETUP)
        self.numbers = count(_BLOCK_OWNER + 1)
        self.dropped = deque["array[int]"]()
        """The numbers of blocks that have no list any more."""
        self.values = _Cache(self, CACHE_BYTES, _measure, pickle.dumps, pickle.loads)
        self.objects = _Cache(self, OBJECTS_CACHED_MAX, lambda _: 1, self._dump, self._load)
        self._shared: dict[int, object] = {}

    def new_blocks(self, first: T) -> BlockList[T]:
        """Return a list of blocks."""
        while self.dropped:
            for number in self.dropped.pop():
                self.values.delete((_BLOCK_OWNER, number))
        blocks: _PagedBlocks[T] = _PagedBlocks(self, array("Q"))
        blocks[:] = [first]
        return blocks

    def new_dict(self) -> MutableMapping[K, V]:
        """Return a mapping of numbers or bytes to numbers or bytes."""
        return _PagedDict(self, has_objects=False)

    def new_directory(self) -> MutableMapping[bytes, T]:
        """Return a mapping of names to running objects."""
        return _PagedDict(self, has_objects=True)

    def new_history(self) -> list[bytes]:
        """Return a list that stays empty, since nobody watches this state."""
        return _Sink()

    def new_spool(self) -> "_Spool[T]":
        """Return a list that can only be appended to and iterated over."""
        return _Spool(self)

    def execute(self, statement: str, *parameters: object) -> int | bytes | None:
        """Run a statement, and return the first value of its result, or None."""
        try:
            row = self._database.execute(statement, parameters).fetchone()
        except sqlite3.Error as error:
            raise _FileError(error) from error
        return row[0] if row else None

    def write(self, key: _Key, data: bytes) -> None:
        """Put an item into the file."""
        self.execute("REPLACE INTO items VALUES (?, ?, ?)", *key, data)

    def read(self, key: _Key) -> bytes | None:
        """Return the data of an item in the file, or None."""
        data = self.execute("SELECT data FROM items WHERE owner = ? AND key = ?", *key)
        return cast("bytes | None", data)

    def _dump(self, value: object) -> bytes:
        pickler = pickle.Pickler(file := io.BytesIO())
        pickler.persistent_id = self._share  # type: ignore[method-assign]  # as pickle documents
        pickler.dump(value)
        return file.getvalue()

    def _share(self, value: object) -> int | None:
        """Keep what all objects have in common from being copied with one of them."""
        if type(value) not in (LeaseTable, StoreClock, Pager):
            return None
        self._shared[id(value)] = value
        return id(value)

    def _load(self, data: bytes) -> object:
        unpickler = pickle.Unpickler(io.BytesIO(data))  # noqa: S301  # only `_dump` writes it
        unpickler.persistent_load = self._shared.__getitem__  # type: ignore[method-assign]  # likewise
        return unpickler.load()

    def close(self) -> None:
        """Delete the file, and break the cycles that the garbage collector cannot see."""
        self._database.close()
        self.values.items.clear()
        self.objects.items.clear()


def _measure(value: object) -> int:
    if type(value) is list:
        return _SLOT_BYTES + _ITEM_BYTES * len(value)
    if isinstance(value, int | bytes):
        return _SLOT_BYTES + value.__sizeof__()
    page = cast("_Leaf", value)
    return _SLOT_BYTES + page.size_bytes + _ITEM_BYTES * len(page.entries)


class _Cache:
    """The items that were looked up last. Any of them may have been changed in place."""

    def __init__(
        self,
        pager: Pager,
        size_max: int,
        measure: Callable[[object], int],
        encode: Callable[[object], bytes],
        decode: Callable[[bytes], object],
    ) -> None:
        self.items = OrderedDict[_Key, tuple[object, int]]()
        self._pager, self._size, self._size_max = pager, 0, size_max
        self._measure, self._encode, self._decode = measure, encode, decode

    def get(self, key: _Key) -> object:
        if item := self.items.get(key):
            return self.put(key, item[0])
        data = self._pager.read(key)
        return data and self.put(key, self._decode(data))

    def put(self, key: _Key, value: object) -> object:
        self._size -= self.items.pop(key, (None, 0))[1]
        self.shrink(self._size_max)
        self.items[key] = value, (size := self._measure(value))
        self._size += size
        return value

    def delete(self, key: _Key) -> None:
        self._size -= self.items.pop(key, (None, 0))[1]
        self._pager.execute("DELETE FROM items WHERE owner = ? AND key = ?", *key)

    def shrink(self, size_max: int) -> None:
        while self._size > size_max:
            key, (value, size) = self.items.popitem(last=False)
            self._size -= size
            self._pager.write(key, self._encode(value))


class _PagedBlocks(Generic[T]):
    """A `BlockList` that has only the numbers of its blocks."""

    __slots__ = ("_numbers", "_pager")

    def __init__(self, pager: Pager, numbers: "array[int]") -> None:
        self._pager, self._numbers = pager, numbers

    def __len__(self) -> int:
        return len(self._numbers)

    def __iter__(self) -> Iterator[T]:
        return (self[index] for index in range(len(self)))

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> list[T]: ...
    def __getitem__(self, index: int | slice) -> object:
        get = self._pager.values.get
        if isinstance(index, slice):
            return [get((_BLOCK_OWNER, number)) for number in self._numbers[index]]
        return get((_BLOCK_OWNER, self._numbers[index]))

    def __setitem__(self, index: int | slice, value: T | Iterable[T]) -> None:
        if isinstance(index, slice):
            assert isinstance(value, Iterable)
            for number in self._numbers[index]:
                self._pager.values.delete((_BLOCK_OWNER, number))
            self._numbers[index] = array("Q", map(self._add, value))
        else:
            self._pager.values.put((_BLOCK_OWNER, self._numbers[index]), value)

    def _add(self, block: object) -> int:
        self._pager.values.put((_BLOCK_OWNER, number := next(self._pager.numbers)), block)
        return number

    def __delitem__(self, index: int) -> None:
        self._pager.values.delete((_BLOCK_OWNER, self._numbers.pop(index)))

    def __reduce__(self) -> tuple[object, ...]:
        """Hand the blocks over to the copy, so that they outlive this list."""
        numbers, self._numbers = self._numbers, array("Q")
        return _PagedBlocks, (self._pager, numbers)

    def __del__(self) -> None:
        self._pager.dropped.append(self._numbers)  # this may interrupt any change of the cache


class _PagedDict(MutableMapping[K, T]):
    """A mapping without None among its values."""

    def __init__(self, pager: Pager, *, has_objects: bool) -> None:
        self._pager, self._has_objects = pager, has_objects
        self._owner, self._count = next(pager.numbers), 0

    @property
    def _cache(self) -> _Cache:
        return self._pager.objects if self._has_objects else self._pager.values

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, key: K) -> T:
        if not self._count or (value := self._cache.get((self._owner, key))) is None:
            raise KeyError(key)
        return cast("T", value)

    def __setitem__(self, key: K, value: T) -> None:
        self._count += key not in self
        self._cache.put((self._owner, key), value)

    def __delitem__(self, key: K) -> None:
        self._count -= key in self
        self._cache.delete((self._owner, key))

    def __iter__(self) -> Iterator[K]:
        self._cache.shrink(0)
        key: int | bytes | None
        query, key = "SELECT min(key) FROM items WHERE owner = ? AND key > ?", -1
        while (key := self._pager.execute(query, self._owner, key)) is not None:
            yield cast("K", key)


class _Sink(list[bytes]):
    def append(self, _item: bytes) -> None:
        pass

    def extend(self, _items: Iterable[bytes]) -> None:
        pass


class _Spool(Generic[T]):
    def __init__(self, pager: Pager) -> None:
        self._pager, self._owner, self._count = pager, next(pager.numbers), 0

    def append(self, item: T, /) -> None:
        self._pager.write((self._owner, self._count), pickle.dumps(item))
        self._count += 1

    def __iter__(self) -> Iterator[T]:
        keys = ((self._owner, number) for number in range(self._count))
        return map(pickle.loads, cast("Iterator[bytes]", map(self._pager.read, keys)))
