"""The values that this process has read with unknown fields, for as long as it uses them.

An instance has no room for such fields, and most kinds of record allow no weak reference. This
table therefore holds the values, and sees from their reference counts when nobody else does. A copy
keeps its original in the table, if `copies` has seen it or the two share `Part.anchors`.

It needs no lock: each change is one operation on a dict, and only its totals may drift until the
next sweep.
"""

from collections import Counter
from contextvars import Context, ContextVar
from gc import get_referents
from operator import gt, sub
from sys import getrefcount
from typing import Final, NamedTuple
from weakref import ref

from unisono._base.limits import KIB, MIB
from unisono.store.client.copies import mark_keys, watch_class
from unisono.store.wire.value_parts import Part, is_distinct

REMEMBERED_BYTES_MAX: Final = 256 * MIB
"""The approximate memory of the table, beyond which it forgets the oldest values."""
_PART_BYTES: Final = KIB
_SWEEP_BYTES_MIN: Final = 64 * KIB
_OWN_READS_MAX: Final = 16


class RememberedValue:
    """A value with unknown fields. Create it while only `root` refers to the value."""

    __slots__ = (
        "_counts", "_inner_counts", "_objects", "_read_bytes", "copies", "marks", "parts", "root",
        "weak_copies",
    )  # fmt: skip

    def __init__(self, root: Part, stored_bytes: int) -> None:
        self.root = root
        self.parts = [part for part in root.walk() if is_distinct(part.value)]
        self.weak_copies: dict[int, ref[object]] = {}
        """The instances that were made as copies of its records, by their IDs."""
        self.copies: dict[int, object] = {}
        """Those that allow no weak reference."""
        self.marks = [
            (key, part)
            for part in self.parts
            if part.unknown and type(part.value) is dict
            for key in mark_keys(part.value)
        ]
        """The keys by which the copies of each `TypedDict` are recognised."""
        self._read_bytes = 2 * stored_bytes + _PART_BYTES * len(self.parts)
        self._objects = [part.value for part in self.parts]
        self._objects += [each for part in self.parts for each in part.anchors.values()]
        self._objects += [key for key, _ in self.marks]
        self._counts = [*map(getrefcount, self._objects)]
        self._inner_counts = self._count_inner_references()

    def _count_inner_references(self) -> list[int]:
        """Return how often the value's own parts now refer to each of `_objects`."""
        values = [part.value for part in self.parts]
        own = {*map(id, values)}
        referents = get_referents(*values)
        attributes = [each for each in referents if type(each) is dict and id(each) not in own]
        counts = Counter(map(id, [*referents, *get_referents(*attributes)]))
        return [counts[id(each)] for each in self._objects]

    @property
    def size_bytes(self) -> int:
        """The approximate memory that the table needs for it."""
        part_bytes = self._read_bytes // max(len(self.parts), 1)
        return self._read_bytes + part_bytes * len(self.copies)

    @property
    def is_used(self) -> bool:
        """Whether the program refers to the value, to anything in it, or to a copy."""
        counts = [*map(getrefcount, self._objects)]
        if any(map(gt, counts, self._counts)) or self.copies or self.weak_copies:
            return True
        # A part that was taken out of its parent has lost one reference, and may have gained one.
        outer_counts = map(sub, counts, self._count_inner_references())
        return any(map(gt, outer_counts, map(sub, self._counts, self._inner_counts)))

    @property
    def is_held(self) -> bool:
        """Whether the program refers to the value itself."""
        return next(map(getrefcount, self._objects)) > self._counts[0]

    def list_unused_copies(self) -> list[object]:
        """Return the copies to which only this object refers."""
        probe = object()  # its variable stands for the entry in `copies`
        copies = [probe, *self.copies.values()]
        unused, *counts = map(getrefcount, copies)
        return [each for each, count in zip(copies[1:], counts, strict=True) if count <= unused]


class _Source(NamedTuple):
    """A record that was read, and the value that it is part of."""

    part: Part
    read: RememberedValue


_OWN_READS: Final[ContextVar[tuple[RememberedValue, ...]]] = ContextVar("own reads", default=())
"""The latest ones of this thread or task.

Only these can make its writes raise. Otherwise, a cache or a worker would stop every producer in
its process.
"""
_OWN_CALLS: Final[ContextVar[tuple[Context, ...]]] = ContextVar("own calls", default=())
"""The contexts in which callbacks decode the answers to the latest calls of this task."""
_OWN_JOB: Final[ContextVar[RememberedValue | None]] = ContextVar("own job", default=None)


class RecentReads:
    """Finds the stored data from which an object has come."""

    def __init__(self) -> None:
        self.reads: dict[RememberedValue, None] = {}
        """Oldest first. While there are none, no write has to look for anything."""
        self._by_root: dict[int, RememberedValue] = {}
        self._parts: dict[int, Part] = {}
        self._owners: dict[int, Part] = {}
        """The record that has each anchor."""
        self._sources: dict[int, _Source] = {}
        """The origin of each record with unknown fields, of each copy of one, and of each mark."""
        self._bytes_until_sweep = _SWEEP_BYTES_MIN

    def add(self, read: RememberedValue, *, is_job: bool) -> None:
        """Remember a value, to which the caller must refer by now."""
        self.charge(read.size_bytes)
        for part in read.parts:
            self._parts[id(part.value)] = part
            self._owners.update(dict.fromkeys(map(id, part.anchors.values()), part))
            if part.unknown:
                self._sources[id(part.value)] = _Source(part, read)
                watch_class(type(part.value), _note_copy)
        self._sources.update((id(key), _Source(part, read)) for key, part in read.marks)
        self.reads[read] = None
        self._by_root[id(read.root.value)] = read
        if not is_job:  # a consumer decodes a whole batch before it runs the first handler
            _OWN_READS.set((*_OWN_READS.get(), read)[-_OWN_READS_MAX:])

    def note_copy(self, original: object, copy: object) -> None:
        """Give an instance the origin of the one from which it is being copied."""
        source = self._sources.get(id(original))
        number = id(copy)
        if source is None or number in self._sources:  # a class may hand out an instance again
            return
        read = source.read

        def forget(_: object) -> None:
            self._sources.pop(number, None)
            read.weak_copies.pop(number, None)

        try:  # a strong reference would keep a copy that refers to itself alive
            read.weak_copies[number] = ref(copy, forget)
        except TypeError:
            read.copies[number] = copy
        self._sources[number] = source
        self.charge(0)

    def note_job(self, value: object) -> None:
        """Record that this thread or task now works on the value of a job."""
        if self.reads:
            _OWN_JOB.set(self._by_root.get(id(value)))

    def open_call(self) -> Context:
        """Return a context whose reads count as those of the calling task."""
        context = Context()
        _OWN_CALLS.set((*_OWN_CALLS.get(), context)[-_OWN_READS_MAX:])
        return context

    def find(self, value: object) -> Part | None:
        """Return the part that is this very object."""
        return self._parts.get(id(value))

    def find_original(self, copy: object) -> Part | None:
        """Return the record with unknown fields from which an object was seen to be copied."""
        signs = copy if type(copy) is dict else [copy]
        return next((x.part for x in map(self._sources.get, map(id, signs)) if x), None)

    def list_relatives(self, copy: Part) -> list[Part]:
        """Return the records of the same class that share an anchor with a record."""
        found: dict[Part, None] = {}
        for name, each in copy.anchors.items():
            owner = self._owners.get(id(each))
            if owner and owner.anchors.get(name) is each and type(owner.value) is type(copy.value):
                found[owner] = None
        # All `TypedDict`s have one class.
        return [each for each in found if each.digests.keys() <= copy.digests.keys()]

    def list_held(self) -> list[Part]:
        """Return the latest values that this thread or task has read, and that are still held."""
        own = [_OWN_JOB.get(), *_OWN_READS.get()]
        own += [each for call in _OWN_CALLS.get() for each in call.get(_OWN_READS, ())]
        return [each.root for each in own if each and each in self.reads and each.is_held]

    def charge(self, size_bytes: int) -> None:
        """Count some work, and sweep once it has paid for that."""
        self._bytes_until_sweep -= size_bytes + _PART_BYTES
        if self._bytes_until_sweep <= 0:
            self.sweep()

    def sweep(self) -> None:
        """Forget the values that are no longer used."""
        kept_bytes = 0
        for read in reversed([*self.reads]):
            self._forget_copies(read, read.list_unused_copies())
            if kept_bytes + read.size_bytes <= REMEMBERED_BYTES_MAX and read.is_used:
                kept_bytes += read.size_bytes
            else:
                self._forget(read)
        self._bytes_until_sweep = max(kept_bytes // 4, _SWEEP_BYTES_MIN)

    def _forget_copies(self, read: RememberedValue, copies: list[object]) -> None:
        for each in copies:
            self._sources.pop(id(each), None)
            read.copies.pop(id(each), None)

    def _forget(self, read: RememberedValue) -> None:
        self.reads.pop(read, None)
        self._by_root.pop(id(read.root.value), None)
        living = [each() for each in [*read.weak_copies.values()]]
        self._forget_copies(read, [*read.copies.values(), *living])
        for key, _ in read.marks:
            self._sources.pop(id(key), None)
        for part in read.parts:
            self._parts.pop(id(part.value), None)
            self._sources.pop(id(part.value), None)
            for each in part.anchors.values():
                self._owners.pop(id(each), None)


RECENT_READS: Final = RecentReads()


def _note_copy(original: object, copy: object) -> None:
    """Stand in for the method, which would take the table into a class pickled by value."""
    RECENT_READS.note_copy(original, copy)
