"""The methods of `Dict` that read the local replica."""

from collections.abc import AsyncIterator, Callable, ItemsView, Iterator, KeysView, ValuesView
from contextlib import AbstractAsyncContextManager
from itertools import islice
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, cast, overload

from unisono._base.errors import UsageError
from unisono.replicated._state.key_encoding import decode_key_for_display
from unisono.replicated._state.keys.commands import Commands
from unisono.replicated._state.keys.history import FIRST_REVISION, RawEvent
from unisono.replicated._state.keys.records import HEADER, HEADER_BYTES, validate_number
from unisono.replicated._state.keys.results import Entry, KeyEvent
from unisono.replicated._state.keys.timers import Timer
from unisono.replicated._state.replicated_object import ITEMS_SHOWN_MAX
from unisono.replicated._state.values import K, V, decode_for_display

T = TypeVar("T")


class KeyServices(Protocol):
    """What an open `Dict` needs from the event loop."""

    def estimate_clock_ms(self) -> float:
        """Return the value that a tick would give the logical clock now."""

    def watch(self, prefix: str, after: int, convert: Callable[[RawEvent], T]) -> AsyncIterator[T]:
        """Return an iterator over the events that follow a revision."""

    def keep_alive(self, ttl_ms: int) -> AbstractAsyncContextManager[int]:
        """Return a context manager that grants, renews and revokes a lease."""


class Reads(Commands, Generic[K, V]):
    """The read-only half of the interface. Every value that it returns is a new copy."""

    @property
    def revision(self) -> int:
        """The revision of the last change that the local replica has seen, or 1 if none."""
        return self._revision

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: T) -> V | T: ...
    def get(self, key: K, default: Any = None) -> Any:
        """Return the local replica's value for `key`, or `default` if it is missing."""
        link = self._link
        record = self._items.get(link.key_codec.encode_key(key))
        return default if record is None else link.codec.decode(record[HEADER_BYTES:])

    def entry(self, key: K) -> Entry[K, V] | None:
        """Return the local replica's value and revisions for `key`, or None if it is missing."""
        plain = self._link.key_codec.encode_key(key)
        return self._make_entry(plain) if plain in self._items else None

    def prefix(self, prefix: str) -> list[Entry[K, V]]:
        """Return the local replica's entries whose keys start with `prefix`, sorted by key.

        The empty prefix also matches keys that are not strings. They come last, oldest first.
        """
        keys: list[Any] = [*self._scan(check_prefix(prefix))]
        if not prefix and len(keys) < len(self._items):
            keys += [key for key in self._items if type(key) is not str]
        return [*map(self._make_entry, keys)]

    def _make_entry(self, key: Any) -> Entry[K, V]:
        link, record = self._link, self._items[key]
        revision, created, lease = HEADER.unpack_from(record)
        value = link.codec.decode(record[HEADER_BYTES:])
        return Entry(link.key_codec.decode_key(key), value, revision, created, lease or None)

    def ttl(self, key: K) -> float | None:
        """Return an estimate of the seconds until `key` or its lease expires.

        The result is None if the key is missing or does not expire. Do not base mutual exclusion on
        it: count the TTL from the moment at which you sent the renewal.
        """
        plain = self._link.key_codec.encode_key(key)
        timer = self._key_timers.get(plain) or self._lease_timers.get(self._lease_of(plain))
        if timer is None:
            return None
        return Timer.decode(timer).remaining_ms(self._services.estimate_clock_ms()) / 1000

    def watch(self, prefix: str = "", *, after: int | None = None) -> AsyncIterator[KeyEvent[K, V]]:
        """Return an iterator over the changes of the keys that start with `prefix`.

        It yields every change once and in order, also across reconnections and failovers, or else
        raises `Compacted`. Cancelling a wait for the next event loses nothing.

        Args:
            prefix: Selects the same keys as in `prefix`.
            after: The last revision that the caller has seen, on any member or client. The default
                is the local replica's revision at the time of this call.

        Raises:
            Compacted: From the iterator, if the history no longer goes back far enough.
            UsageError: If the object has `writes="always"`, or is closed.
        """
        self._refuse_if_mergeable("watch()")
        after = self._revision if after is None else _check_after(after)
        return self._services.watch(check_prefix(prefix), after, self._make_event)

    def history(self, prefix: str = "", *, after: int) -> list[KeyEvent[K, V]]:
        """Return the changes that `watch` would yield without waiting, for callers that poll.

        Args:
            prefix: Selects the same keys as in `prefix`.
            after: The last revision that the caller has seen.

        Raises:
            Compacted: If the history no longer goes back far enough.
            UsageError: If the object has `writes="always"`.
        """
        self._refuse_if_mergeable("history()")
        after = _check_after(after)
        check_prefix(prefix)
        events: list[RawEvent] = []
        while after < self._revision:
            self._require_history(after)
            group = self._read_group(self._find_group(after))
            events += group.select(prefix, after)
            after = group.last
        return [*map(self._make_event, events)]

    def _make_event(self, event: RawEvent) -> KeyEvent[K, V]:
        link, (kind, key, data, revision) = self._link, event
        value = None if data is None else link.codec.decode(data)
        return KeyEvent(kind, link.key_codec.decode_key(key), value, revision)

    def keys(self) -> KeysView[K]:
        """Return a view of the local replica's keys, in the order of their creation."""
        return KeysView(cast("Any", self))

    def values(self) -> ValuesView[V]:
        """Return a view of the local replica's values."""
        return ValuesView(cast("Any", self))

    def items(self) -> ItemsView[K, V]:
        """Return a view of the local replica's `(key, value)` pairs."""
        return ItemsView(cast("Any", self))

    def __getitem__(self, key: K) -> V:
        link = self._link
        record = self._items.get(link.key_codec.encode_key(key))
        if record is None:
            raise KeyError(key)
        value: V = link.codec.decode(record[HEADER_BYTES:])
        return value

    if not TYPE_CHECKING:  # type checkers catch these mistakes by themselves

        def __setitem__(self, key: Any, value: Any) -> None:
            raise UsageError("Dict does not support item assignment: use `set(key, value)`")

        def __delitem__(self, key: Any) -> None:
            raise UsageError("Dict does not support item deletion: use `delete(key)`")

    def __contains__(self, key: object) -> bool:
        try:
            return self._link.key_codec.encode_key(key) in self._items
        except UsageError:
            return False

    def __iter__(self) -> Iterator[K]:
        return map(self._link.key_codec.decode_key, self._items)

    def __len__(self) -> int:
        return len(self._items)

    def __repr__(self) -> str:
        omitted = len(self._items) - ITEMS_SHOWN_MAX
        more = f" and {omitted} more" if omitted > 0 else ""
        return f"{type(self).__name__}(items={self._export(ITEMS_SHOWN_MAX)!r}{more})"

    def _export(self, count: int | None = None) -> dict[Any, Any]:
        """Return the first items as plain values. One that is malformed remains encoded."""
        items = islice(self._items.items(), count)
        return {
            decode_key_for_display(key): decode_for_display(record[HEADER_BYTES:])
            for key, record in items
        }

    @property
    def _services(self) -> KeyServices:
        return cast("KeyServices", self._driver.key_services)

    def _refuse_if_mergeable(self, feature: str) -> None:
        if self._is_mergeable:
            raise UsageError(
                f"{feature} needs one order of all writes, which writes='always' does not provide"
            )


def _check_after(after: int) -> int:
    """Validate a revision that the caller has seen, of which 0 stands for none."""
    validate_number("after", after, 0)
    return max(after, FIRST_REVISION)


def check_prefix(prefix: str) -> str:
    """Return `prefix`. Raises UsageError if it is not a string."""
    if type(prefix) is not str:
        raise UsageError(f"prefix must be a str, got {type(prefix).__name__}")
    return prefix
