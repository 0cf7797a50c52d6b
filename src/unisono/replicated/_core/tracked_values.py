"""Tracked values: dicts and lists that remember what a command has changed.

Interface:   `Journal`, one for each replicated object; `TrackedDict`, `TrackedList`; `DictImage`, a
             dict as it was when the image was made.
Invariants:  nothing changes but in a command; a command that raises has changed nothing; every
             value is in one place only, so that its place in the object is known.
Must not:    guard tuples: they hold nothing that can change.
"""

from collections.abc import Iterable, Iterator
from itertools import repeat
from typing import Any, Final, NoReturn, Self, SupportsIndex, TypeAlias

from unisono._base.errors import UsageError
from unisono.replicated._core.plain_values import ATOMS, PlainDict, PlainList, copy_plain, pack
from unisono.replicated._limits import PLAIN_DEPTH_MAX

ABSENT: Final = object()
"""Where there was no value."""
ITEMS_PER_CHUNK: Final = 64
_set_item: Final = dict.__setitem__

Place: TypeAlias = "tuple[TrackedDict, Any] | None"
"""The dict among the object's attributes, and the key in it, under which a value is."""
Change: TypeAlias = tuple[dict[Any, Any] | list[Any], Any, Any]
"""Container, key and former value; of a list also None and its former content."""


class _Closed(list[Any]):
    """Takes no change."""

    def append(self, _change: object) -> NoReturn:
        raise UsageError(
            "cannot modify a replicated object outside a command: call a command such as "
            "`Dict.set`, or mark your method with @command"
        )

    extend = append


_CLOSED: Final = _Closed()


class Journal:
    """What the command at hand has changed, and who looks at an earlier state."""

    __slots__ = ("images", "trace", "undo")

    def __init__(self) -> None:
        self.undo: list[Change] = _CLOSED
        """In the order of the changes."""
        self.trace: list[Any] = []
        """Keys and new values: equal in all copies, or they have drifted apart."""
        self.images: dict[int, list[dict[Any, Any]]] = {}
        """By the id of a dict: for each of its images, packed items that have changed since."""

    def open(self) -> None:
        """A command begins."""
        self.undo = []

    def close(self) -> None:
        """No command runs."""
        self.undo = _CLOSED

    def take_back(self) -> None:
        """Undo what the command has changed. A key that it had deleted is the last one now."""
        undo = self.undo
        while undo:
            container, key, old = undo.pop()
            if isinstance(container, dict):
                if old is ABSENT:
                    dict.__delitem__(container, key)
                else:
                    dict.__setitem__(container, key, old)
            elif key is None:
                list.__setitem__(container, slice(None), old)
            elif old is ABSENT:
                list.pop(container)
            elif key == len(container):
                list.append(container, old)
            else:
                list.__setitem__(container, key, old)

    def adopt(self, value: Any, place: Place, depth: int = PLAIN_DEPTH_MAX) -> Any:
        """The value as it can be part of the object: containers are copied. UsageError."""
        kind = type(value)
        if kind in ATOMS:
            return value
        if kind is tuple:
            copied = copy_plain(value, depth)
            if not _is_fixed(copied):
                raise UsageError("a replicated tuple cannot contain a list or dict: use a list")
            return copied
        if not depth:
            copy_plain(value, depth)  # says what is wrong
        if kind is dict or isinstance(value, PlainDict):
            adopted = TrackedDict(self, place, depth - 1)
            for key, each in value.items():
                _check_key(key, depth - 1)
                new = self.adopt(each, place or (adopted, key), depth - 1)
                dict.__setitem__(adopted, key, new)
            return adopted
        if kind is list or isinstance(value, PlainList):
            items = [self.adopt(each, place, depth - 1) for each in value]
            return TrackedList(self, place, depth - 1, items)
        return copy_plain(value, depth)  # says what is wrong

    def keep(self, container: "TrackedDict | TrackedList", key: Any) -> None:
        """`container` is about to change: images keep what was there."""
        place = container.place or (container, key)
        top, key = place
        for changed in self.images.get(id(top), ()):
            if key not in changed:
                assert isinstance(top, dict)
                old = dict.get(top, key, ABSENT)
                changed[key] = ABSENT if old is ABSENT else pack(old)


def _check_key(key: Any, depth: int) -> None:
    if type(key) not in ATOMS and not _is_fixed(copy_plain(key, depth)):
        raise UsageError("keys must be None, bool, int, float, str, bytes or tuples of these")


def _is_fixed(value: Any) -> bool:
    """Whether nothing in this plain value can change."""
    return type(value) in ATOMS or (type(value) is tuple and all(map(_is_fixed, value)))


class TrackedDict(PlainDict):
    """A dict of a replicated object."""

    __slots__ = ("depth", "journal", "place")

    def __init__(self, journal: Journal, place: Place, depth: int = PLAIN_DEPTH_MAX) -> None:
        """`depth`: so many containers may be in it, one within the other."""
        super().__init__()
        self.journal = journal
        self.place = place
        self.depth = depth

    def __setitem__(self, key: Any, value: Any) -> None:
        journal, new = self.journal, value
        if type(key) not in ATOMS:
            _check_key(key, self.depth)
        if type(value) not in ATOMS:
            new = journal.adopt(value, self.place or (self, key), self.depth)
            value = copy_plain(new)
        if journal.images:
            journal.keep(self, key)
        journal.undo.append((self, key, self.get(key, ABSENT)))
        journal.trace.extend((key, value))
        _set_item(self, key, new)

    def __delitem__(self, key: Any) -> None:
        journal = self.journal
        old = dict.__getitem__(self, key)
        if type(key) not in ATOMS:  # it can equal a key of another type
            _check_key(key, self.depth)
        if journal.images:
            journal.keep(self, key)
        journal.undo.append((self, key, old))
        journal.trace.append(key)
        dict.__delitem__(self, key)

    def clear(self) -> None:
        """As that of dict."""
        for key in [*self]:
            del self[key]

    def pop(self, key: Any, default: Any = ABSENT) -> Any:
        """As that of dict."""
        value = dict.get(self, key, ABSENT)
        if value is ABSENT:
            if default is ABSENT:
                raise KeyError(key)
            return default
        del self[key]
        return value

    def popitem(self) -> tuple[Any, Any]:
        """As that of dict."""
        for key in reversed(self):
            return key, self.pop(key)
        raise KeyError("popitem(): dictionary is empty")

    def setdefault(self, key: Any, default: Any = None) -> Any:
        """As that of dict."""
        if key not in self:
            self[key] = default
        return self[key]

    def update(self, *others: Any, **named: Any) -> None:
        """As that of dict."""
        items = dict(*others, **named)
        if not ATOMS.issuperset(map(type, (*items, *items.values()))):
            for key, value in items.items():
                self[key] = value
            return
        journal = self.journal
        if journal.images:
            for key in items:
                journal.keep(self, key)
        journal.undo.extend(zip(repeat(self), items, map(self.get, items, repeat(ABSENT))))
        journal.trace += items
        journal.trace += items.values()
        dict.update(self, items)

    def __ior__(self, other: Any) -> Self:  # type: ignore[misc]  # dict has overloads
        self.update(other)
        return self


class TrackedList(PlainList):
    """A list of a replicated object. Long ones are slow to change except at their end."""

    __slots__ = ("depth", "journal", "place")

    def __init__(self, journal: Journal, place: Place, depth: int, items: list[Any]) -> None:
        super().__init__(items)
        self.journal = journal
        self.place = place
        self.depth = depth

    def _adopt(self, value: Any) -> Any:
        return self.journal.adopt(value, self.place, self.depth)

    def _note(self, key: int | None, old: Any, new: Any) -> None:
        journal = self.journal
        if journal.images:
            journal.keep(self, key)
        journal.undo.append((self, key, old))
        journal.trace += (key, copy_plain(new))

    def _replace(self, items: Iterable[Any]) -> None:
        """Have other items from here on."""
        new = [self._adopt(each) for each in items]
        self._note(None, [*self], new)
        list.__setitem__(self, slice(None), new)

    def append(self, value: Any) -> None:
        """As that of list."""
        new = self._adopt(value)
        self._note(len(self), ABSENT, new)
        list.append(self, new)

    def extend(self, values: Iterable[Any]) -> None:
        """As that of list."""
        for value in [*values]:
            self.append(value)

    def __iadd__(self, values: Iterable[Any]) -> Self:  # type: ignore[misc]  # as list's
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
        new = self._adopt(value)
        self._note(index, self[index], new)
        list.__setitem__(self, index, new)

    def __delitem__(self, key: Any) -> None:
        if key in (-1, len(self) - 1):
            last = len(self) - 1
            self._note(last, self[last], None)
            list.pop(self)
            return
        items = [*self]
        del items[key]
        self._replace(items)

    def pop(self, index: SupportsIndex = -1) -> Any:
        """As that of list."""
        value = self[index]
        del self[index]
        return value

    def insert(self, index: SupportsIndex, value: Any) -> None:
        """As that of list."""
        items = [*self]
        items.insert(index, value)
        self._replace(items)

    def remove(self, value: Any) -> None:
        """As that of list."""
        del self[self.index(value)]

    def clear(self) -> None:
        """As that of list."""
        self._replace([])

    def reverse(self) -> None:
        """As that of list."""
        self._replace([*reversed(self)])

    def sort(self, *, key: Any = None, reverse: bool = False) -> None:
        """As that of list."""
        self._replace(sorted(self, key=key, reverse=reverse))


class DictImage:
    """The items of a dict as they are now, to be read while it changes."""

    def __init__(self, source: TrackedDict) -> None:
        self._source = source
        self._keys = [*source]
        self._changed: dict[Any, Any] = {}
        source.journal.images.setdefault(id(source), []).append(self._changed)

    def __del__(self) -> None:
        images = self._source.journal.images
        left = [each for each in images.pop(id(self._source)) if each is not self._changed]
        if left:
            images[id(self._source)] = left

    def chunks(self) -> Iterator[list[list[Any]]]:
        """Packed items, some at a time."""
        keys, changed, source = self._keys, self._changed, self._source
        for start in range(0, len(keys), ITEMS_PER_CHUNK):
            chunk = []
            for key in keys[start : start + ITEMS_PER_CHUNK]:
                if key in changed:
                    value, changed[key] = changed[key], None
                else:
                    value = pack(dict.__getitem__(source, key))
                chunk.append([pack(key), value])
            yield chunk
