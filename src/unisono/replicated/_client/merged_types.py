"""The built-in types as mirrors with `writes="always"`, which have no revisions and no expiry."""

from collections.abc import Iterator, Mapping
from typing import Any, ClassVar, Final, Generic, NoReturn, get_args, get_origin

from unisono._base.errors import UsageError
from unisono.replicated._state.calls import Call, map_result
from unisono.replicated._state.collection_types import CounterState, SetState
from unisono.replicated._state.keys.dictionary import DictState
from unisono.replicated._state.keys.records import HEADER_BYTES
from unisono.replicated._state.replicated_object import Replicated
from unisono.replicated._state.values import UNTYPED, Codec, K, V


class View:
    """Encodes the arguments of a state machine, and decodes its contents."""

    __slots__ = ("_keys", "_state", "_values")
    state_class: ClassVar[type[Replicated]]

    def __init__(self, state: Any, declared: object) -> None:
        codecs = [*map(Codec, get_args(declared))] or [UNTYPED]
        self._state, self._keys, self._values = state, codecs[0], codecs[-1]


class _Collection(View, Generic[K]):
    __slots__ = ()

    def __contains__(self, key: object) -> bool:
        try:
            return self._keys.encode_key(key) in self._state._items
        except UsageError:
            return False

    def __iter__(self) -> Iterator[K]:
        return map(self._keys.decode_key, [*self._state._items])

    def __len__(self) -> int:
        return len(self._state._items)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {len(self)}>"


class MergedDict(_Collection[K], Mapping[K, V]):
    """A mapping in which the later of two concurrent writes wins, and a write beats a deletion."""

    __slots__ = ()
    state_class = DictState
    _state: DictState

    def __getitem__(self, key: K) -> V:
        if key not in self:
            raise KeyError(key)
        record = self._state._items[self._keys.encode_key(key)]
        value: V = self._values.decode(record[HEADER_BYTES:])
        return value

    def __setitem__(self, key: K, value: V) -> NoReturn:
        raise UsageError("a change has to be awaited: use `set(key, value)`")

    def __delitem__(self, key: K) -> NoReturn:
        raise UsageError("a change has to be awaited: use `delete(key)`")

    def set(self, key: K, value: V) -> Call[None]:
        """Set `key` to `value`."""
        written = self._state._put(self._keys.encode_key(key), self._values.encode(value))
        return map_result(written, lambda _revision: None)

    def update(self, items: Mapping[K, V]) -> Call[None]:
        """Atomically set all the keys and values in `items`."""
        keys, values = self._keys.encode_key, self._values.encode
        return self._state._update({keys(key): values(value) for key, value in items.items()})

    def delete(self, key: K) -> Call[bool]:
        """Remove `key`, and return True if it was present."""
        return self._state._delete(self._keys.encode_key(key))

    def clear(self) -> Call[int]:
        """Remove all keys, and return their number."""
        return self._state._clear()


class MergedSet(_Collection[K]):
    """A set in which an addition beats a concurrent removal."""

    __slots__ = ()
    state_class = SetState
    _state: SetState

    def add(self, member: K) -> Call[bool]:
        """Add `member`, and return True if it was absent."""
        return self._state._add(self._keys.encode_key(member))

    def discard(self, member: K) -> Call[bool]:
        """Remove `member`, and return True if it was present."""
        return self._state._discard(self._keys.encode_key(member))

    def clear(self) -> Call[None]:
        """Remove all elements."""
        return self._state.clear()


class MergedCounter(View):
    """A counter that keeps the additions of all partitions."""

    __slots__ = ()
    state_class = CounterState
    _state: CounterState

    @property
    def value(self) -> int:
        """The sum of the additions that this replica has seen."""
        return self._state._value

    def add(self, amount: int = 1) -> Call[int]:
        """Add `amount`, which may be negative, and return the new value."""
        return self._state.add(amount)

    def __repr__(self) -> str:
        return f"<MergedCounter at {self.value}>"


_VIEWS: Final[dict[str, type[View]]] = {
    "Counter": MergedCounter,
    "Dict": MergedDict,
    "Set": MergedSet,
}


def find_view(declared: object) -> type[View] | None:
    """Return the view for a built-in type of either API. Raises UsageError if it has none."""
    cls = get_origin(declared) or declared
    if not isinstance(cls, type) or not cls.__module__.startswith(f"{__package__}."):
        return None
    if cls.__name__ not in _VIEWS:
        raise UsageError(f"a {cls.__name__} cannot be mirrored: use `open`")
    return _VIEWS[cls.__name__]
