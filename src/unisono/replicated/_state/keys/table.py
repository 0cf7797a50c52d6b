"""The keys, leases and timers of a `Dict`, and the one function that changes keys.

The indexes are not part of the replicated state and cannot be rolled back. Every change is
therefore validated completely, including against hostile arguments, before any of it is applied.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final, TypeAlias, cast

from unisono._base.errors import QuotaExceeded, UsageError
from unisono.replicated._limits import CLOCK_BYTES, KEYS_PER_COMMAND_MAX, KEYS_PER_STEP_MAX
from unisono.replicated._state.keys.clock import Clocked, TimerIndexes
from unisono.replicated._state.keys.history import Kind, Revisioned
from unisono.replicated._state.keys.records import (
    HEADER,
    HEADER_BYTES,
    KEY_OVERHEAD_BYTES,
    NO_EXPIRY,
    SESSION_LEASE,
    measure,
    measure_key,
    validate_number,
    validate_ttl,
)
from unisono.replicated._state.keys.sorted_list import SortedKeys
from unisono.replicated._state.keys.timers import TIMER_BYTES

Expiry: TypeAlias = Sequence[int | None]
"""A TTL in milliseconds and a lease, of which exactly one is None."""

LEASE_BYTES: Final = 400
"""The approximate memory that a lease occupies in each `Dict` in which it has keys."""
_EVICTION_CANDIDATES: Final = 512
_are_bytes: Final = frozenset({bytes}).issuperset


class Indexes(TimerIndexes):
    """What each replica derives from the state."""

    __slots__ = ("keys", "oldest")

    def __init__(self) -> None:
        super().__init__()
        self.keys = SortedKeys()
        self.oldest: dict[Any, None] = {}
        """The first few keys. A Python dict is slow to find its first key after many deletions."""

    def load(self, attribute: str, keys: list[Any], values: list[Any]) -> None:
        """Add items that have been loaded from an image."""
        super().load(attribute, keys, values)
        self.keys.load(attribute, keys, values)


class Table(Clocked, Revisioned):
    """The state of a `Dict`. `_items` maps each key to its record, oldest key first."""

    def __init__(self) -> None:
        super().__init__()
        self._link.indexes = Indexes()
        self._items: dict[Any, Any] = {}
        self._item_bytes = 0
        self._keys_max: int | None = None
        self._bytes_max: int | None = None
        self._evicts = False
        self._leases: dict[int, dict[Any, None]] = {}
        """The keys of each lease."""

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:
        timers = len(attributes["_key_timers"])
        overhead = TIMER_BYTES * timers + LEASE_BYTES * len(attributes["_leases"])
        size: int = attributes["_item_bytes"] + overhead + (CLOCK_BYTES if timers else 0)
        return size

    def _start_after(self, number: int) -> None:
        self._floor = self._serial = number

    def _find_last_number(self) -> int:
        return max(self._revision, self._serial)

    @property
    def _indexes(self) -> Indexes:
        return cast("Indexes", self._link.indexes)

    def _revision_of(self, key: Any) -> int:
        record = self._items.get(key)
        return 0 if record is None else cast("int", HEADER.unpack_from(record)[0])

    def _lease_of(self, key: Any) -> int:
        record = self._items.get(key)
        return 0 if record is None else cast("int", HEADER.unpack_from(record)[2])

    # -- changing keys -----------------------------------------------------------------------------

    def _commit(
        self,
        puts: Mapping[Any, bytes],
        expiries: Mapping[Any, Expiry],
        deletes: Sequence[Any] = (),
        removal: Kind = "delete",
    ) -> int:
        """Write and delete keys in one revision, and return the revision of the object.

        The keys of `puts` must be valid. `deletes` must be distinct other keys that exist.
        """
        context = self._context
        if puts:
            if not _are_bytes(map(type, puts.values())):
                found = next(type(each) for each in puts.values() if type(each) is not bytes)
                raise UsageError(f"expected an encoded value, got {found.__name__}")
            if expiries:
                self._validate_expiries(expiries)
            if context.is_full or self._keys_max is not None or self._bytes_max is not None:
                deletes = [*deletes, *self._make_room(puts, expiries, deletes)]
        elif not deletes:
            return self._revision
        revision, growth = self._next_revision(context), 0
        for key in deletes:
            growth -= self._discard(key)
        for key, value in puts.items():
            growth += self._store(key, value, revision, expiries.get(key))
        self.__dict__["_item_bytes"] += growth  # no undo record is needed
        self._record_events(context, (removal, deletes, [*puts], [*puts.values()]))
        return revision

    def _validate_expiries(self, expiries: Mapping[Any, Expiry]) -> None:
        joining = Counter[int]()
        for key, (ttl_ms, lease) in expiries.items():
            if lease is None:
                validate_ttl(ttl_ms)
                continue
            if ttl_ms is not None:
                raise UsageError("a key can have a ttl or a lease, but not both")
            validate_number("lease", lease, SESSION_LEASE)
            number = self._claim_lease(lease)
            keys = self._leases.get(number, ())
            joining[number] += key not in keys
            if joining[number] + len(keys) > KEYS_PER_STEP_MAX:
                raise QuotaExceeded(f"too many keys on one lease (maximum {KEYS_PER_STEP_MAX})")

    def _store(self, key: Any, value: bytes, revision: int, expiry: Expiry | None) -> int:
        """Write a record, and return by how much `_item_bytes` grows."""
        old = self._items.get(key)
        _, created, lease = (0, revision, 0) if old is None else HEADER.unpack_from(old)
        if expiry is not None:
            lease = self._change_expiry(key, lease, expiry)
        self._items[key] = record = HEADER.pack(revision, created, lease) + value
        if old is not None:
            return len(record) - len(old)
        self._indexes.keys.add(key)
        return measure(key, record)

    def _discard(self, key: Any) -> int:
        """Remove a record, and return by how much `_item_bytes` shrinks."""
        self._change_expiry(key, self._lease_of(key), (NO_EXPIRY, None))
        indexes = self._indexes
        indexes.oldest.pop(key, None)
        indexes.keys.remove(key)
        return measure(key, self._items.pop(key))

    def _discard_all(self) -> None:
        """Remove all keys. If they are many, watches fail instead of reporting each of them."""
        if len(self._items) <= KEYS_PER_COMMAND_MAX:
            self._commit({}, {}, [*self._items])
            return
        self._forget_history(self._next_revision(self._context))
        self._items = {}
        self._item_bytes, self._key_timers = 0, {}
        self._link.indexes = Indexes()
        self._leave_all_leases()

    # -- expiry ------------------------------------------------------------------------------------

    def _change_expiry(self, key: Any, old_lease: int, expiry: Expiry) -> int:
        """Replace a key's timer or lease, and return its new lease or 0."""
        ttl_ms, lease = expiry
        if old_lease:
            self._leave_lease(old_lease, key)
        if lease:
            lease = self._claim_lease(lease)
            if lease not in self._leases:
                self._leases[lease] = {}
            self._leases[lease][key] = None
        self._set_timer(key, None if ttl_ms == NO_EXPIRY else ttl_ms)
        return lease or 0

    def _claim_lease(self, lease: int) -> int:
        """Return the ID of a lease that is about to get a key. Raises LeaseLost."""
        context = self._context
        context.leases.attach(lease := context.lease if lease == SESSION_LEASE else lease)
        if lease != context.lease:
            context.leases.table.check_use(context.lease, lease)
        return lease

    def _leave_lease(self, lease: int, key: Any) -> None:
        del self._leases[lease][key]
        if not self._leases[lease]:
            del self._leases[lease]
            self._context.leases.detach(lease)

    def _leave_all_leases(self) -> None:
        for lease in self._leases:
            self._context.leases.detach(lease)
        self._leases = {}

    def _list_leases(self) -> list[int]:
        return [*self._leases]

    def _has_lease(self, lease: int) -> bool:
        return lease in self._leases

    def _end_lease(self, lease: int, count_max: int) -> int:  # an override
        """Remove all keys of a lease in one revision. Their number is limited when they are set."""
        self._on_due(keys := [*self._leases.get(lease, ())])
        return min(len(keys), count_max)

    def _on_due(self, keys: list[Any]) -> None:
        self._commit({}, {}, keys, "expire")

    # -- quotas ------------------------------------------------------------------------------------

    def _make_room(
        self, puts: Mapping[Any, bytes], expiries: Mapping[Any, Expiry], deletes: Sequence[Any]
    ) -> list[Any]:
        """Return the keys that have to be evicted for a change. Raises QuotaExceeded."""
        items = self._items
        replaced = [*deletes, *(key for key in puts if key in items)]
        keys = len(puts) - len(replaced)
        size = sum(measure_key(key) + len(value) for key, value in puts.items())
        size += (KEY_OVERHEAD_BYTES + HEADER_BYTES) * len(puts)
        if self._evicts:
            self._check_limits(len(puts), size)
        size -= sum(measure(key, items[key]) for key in replaced)
        # A Dict that is above a limit that has just been lowered only has to stop growing.
        excess_keys, excess_bytes = self._find_excess(keys, size)
        excess = min(excess_keys, keys), min(excess_bytes, size)
        if max(excess) > 0 and not self._evicts:
            self._check_limits(len(items) + keys, self._item_bytes + size)
        victims = self._choose_victims(*excess, spared={*replaced})
        size -= sum(measure(key, items[key]) for key in victims)
        size -= TIMER_BYTES * sum(key in self._key_timers for key in (*victims, *deletes))
        self._require_room(size + self._measure_new_timers(expiries))
        return victims

    def _measure_new_timers(self, expiries: Mapping[Any, Expiry]) -> int:
        timed = (key for key, (ttl_ms, _) in expiries.items() if ttl_ms not in (None, NO_EXPIRY))
        return TIMER_BYTES * sum(key not in self._key_timers for key in timed)

    def _find_excess(self, keys: int, size: int) -> tuple[int, int]:
        """Return by how many keys and bytes the limits would be exceeded after some growth."""
        return (
            0 if self._keys_max is None else len(self._items) + keys - self._keys_max,
            0 if self._bytes_max is None else self._item_bytes + size - self._bytes_max,
        )

    def _check_limits(self, keys: int, size: int) -> None:
        for unit, needed, limit in ("keys", keys, self._keys_max), ("bytes", size, self._bytes_max):
            if limit is not None and needed > limit:
                raise QuotaExceeded(
                    f"the Dict would hold {needed} {unit} (maximum {limit}): delete keys, or raise "
                    "the limit with set_limits()"
                )

    def _choose_victims(
        self, keys: int, size: int, spared: set[Any], count_max: int | None = None
    ) -> list[Any]:
        """Return the oldest keys, as many as it takes to free `keys` keys and `size` bytes."""
        victims: list[Any] = []
        candidates = (key for key in self._list_oldest() if key not in spared)
        while (len(victims) < keys or size > 0) and len(victims) != count_max:
            victims.append(key := next(candidates))
            size -= measure(key, self._items[key])
        return victims

    def _list_oldest(self) -> Iterator[Any]:
        indexes = self._indexes
        if len(indexes.oldest) < min(len(self._items), _EVICTION_CANDIDATES // 8):
            indexes.oldest = dict.fromkeys(islice(self._items, _EVICTION_CANDIDATES))
        yield from indexes.oldest
        yield from islice(self._items, len(indexes.oldest), None)
