"""Attributes and dicts that record their changes, and copy-on-write images of them.

Every change of an object goes through its `Journal`. That lets a replica roll back a command that
raises, reject changes outside a command, and stream a snapshot while commands continue to run.
"""

from collections.abc import Iterable, Iterator
from itertools import repeat
from types import NoneType
from typing import TYPE_CHECKING, Any, ClassVar, Final, NoReturn, TypeAlias

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import IMAGE_RECORD_BYTES
from unisono.replicated._wire.plain_values import (
    ATOMS,
    PlainDict,
    are_atom_types,
    copy_plain,
    encode,
    walk_levels,
)

ABSENT: Final = object()
"""Stands for the value of a missing key."""
_MANY: Final = object()
_SCALARS: Final = frozenset({NoneType, bool, int, float})
_VALUE_BYTES: Final = 32
"""Added to the length of each value, so that a record's size also bounds the time it takes."""
_set_item: Final = dict.__setitem__
_delete_item: Final = dict.__delitem__

Root: TypeAlias = "tuple[TrackedDict, Any] | None"
"""The attribute that contains a nested dict, and the key there. None for an attribute itself."""
UndoRecord: TypeAlias = tuple[dict[Any, Any], Any, Any]
"""`(dict, key, old value)` or `(dict, _MANY, (keys, old values))`."""


class _ClosedUndoLog(list[Any]):
    """The undo log between commands. Rejecting its records spares every change a check."""

    def append(self, _record: object) -> NoReturn:
        raise UsageError("cannot modify a replicated object outside a command")


CLOSED_UNDO_LOG: Final = _ClosedUndoLog()


class Journal:
    """The undo log and the open images of one object."""

    __slots__ = ("images", "undo")

    def __init__(self) -> None:
        self.undo: list[UndoRecord] = CLOSED_UNDO_LOG
        """The running command's changes, oldest first."""
        self.images: dict[int, list[dict[Any, Any]]] = {}
        """The original values that each image has preserved, by the `id` of the image's dict."""

    def open(self) -> None:
        """Allow changes."""
        self.undo = []

    def close(self) -> None:
        """Reject further changes."""
        self.undo = CLOSED_UNDO_LOG

    def roll_back(self) -> None:
        """Undo the running command's changes. A key that it deleted moves to the end."""
        while self.undo:
            container, key, old = self.undo.pop()
            _restore(container, zip(*old, strict=True) if key is _MANY else [(key, old)])

    def adopt(self, value: Any, root: Root = None) -> Any:
        """Return a tracked copy of `value`. Raises UsageError if an object cannot hold it."""
        if type(value) in ATOMS:
            return value
        if not isinstance(value, dict):
            raise UsageError(f"an object cannot hold a {type(value).__name__}: encode it")
        adopted = TrackedDict()
        adopted.journal, adopted.root = self, root
        for key, each in value.items():
            _set_item(adopted, key, self.adopt(each, root or (adopted, key)))
        return adopted

    def preserve(self, container: "TrackedDict", key: Any) -> None:
        """Let the open images save the value that is about to change."""
        outermost, key = container.root or (container, key)
        for originals in self.images.get(id(outermost), ()):
            if key not in originals:
                old = outermost.get(key, ABSENT)
                originals[key] = ABSENT if old is ABSENT else copy_plain(old)


def _restore(container: dict[Any, Any], items: Iterable[tuple[Any, Any]]) -> None:
    for key, old in items:
        if old is ABSENT:
            dict.pop(container, key, None)
        else:
            _set_item(container, key, old)


class TrackedDict(PlainDict):
    """A dict that records its changes in a journal. `Journal.adopt` creates it.

    The keys are atoms, and the values are atoms or such dicts. A dict is copied when it is stored,
    so it has exactly one place in its object.
    """

    __slots__ = ("journal", "root")
    journal: Journal
    root: Root

    def __setitem__(self, key: Any, value: Any) -> None:
        journal = self.journal
        if type(value) not in ATOMS:
            value = self._adopt(key, value)
        if journal.images:
            journal.preserve(self, key)
        journal.undo.append((self, key, self.get(key, ABSENT)))
        _set_item(self, key, value)

    def __delitem__(self, key: Any) -> None:
        journal = self.journal
        old = dict.__getitem__(self, key)
        if journal.images:
            journal.preserve(self, key)
        journal.undo.append((self, key, old))
        _delete_item(self, key)

    def _adopt(self, key: Any, value: Any) -> Any:
        return self.journal.adopt(value, self.root or (self, key))

    def pop(self, key: Any, default: Any = ABSENT) -> Any:
        value = dict.get(self, key, ABSENT)
        if value is ABSENT:
            if default is ABSENT:
                raise KeyError(key)
            return default
        del self[key]
        return value

    def set_many(self, keys: list[Any], values: list[Any]) -> None:
        """Set each key to the corresponding value. The caller must not modify `keys` afterwards."""
        if not are_atom_types(map(type, values)):
            values = [*map(self._adopt, keys, values)]
        journal = self.journal
        if journal.images:
            for key in keys:
                journal.preserve(self, key)
        journal.undo.append((self, _MANY, (keys, [*map(self.get, keys, repeat(ABSENT))])))
        dict.update(self, zip(keys, values, strict=True))

    def pop_many(self, keys: list[Any]) -> list[Any]:
        """Remove keys, and return their values. Raises KeyError if one is absent."""
        journal, values = self.journal, [*map(self.__getitem__, keys)]
        if journal.images:
            for key in keys:
                journal.preserve(self, key)
        journal.undo.append((self, _MANY, (keys, values)))
        for key in keys:
            _delete_item(self, key)
        return values

    def load(self, keys: Any, values: Any) -> None:
        """Add the decoded items of a `DictImage` record, without tracking the change.

        Raises:
            WireError: If the items are malformed.
        """
        try:
            if not are_atom_types(map(type, values)):
                values = [self._adopt(*each) for each in zip(keys, values, strict=True)]
            dict.update(self, zip(keys, values, strict=True))
        except (UsageError, TypeError, ValueError) as error:
            raise WireError(f"malformed snapshot record: {error}") from error

    def _refuse(self, *_arguments: object, **_keywords: object) -> NoReturn:
        raise TypeError("this method would bypass the journal: use `set_many` or `pop_many`")

    clear = popitem = setdefault = update = __ior__ = _refuse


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
            yield encode([*labels, keys, values])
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


class Tracked:
    """An object, or a part of one, whose attributes are replicated. They hold atoms and dicts.

    The exception is what a subclass names in `__slots__`. Each replica derives that for itself: it
    is in no snapshot and is not rolled back, so a command must not fail after changing it.
    """

    __slots__ = ("__dict__", "_journal")
    _local_names: ClassVar[frozenset[str]] = frozenset({"_journal"})

    def __init_subclass__(cls) -> None:
        cls._local_names |= {*vars(cls).get("__slots__", ())}

    def __init__(self, journal: Journal) -> None:
        self._journal = journal

    if not TYPE_CHECKING:  # a type checker would accept any attribute

        def __setattr__(self, name: str, value: Any) -> None:
            fields = self.__dict__
            if name in fields:
                self._journal.undo.append((fields, name, fields[name]))
            elif name in self._local_names:
                object.__setattr__(self, name, value)
                return
            else:
                assert self._journal.undo is CLOSED_UNDO_LOG, f"`__init__` must define {name}"
            fields[name] = value if type(value) in ATOMS else self._journal.adopt(value)

    def index_loaded(self, attribute: str, keys: list[Any], values: list[Any]) -> None:
        """Update what is derived from a dict, after some of its items have been loaded."""
