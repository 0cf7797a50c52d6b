"""The state machine of a `Dict`: its queries and commands, and the one function that changes keys.

Keys and values are encoded. A command has the same effect whether or not it is part of a batch.

The indexes are not part of the replicated state and cannot be rolled back. Every change is
therefore validated completely, including against hostile arguments, before any of it is applied.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice, takewhile
from typing import Any, Final, TypeAlias, cast

from unisono._base.errors import QuotaExceeded, UsageError, WireError
from unisono.replicated._limits import (
    KEY_PAGE_BYTES,
    KEYS_PER_BATCH_MAX,
    KEYS_PER_COMMAND_MAX,
    KEYS_PER_STEP_MAX,
)
from unisono.replicated._state.commands import ObjectState, command, query
from unisono.replicated._state.leases import LeaseTable
from unisono.replicated._state.sorted_list import SortedKeys
from unisono.replicated._state.timers import TIMER_BYTES, Timer, Timers
from unisono.replicated._state.tracked_values import TrackedDict
from unisono.replicated._state.watch_history import Kind, WatchHistory
from unisono.replicated._wire.keys import (
    HEADER,
    HEADER_BYTES,
    KEY_OVERHEAD_BYTES,
    NO_EXPIRY,
    REVISION,
    SESSION_LEASE,
    StoredKey,
    check_key_count,
    check_prefix,
    check_stored_key,
    decode_key_for_display,
    measure,
    measure_key,
    validate_key,
    validate_number,
    validate_ttl,
)
from unisono.replicated._wire.plain_values import SMALL_BYTES, decode, encode
from unisono.replicated._wire.values import decode_for_display

Expiry: TypeAlias = Sequence[int | None]
"""A TTL in milliseconds and a lease, of which exactly one is None."""

LEASE_BYTES: Final = 400
"""The approximate memory that a lease occupies in each `Dict` in which it has keys."""
_EVICTION_CANDIDATES: Final = 512
_INTEGER_BYTES_MAX: Final = 64
_are_bytes: Final = frozenset({bytes}).issuperset


class DictState(ObjectState):
    """A `Dict` as the members see it."""

    __slots__ = ("_keys", "_oldest", "history")
    kind = "Dict"
    timers: Timers

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self.timers = Timers(self._journal, floor)
        self.history = WatchHistory(self._journal, floor)
        self._parts = self.timers, self.history
        self._items: dict[Any, Any] = {}
        """The record of each key, oldest key first."""
        self._item_bytes = 0
        self._keys_max: int | None = None
        self._bytes_max: int | None = None
        self._evicts = False
        self._keys_by_lease: dict[int, dict[Any, None]] = {}
        self._keys = SortedKeys()
        self._oldest: dict[Any, None] = {}
        """The first few keys. A Python dict is slow to find its first key after many deletions."""

    # -- queries -----------------------------------------------------------------------------------

    @query()
    def get(self, key: StoredKey) -> bytes | None:
        """Return a key's value, or None if it is missing."""
        check_stored_key(key)
        record: bytes | None = self._items.get(key)
        return record and record[HEADER_BYTES:]

    @query()
    def get_many(self, keys: list[StoredKey]) -> list[bytes | None]:
        """Return the values of as many of the first keys as fit into a page."""
        if type(keys) is not list:
            raise UsageError(f"expected a list of keys, got {type(keys).__name__}")
        check_key_count(len(keys))
        items, values, size = self._items, list[bytes | None](), 0
        for key in keys:
            check_stored_key(key)
            record = items.get(key)
            values.append(value := record and record[HEADER_BYTES:])
            if (size := size + len(value or b"")) > KEY_PAGE_BYTES:
                break
        return values

    @query(reads_clock=True)
    def entry(self, clock_ms: float, key: StoredKey) -> list[Any] | None:
        """Return a key's row as `scan` does, or None if it is missing."""
        check_stored_key(key)
        return self._list_rows([key], clock_ms)[0] if key in self._items else None

    @query()
    def contains(self, key: StoredKey) -> bool:
        """Return True if the key exists."""
        check_stored_key(key)
        return key in self._items

    @query()
    def count(self, prefix: str) -> int:
        """Return the number of keys that have `prefix`."""
        return self._keys.strings.count_prefix(prefix) if check_prefix(prefix) else len(self._items)

    @query()
    def revision(self) -> int:
        """Return the revision of the last change."""
        return self.history.revision

    @query(reads_clock=True)
    def scan(self, clock_ms: float, prefix: str, start: StoredKey) -> list[Any]:
        """Return a page of rows, the start of the next page or None, and the revision."""
        check_stored_key(start)
        items = self._items
        keys, following = self._keys.read_page(
            check_prefix(prefix), start, lambda key: measure_key(key) + len(items[key])
        )
        return [self._list_rows(keys, clock_ms), following, self.history.revision]

    def _list_rows(self, keys: list[Any], clock_ms: float) -> list[list[Any]]:
        """Return each key with its record, and with the seconds that remain of its TTL or None."""
        items, timers = self._items, map(self.timers.by_key.get, keys)
        return [
            [key, items[key], timer and Timer.decode(timer).remaining_ms(clock_ms) / 1000]
            for key, timer in zip(keys, timers, strict=True)
        ]

    # -- commands that write -----------------------------------------------------------------------

    def _put_all(self, keys: list[Any], values: list[bytes]) -> list[int]:
        if self._bytes_max is not None:  # a later write must not make room for an earlier one
            growth = sum(map(measure, keys, values)) + HEADER_BYTES * len(keys)
            self._check_limits(0, self._item_bytes + growth)
        first = self.history.next_revision(self._context.token_base)
        self._store_all(keys, values)
        return [*range(first, first + len(keys))]

    def _store_all(self, keys: list[Any], values: list[bytes]) -> None:
        items, changed, added = self._items, dict[Any, bytes](), []
        revision, growth = self.history.next_revision(self._context.token_base), 0
        for key, value in zip(keys, values, strict=True):
            if old := changed.get(key) or items.get(key):
                record = REVISION.pack(revision) + old[REVISION.size : HEADER_BYTES] + value
                growth += len(record) - len(old)
            else:
                validate_key(key)
                record = HEADER.pack(revision, revision, 0) + value
                growth += measure(key, record)
                added.append(key)
            changed[key] = record
            revision += 1
        if self._context.is_full or max(self._find_excess(len(added), growth)) > 0:
            raise UsageError("each command has to be checked against the limits")
        cast("TrackedDict", items).set_many([*changed], [*changed.values()])
        self._item_bytes += growth
        self.history.record(("delete", [], keys, values), self._context.token_base, span=len(keys))
        for key in added:
            self._keys.add(key)

    @command(level=3, bulk=_put_all)
    def put(
        self,
        key: Any,
        value: bytes,
        ttl_ms: int | None = None,
        lease: int | None = None,
        revision: int | None = None,
    ) -> int | None:
        """Set a key, unless its revision differs from `revision`. Return the new one, or None."""
        validate_key(key)
        if revision is not None and revision != self._revision_of(key):
            return None
        keeps_expiry = ttl_ms is None and lease is None
        return self._commit({key: value}, {} if keeps_expiry else {key: (ttl_ms, lease)})

    @command(level=3)
    def update(self, puts: dict[Any, bytes]) -> None:
        """Set several keys in one revision, and keep their expiries."""
        self._charge_keys(len(puts))
        for key in _check_dict(puts):
            validate_key(key)
        self._commit(puts, {})

    @command(level=3)
    def transaction(
        self,
        required: dict[Any, int],
        puts: dict[Any, bytes],
        expiries: dict[Any, Expiry],
        deletes: dict[Any, None],
    ) -> int | None:
        """Apply all changes in one revision and return it, or None if a requirement fails."""
        self._charge_keys(len(required) + len(puts) + len(deletes), len(expiries))
        if not _check_dict(puts).keys().isdisjoint(_check_dict(deletes)):
            raise UsageError("a transaction cannot both put and delete a key")
        if not _check_dict(expiries).keys() <= puts.keys():
            raise UsageError("a transaction can only change the expiry of keys that it puts")
        for key in deletes:
            validate_key(key)
        if any(self._revision_of(key) != each for key, each in _check_dict(required).items()):
            return None
        for key in puts:
            validate_key(key)
        return self._commit(puts, expiries, [key for key in deletes if key in self._items])

    @command(level=3)
    def increment(self, key: Any, amount: int, ttl_ms: int | None, creates: bool) -> int | None:
        """Add to an int and return the sum, or None if the key is missing and is not created."""
        validate_key(key)
        validate_number("amount", amount, -(2**63))
        if key in self._items:
            return self._increment_existing(key, amount)
        if not creates:
            return None
        self._commit({key: encode(amount)}, {} if ttl_ms is None else {key: (ttl_ms, None)})
        return amount

    def _increment_existing(self, key: Any, amount: int) -> int:
        record = self._items[key]
        try:
            number = decode(record[HEADER_BYTES : HEADER_BYTES + _INTEGER_BYTES_MAX])
        except WireError:
            number = None
        if type(number) is not int:
            raise UsageError(f"cannot increment {_show_key(key)!r}: its value is not an int")
        self._commit({key: encode(number + amount)}, {})
        return number + amount

    # -- commands that delete ----------------------------------------------------------------------

    @command(level=3)
    def delete(self, key: Any, revision: int | None = None) -> bool:
        """Delete a key, unless its revision differs from `revision`. Return True if it went."""
        validate_key(key)
        if key not in self._items or revision not in (None, self._revision_of(key)):
            return False
        self._commit({}, {}, [key])
        return True

    @command(level=3)
    def pop(self, key: Any) -> bytes | None:
        """Delete a key, and return its value or None."""
        validate_key(key)
        record: bytes | None = self._items.get(key)
        if record is None:
            return None
        self._commit({}, {}, [key])
        return record[HEADER_BYTES:]

    @command(level=3)
    def clear(self) -> int:
        """Delete all keys, and return their number."""
        count = len(self._items)
        self._discard_all()
        return count

    @command(level=3)
    def delete_prefix(self, prefix: str, start: str = "", until: int | None = None) -> list[Any]:
        """Delete the next keys from `start` on, except those written after revision `until`.

        Return their number, and the `start` and `until` of the next step if there has to be one.
        """
        if type(prefix) is not str or type(start) is not str:
            raise UsageError(f"prefix must be a str, got {type(prefix).__name__}")
        until = self.history.revision if until is None else until
        validate_number("revision", until, 0)
        count = self._claim_removals()
        strings = takewhile(lambda key: type(key) is str, self._keys.scan(prefix, start))
        keys = [*islice(strings, count + 1)]
        doomed = [key for key in keys[:count] if self._revision_of(key) <= until]
        self._context.keys_swept += len(keys[:count])
        self._commit({}, {}, doomed)
        return [len(doomed), [keys[count], until] if len(keys) > count else None]

    @command(level=3)
    def set_limits(self, keys_max: int | None, bytes_max: int | None, evicts: bool) -> bool:
        """Change the limits, and return True if no keys have to be evicted."""
        for name, limit in ("keys_max", keys_max), ("bytes_max", bytes_max):
            if limit is not None:
                validate_number(name, limit, 0)
        self._require_room(self._context.creation_bytes)
        self._keys_max, self._bytes_max, self._evicts = keys_max, bytes_max, bool(evicts)
        return not evicts or max(self._find_excess(0, 0)) <= 0

    @command(level=3)
    def evict(self) -> bool:
        """Evict the next keys that exceed the limits. Return True if no more have to go."""
        if not self._evicts:
            return True
        victims = self._choose_victims(*self._find_excess(0, 0), set(), self._claim_removals())
        self._context.keys_swept += len(victims)
        self._commit({}, {}, victims)
        return max(self._find_excess(0, 0)) <= 0

    # -- the command that changes a TTL ------------------------------------------------------------

    @command(level=3)
    def expire(self, key: Any, ttl_ms: int) -> bool:
        """Replace a key's TTL or lease with a TTL. Return False if the key is missing."""
        validate_key(key)
        validate_ttl(ttl_ms)
        record = self._items.get(key)
        if record is None:
            return False
        self._require_room(self._measure_new_timers({key: (ttl_ms, None)}))
        revision, created, lease = HEADER.unpack_from(record)
        self._change_expiry(key, lease, (ttl_ms, None))
        if lease:
            self._items[key] = HEADER.pack(revision, created, 0) + record[HEADER_BYTES:]
        return True

    # -- changing keys -----------------------------------------------------------------------------

    def _charge_keys(self, count: int, expiries: int = 0) -> None:
        """Count keys that the command names, so that a batch cannot take too long."""
        self._context.keys_named += count + 2 * expiries
        check_key_count(count, expiries)
        if self._context.keys_named > KEYS_PER_BATCH_MAX:
            raise UsageError(f"too many keys in one batch (maximum {KEYS_PER_BATCH_MAX})")

    def _claim_removals(self) -> int:
        """Return how many keys the command may remove without naming them.

        Clients send such a command by itself, so that it has the budget of a whole log entry.
        """
        if self._context.keys_swept:
            raise UsageError("a batch can delete only one prefix, or evict only once")
        return KEYS_PER_STEP_MAX

    def _revision_of(self, key: Any) -> int:
        record = self._items.get(key)
        return 0 if record is None else cast("int", HEADER.unpack_from(record)[0])

    def _lease_of(self, key: Any) -> int:
        record = self._items.get(key)
        return 0 if record is None else cast("int", HEADER.unpack_from(record)[2])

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
            return self.history.revision
        revision, growth = self.history.next_revision(context.token_base), 0
        for key in deletes:
            growth -= self._discard(key)
        for key, value in puts.items():
            growth += self._store(key, value, revision, expiries.get(key))
        self.__dict__["_item_bytes"] += growth  # no undo record is needed
        self.history.record((removal, deletes, [*puts], [*puts.values()]), context.token_base)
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
            keys = self._keys_by_lease.get(number, ())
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
        self._keys.add(key)
        return measure(key, record)

    def _discard(self, key: Any) -> int:
        """Remove a record, and return by how much `_item_bytes` shrinks."""
        self._change_expiry(key, self._lease_of(key), (NO_EXPIRY, None))
        self._oldest.pop(key, None)
        self._keys.remove(key)
        return measure(key, self._items.pop(key))

    def _discard_all(self) -> None:
        """Remove all keys. If they are many, watches fail instead of reporting each of them."""
        if len(self._items) <= KEYS_PER_COMMAND_MAX:
            self._commit({}, {}, [*self._items])
            return
        self.history.discard(self.history.next_revision(self._context.token_base))
        self.timers.clear()
        self._items, self._item_bytes = {}, 0
        self._keys, self._oldest = SortedKeys(), {}
        self._leave_all_leases()

    # -- expiry ------------------------------------------------------------------------------------

    def _change_expiry(self, key: Any, old_lease: int, expiry: Expiry) -> int:
        """Replace a key's timer or lease, and return its new lease or 0."""
        ttl_ms, lease = expiry
        if old_lease:
            self._leave_lease(old_lease, key)
        if lease:
            lease = self._claim_lease(lease)
            if lease not in self._keys_by_lease:
                self._keys_by_lease[lease] = {}
            self._keys_by_lease[lease][key] = None
        self.timers.set(key, None if ttl_ms == NO_EXPIRY else ttl_ms, self._context.token_base)
        return lease or 0

    def _claim_lease(self, lease: int) -> int:
        """Return the ID of a lease that is about to get a key. Raises LeaseLost."""
        context = self._context
        self.leases.attach(lease := context.lease if lease == SESSION_LEASE else lease)
        if lease != context.lease:
            self.leases.table.check_use(context.lease, lease)
        return lease

    def _leave_lease(self, lease: int, key: Any) -> None:
        del self._keys_by_lease[lease][key]
        if not self._keys_by_lease[lease]:
            del self._keys_by_lease[lease]
            self.leases.detach(lease)

    def _leave_all_leases(self) -> None:
        for lease in self._keys_by_lease:
            self.leases.detach(lease)
        self._keys_by_lease = {}

    def list_leases(self) -> list[int]:
        """Return the leases that have keys."""
        return [*self._keys_by_lease]

    def has_lease(self, lease: int) -> bool:
        """Return True if any key is attached to `lease`."""
        return lease in self._keys_by_lease

    def _remove_holdings(self, lease: int, count_max: int) -> int:
        """Remove all keys of a lease in one revision. Their number is limited when they are set."""
        keys = [*self._keys_by_lease.get(lease, ())]
        self._commit({}, {}, keys, "expire")
        return min(len(keys), count_max)

    def _on_due(self, due: list[tuple[Timer, Any]]) -> None:
        keys, token_base = [], self._context.token_base
        for timer, key in due:
            if timer.serial <= token_base:  # a renewal may have been lost
                self.timers.set(key, timer.ttl_ms, token_base)
            else:
                keys.append(key)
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
        size -= TIMER_BYTES * sum(key in self.timers.by_key for key in (*victims, *deletes))
        self._require_room(size + self._measure_new_timers(expiries))
        return victims

    def _measure_new_timers(self, expiries: Mapping[Any, Expiry]) -> int:
        timed = (key for key, (ttl_ms, _) in expiries.items() if ttl_ms not in (None, NO_EXPIRY))
        return TIMER_BYTES * sum(key not in self.timers.by_key for key in timed)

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
        if len(self._oldest) < min(len(self._items), _EVICTION_CANDIDATES // 8):
            self._oldest = dict.fromkeys(islice(self._items, _EVICTION_CANDIDATES))
        yield from self._oldest
        yield from islice(self._items, len(self._oldest), None)

    # -- the catalog's view ------------------------------------------------------------------------

    def export(self) -> dict[Any, Any]:
        """Return the items as plain values. One that is malformed remains encoded."""
        return {
            decode_key_for_display(key): decode_for_display(record[HEADER_BYTES:])
            for key, record in self._items.items()
        }

    def measure(self) -> int:
        """Return the approximate memory of the keys, their leases and their timers."""
        size = self._item_bytes + LEASE_BYTES * len(self._keys_by_lease)
        return size + self.timers.measure() if self.timers.by_key else size

    def check_invariants(self) -> None:
        """Assert that the size, the index, the timers and the leases agree with the records."""
        items, leased = self._items, self._keys_by_lease
        assert self._item_bytes == sum(map(measure, items, items.values())), "the quota would drift"
        assert {*self._keys.scan("")} == items.keys(), "a scan would miss a key, or invent one"
        assert self.timers.by_key.keys() <= items.keys(), "a key would get an earlier key's TTL"
        self.timers.check_invariants()
        owners = {key: lease for key in items if (lease := self._lease_of(key))}
        assert owners == {key: lease for lease, keys in leased.items() for key in keys}, (
            "a key would outlive its lease, or end with another"
        )

    def find_last_number(self) -> int:
        """Return the highest revision or serial number of a timer."""
        return max(self.history.revision, self.timers.serial)

    def index_loaded(self, attribute: str, keys: list[Any], values: list[Any]) -> None:
        """Sort keys that have been loaded from an image."""
        for key in keys if attribute == "_items" else ():
            self._keys.add(key)

    def drop_history(self) -> None:
        """Discard the watch history to save memory. Watches that lag then fail."""
        with self._changing(0, 0):
            self.history.discard(self.history.revision)

    def follow_token_base(self, token_base: int) -> None:
        """Skip the revisions that a restore may have lost."""
        with self._changing(0, token_base):
            self.history.follow_token_base(token_base)


def _show_key(key: StoredKey) -> Any:
    """Return a key for an error. A long one remains encoded, since every member would decode it."""
    return decode_key_for_display(key) if len(key) <= SMALL_BYTES else key


def _check_dict(argument: dict[Any, Any]) -> dict[Any, Any]:
    if type(argument) is not dict:
        raise UsageError(f"expected a dict, got {type(argument).__name__}")
    return argument
