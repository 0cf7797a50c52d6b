"""Dicts and lists that record their changes, and copy-on-write images of such dicts.

Tracking lets a replica reject changes outside a command, roll back a command that raises, digest
each command's effects, and take a snapshot while commands continue to run. Containers are copied
when they are stored, so each has exactly one place in its object. Tuples need no tracking because
they may not contain lists or dicts.
"""

from collections.abc import Iterable, Iterator
from datetime import date, datetime, timedelta
from itertools import repeat
from types import NoneType
from typing import Any, Final, NoReturn, Self, SupportsIndex, TypeAlias
from uuid import UUID

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import IMAGE_RECORD_BYTES, PLAIN_DEPTH_MAX
from unisono.replicated._state.plain_values import (
    ATOMS,
    PlainDict,
    PlainList,
    are_atom_types,
    check_container,
    copy_plain,
    encode,
    pack,
    walk_levels,
)
from unisono.replicated._state.rich_scalars import RICH_SCALARS

ABSENT: Final = object()
"""Stands for the value of a missing key."""
_MANY: Final = object()
_SCALARS: Final = RICH_SCALARS | {NoneType, bool, int, float}
_IMMUTABLE_TYPES: Final = ATOMS | RICH_SCALARS
_KEY_TYPES: Final = ATOMS | {UUID, date, datetime, timedelta}
"""Decimal and time are missing because equal values of these can leave different traces."""
_VALUE_BYTES: Final = 32
"""Added to the length of each value, so that a record's size also bounds the time it takes."""
_set_item: Final = dict.__setitem__
_delete_item: Final = dict.__delitem__

Root: TypeAlias = "TrackedDict | TrackedList | None"
"""The outermost container around a value, or None if the value is an attribute."""
Path: TypeAlias = tuple[Any, ...]
"""The name of an attribute, followed by the keys and indexes that lead to a value."""
UndoRecord: TypeAlias = tuple[dict[Any, Any] | list[Any], Any, Any]
"""`(container, key, old value)`, `(dict, _MANY, (keys, old values))` or `(list, None, items)`."""


class _ClosedUndoLog(list[Any]):
    """The undo log between commands. Rejecting its records spares every change a check."""

    def append(self, _record: object) -> NoReturn:
        raise UsageError(
            "cannot modify a replicated object outside a command: call a command such as "
            "`Dict.set`, or mark your method with @command"
        )


CLOSED_UNDO_LOG: Final = _ClosedUndoLog()


class Journal:
    """The change tracking that all the containers of one object share."""

    __slots__ = ("_needs_packing", "images", "trace", "undo")

    def __init__(self) -> None:
        self.undo: list[UndoRecord] = CLOSED_UNDO_LOG
        """The running command's changes, oldest first."""
        self.trace: list[Any] = []
        """The path, key and value of each change. Replicas whose traces differ have diverged."""
        self.images: dict[int, list[dict[Any, Any]]] = {}
        """The original values that each image has preserved, by the `id` of the image's dict."""
        self._needs_packing = False

    def open(self) -> None:
        """Allow changes."""
        self.undo = []

    def close(self) -> None:
        """Reject further changes."""
        self.undo = CLOSED_UNDO_LOG

    def take_back(self) -> None:
        """Undo the running command's changes. A key that it deleted moves to the end."""
        while self.undo:
            container, key, old = self.undo.pop()
            if isinstance(container, list):
                _restore_list(container, key, old)
            else:
                _restore_dict(container, zip(*old, strict=True) if key is _MANY else [(key, old)])

    def list_changes(self) -> tuple[list[Any], list[Any]]:
        """Return the keys and values that the running command has replaced, and their successors.

        A change inside a container that the command has also stored or removed is listed twice.
        """
        seen: set[tuple[int, Any]] = set()
        before: list[Any] = []
        after: list[Any] = []
        for container, changed, replaced in self.undo:
            if isinstance(container, list) and changed is None:
                changed, replaced = _MANY, _align(replaced, container)
            items = zip(*replaced, strict=True) if changed is _MANY else [(changed, replaced)]
            for key, old in items:
                if (id(container), key) not in seen:
                    seen.add((id(container), key))
                    keys = range(len(container)) if isinstance(container, list) else container
                    before += () if old is ABSENT else (key, old)
                    after += (key, container[key]) if key in keys else ()
        return before, after

    def adopt(
        self, value: Any, root: Root, path: Path = ("",), depth: int = PLAIN_DEPTH_MAX
    ) -> Any:
        """Return a tracked copy of `value`. Raises UsageError if an object cannot hold it."""
        kind = type(value)
        if kind in ATOMS:
            return value
        if kind is tuple or kind in RICH_SCALARS:
            value = copy_plain(value, depth)
            if not _consists_of(value, _IMMUTABLE_TYPES):
                raise UsageError("a replicated tuple cannot contain a list or dict: use a list")
            self._needs_packing = True
            return value
        if (kind is not dict and kind is not list) or depth <= 0:
            check_container(value, depth)
        if isinstance(value, dict):
            return self._adopt_dict(value, root, path, depth - 1)
        return self._adopt_list(value, root, path, depth - 1)

    def _adopt_list(self, value: list[Any], root: Root, path: Path, depth: int) -> "TrackedList":
        adopted = TrackedList(value)
        adopted.journal, adopted.root, adopted.path, adopted.depth = self, root, path, depth
        if not are_atom_types(map(type, value)):
            items = [self.adopt_item(adopted, index, each) for index, each in enumerate(value)]
            list.__setitem__(adopted, slice(None), items)
        return adopted

    def _adopt_dict(
        self, value: dict[Any, Any], root: Root, path: Path, depth: int
    ) -> "TrackedDict":
        adopted = TrackedDict(value)
        adopted.journal, adopted.root, adopted.path, adopted.depth = self, root, path, depth
        for key, each in value.items():
            if type(key) not in ATOMS:
                self.check_key(key, depth)
            if type(each) not in ATOMS:
                _set_item(adopted, key, self.adopt_item(adopted, key, each))
        return adopted

    def adopt_item(self, container: "TrackedDict | TrackedList", key: Any, value: Any) -> Any:
        """Return a tracked copy of a value that is about to be stored at `container[key]`."""
        if type(value) in ATOMS:
            return value
        root = container if container.root is None else container.root
        path = (*container.path, key if type(key) is str else _normalize(key))
        return self.adopt(value, root, path, container.depth)

    def check_key(self, key: Any, depth: int) -> None:
        """Raise UsageError unless `key`, which is not an atom, can be a key."""
        check_key(key, depth)
        if not _consists_of(key, ATOMS):
            self._needs_packing = True

    def pack(self, adopted: Any) -> Any:
        """Prepare adopted values for an immediate `encode`, without a copy if possible."""
        return pack(adopted, PLAIN_DEPTH_MAX + 1) if self._needs_packing else adopted

    def freeze(self, adopted: Any) -> Any:
        """Return an immutable stand-in for an adopted value, for the trace."""
        return adopted if type(adopted) in ATOMS else encode(self.pack(adopted))

    def preserve(self, container: "TrackedDict | TrackedList", key: Any) -> None:
        """Let the open images save the value that is about to change."""
        outermost = container
        if container.root is not None:
            outermost, key = container.root, container.path[1]
        for originals in self.images.get(id(outermost), ()):
            if key not in originals:
                assert isinstance(outermost, dict)
                old = outermost.get(key, ABSENT)
                originals[key] = ABSENT if old is ABSENT else copy_plain(old)


def _align(old: list[Any], new: list[Any]) -> tuple[range, list[Any]]:
    """Return all indexes of both lists, and the old item at each of them."""
    return range(max(len(old), len(new))), old + [ABSENT] * (len(new) - len(old))


def _restore_dict(container: dict[Any, Any], items: Iterable[tuple[Any, Any]]) -> None:
    for key, old in items:
        if old is ABSENT:
            dict.pop(container, key, None)
        else:
            _set_item(container, key, old)


def _restore_list(container: list[Any], index: int | None, old: Any) -> None:
    if index is None:
        list.__setitem__(container, slice(None), old)
    elif old is ABSENT:
        list.pop(container)
    elif index == len(container):
        list.append(container, old)
    else:
        list.__setitem__(container, index, old)


def check_key(key: Any, depth: int = PLAIN_DEPTH_MAX) -> None:
    """Raise UsageError unless `key` can be the key of a replicated dict."""
    if type(key) is tuple and depth > 0 and are_atom_types(map(type, key)):
        return
    if not _consists_of(copy_plain(key, depth), _KEY_TYPES):
        raise UsageError(
            "keys must be None, bool, int, float, str, bytes, UUID, date, datetime, timedelta or "
            f"tuples of these, got {type(key).__name__}"
        )


def _normalize(key: Any) -> Any:
    """Return the same value for all equal keys, since a dict keeps only the first of them."""
    if type(key) is tuple:
        return tuple(map(_normalize, key))
    return int(key) if type(key) is bool or (type(key) is float and key.is_integer()) else key


def _consists_of(value: Any, kinds: frozenset[type]) -> bool:
    """Return True if `value` is of one of `kinds`, or is a tuple of such values at any depth."""
    if type(value) is tuple:
        return all(_consists_of(each, kinds) for each in value)
    return type(value) in kinds


class TrackedDict(PlainDict):
    """A dict that records its changes in a journal. `Journal.adopt` creates it."""

    __slots__ = ("depth", "journal", "path", "root")
    depth: int
    """The number of levels of containers that may be nested inside this one."""
    journal: Journal
    path: Path
    root: Root

    def __setitem__(self, key: Any, value: Any) -> None:
        journal, new = self.journal, value
        if type(key) not in ATOMS:
            journal.check_key(key, self.depth)
        if type(value) not in ATOMS:
            new = journal.adopt_item(self, key, value)
            value = journal.freeze(new)
        if journal.images:
            journal.preserve(self, key)
        journal.undo.append((self, key, self.get(key, ABSENT)))
        journal.trace.extend((self.path, key, value))
        _set_item(self, key, new)

    def __delitem__(self, key: Any) -> None:
        journal = self.journal
        old = dict.__getitem__(self, key)
        if type(key) not in ATOMS:  # an enum member, for example, can equal a plain key
            journal.check_key(key, self.depth)
        if journal.images:
            journal.preserve(self, key)
        journal.undo.append((self, key, old))
        journal.trace += (self.path, key)
        _delete_item(self, key)

    def set_many(self, keys: list[Any], values: list[Any]) -> None:
        """Set each key to the corresponding value. The caller must not modify `keys` afterwards."""
        if not (are_atom_types(map(type, keys)) and are_atom_types(map(type, values))):
            for key, value in zip(keys, values, strict=True):
                self[key] = value
            return
        journal = self.journal
        if journal.images:
            for key in keys:
                journal.preserve(self, key)
        journal.undo.append((self, _MANY, (keys, [*map(self.get, keys, repeat(ABSENT))])))
        journal.trace.append(self.path)
        journal.trace += keys
        journal.trace += values
        dict.update(self, zip(keys, values, strict=True))

    def pop_many(self, keys: list[Any]) -> list[Any]:
        """Remove keys that are atoms, and return their values. Raises KeyError if one is absent."""
        journal, values = self.journal, [*map(self.__getitem__, keys)]
        if journal.images:
            for key in keys:
                journal.preserve(self, key)
        journal.undo.append((self, _MANY, (keys, values)))
        journal.trace.append(self.path)
        journal.trace += keys
        for key in keys:
            _delete_item(self, key)
        return values

    def load(self, keys: Any, values: Any) -> None:
        """Add the decoded items of a `DictImage` record, without tracking the change.

        Raises:
            WireError: If the items are malformed.
        """
        try:
            if not are_atom_types(map(type, keys)):
                for key in keys:
                    self.journal.check_key(key, self.depth)
            if not are_atom_types(map(type, values)):
                values = map(self.journal.adopt_item, repeat(self), keys, values)
            dict.update(self, zip(keys, values, strict=True))
        except (UsageError, TypeError, ValueError) as error:
            raise WireError(f"malformed snapshot record: {error}") from error

    def clear(self) -> None:
        for key in [*self]:
            del self[key]

    def pop(self, key: Any, default: Any = ABSENT) -> Any:
        value = dict.get(self, key, ABSENT)
        if value is ABSENT:
            if default is ABSENT:
                raise KeyError(key)
            return default
        del self[key]
        return value

    def popitem(self) -> tuple[Any, Any]:
        for key in reversed(self):
            return key, self.pop(key)
        raise KeyError("popitem(): dictionary is empty")

    def setdefault(self, key: Any, default: Any = None) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    def update(self, *others: Any, **named: Any) -> None:
        items = dict(*others, **named)
        self.set_many([*items], [*items.values()])

    def __ior__(self, other: Any) -> Self:  # type: ignore[misc]  # dict has overloads
        self.update(other)
        return self


class TrackedList(PlainList):
    """A list that records its changes in a journal.

    Appending, popping the last item and assigning to an index take constant time. Every other
    change copies the list.
    """

    __slots__ = ("depth", "journal", "path", "root")
    depth: int
    journal: Journal
    path: Path
    root: Root

    def _record(self, key: int | None, old: Any, new: Any) -> None:
        journal = self.journal
        if journal.images:
            journal.preserve(self, key)
        journal.undo.append((self, key, old))
        journal.trace += (self.path, key, journal.freeze(new))

    def _replace(self, items: Iterable[Any]) -> None:
        new = [self.journal.adopt_item(self, index, each) for index, each in enumerate(items)]
        self._record(None, [*self], new)
        list.__setitem__(self, slice(None), new)

    def append(self, value: Any) -> None:
        new = self.journal.adopt_item(self, len(self), value)
        self._record(len(self), ABSENT, new)
        list.append(self, new)

    def extend(self, values: Iterable[Any]) -> None:
        for value in [*values]:
            self.append(value)

    def __iadd__(self, values: Iterable[Any]) -> Self:  # type: ignore[misc]  # list has the same signature
        self.extend(values)
        return self

    def __imul__(self, count: SupportsIndex) -> Self:
        self._replace([*self] * count)
        return self

    def __setitem__(self, key: Any, value: Any) -> None:
        if isinstance(key, slice):
            items = [*self]
            items[key] = value
            self._replace(items)
            return
        index = range(len(self))[key]
        new = self.journal.adopt_item(self, index, value)
        self._record(index, self[index], new)
        list.__setitem__(self, index, new)

    def __delitem__(self, key: Any) -> None:
        if key in (-1, len(self) - 1):
            last = len(self) - 1
            self._record(last, self[last], None)
            list.pop(self)
            return
        items = [*self]
        del items[key]
        self._replace(items)

    def pop(self, index: SupportsIndex = -1) -> Any:
        value = self[index]
        del self[index]
        return value

    def insert(self, index: SupportsIndex, value: Any) -> None:
        items = [*self]
        items.insert(index, value)
        self._replace(items)

    def remove(self, value: Any) -> None:
        del self[self.index(value)]

    def clear(self) -> None:
        self._replace([])

    def reverse(self) -> None:
        self._replace([*reversed(self)])

    def sort(self, *, key: Any = None, reverse: bool = False) -> None:
        self._replace(sorted(self, key=key, reverse=reverse))


class DictImage:
    """A copy-on-write image of one of an object's attributes, for a snapshot.

    Creating an image copies only the list of keys. A value is copied when it first changes, for as
    long as the image exists.
    """

    def __init__(self, source: TrackedDict) -> None:
        self._source = source
        self._keys = [*source]
        self._originals: dict[Any, Any] = {}
        source.journal.images.setdefault(id(source), []).append(self._originals)

    def __del__(self) -> None:
        images = self._source.journal.images
        others = [each for each in images.pop(id(self._source)) if each is not self._originals]
        if others:
            images[id(self._source)] = others

    def records(self, *labels: Any) -> Iterator[bytes]:
        """Yield the items as encoded lists `[*labels, keys, values]`, for `TrackedDict.load`.

        A record has roughly IMAGE_RECORD_BYTES at most, unless it holds a single larger item.
        """
        start, count = 0, 16
        while keys := self._keys[start : start + count]:
            values = [*map(self._source.get, keys)]
            if self._originals:
                values = [*map(self._originals.get, keys, values)]
            size = _estimate_size(keys) + _estimate_size(values)
            if size > IMAGE_RECORD_BYTES and len(keys) > 1:
                count = len(keys) // 2
                continue
            if not are_atom_types(map(type, keys)):
                keys = [*map(pack, keys)]
            yield encode([*labels, keys, self._source.journal.pack(values)])
            start += len(keys)
            count = len(keys) * IMAGE_RECORD_BYTES * 3 // 4 // size or 1


def _estimate_size(values: list[Any]) -> int:
    """Estimate the encoded size of `values`, stopping as soon as it is too much for one record."""
    size = 0
    for level, kinds in walk_levels(values):
        size += _VALUE_BYTES * len(level)
        if kinds.isdisjoint(_SCALARS):
            size += sum(map(len, level))
        elif not kinds <= _SCALARS:
            size += sum([len(each) for each in level if type(each) not in _SCALARS])
        if size > IMAGE_RECORD_BYTES:
            break
    return size
