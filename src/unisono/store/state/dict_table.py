"""How a `Dict` stores its keys, and applies a change to them in one revision.

Start with `DictTable._commit`. It keeps these parts in step:

* `key_layout`: what is stored with each key.
* `watch_history`: numbers each change with a revision, and keeps it for watches.
* `timers` and `key_leases`: the two ways in which a key can expire.
* `key_limits`: decides whether a change fits, and which keys it evicts.

Nothing here knows the calls of clients, which `dictionary` adds.
"""

from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import filterfalse
from typing import Final

from unisono._base.errors import QuotaExceeded, UsageError
from unisono.store.limits import (
    CLOCK_BYTES,
    KEYS_PER_COMMAND_MAX,
    KEYS_PER_STEP_MAX,
)
from unisono.store.state.commands import ObjectState
from unisono.store.state.key_layout import (
    CREATED,
    KEY_COLUMNS,
    REVISION,
    VALUE_START,
)
from unisono.store.state.key_leases import KeyLeases
from unisono.store.state.key_limits import KeyLimits
from unisono.store.state.leases import LeaseTable
from unisono.store.state.operations import Tick
from unisono.store.state.tables import UNSET, KeyTable, NumberTable
from unisono.store.state.timers import DUE, Timer, Timers
from unisono.store.state.watch_history import WatchHistory
from unisono.store.wire.calls import (
    DictCalls,
    EventKind,
    Expiry,
)
from unisono.store.wire.keys import (
    EXCLUSIVE_TTL,
    NO_EXPIRY,
    SESSION_LEASE,
    StoredKey,
    decode_key_for_display,
    validate_number,
    validate_ttl,
)
from unisono.store.wire.values import decode_for_display

_GENERATIONS: Final = 4
"""How many generations of used keys fit into the byte limit. `key_limits` explains them."""
_SORTED_REMOVAL_LEVEL: Final = 6
"""From this level, a command deletes its keys in sorted order.

That is faster, but merges other pages, so the image would differ from that of older members.
"""


class DictTable(ObjectState):
    """The keys of a `Dict`, with their expiries, limits and history.

    The names and the order of the attributes outside `__slots__` are part of the stored image.
    """

    __slots__ = ("_key_leases", "history")
    kind = DictCalls.kind
    timers: Timers[StoredKey]

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._create_tables()
        self.timers = Timers(self._journal, floor, self._items)
        self.history = WatchHistory(self._journal, floor)
        self._parts = self.timers, self.history
        self._keys_max: int | None = None
        self._bytes_max: int | None = None
        self._evicts = False
        self._generation = 0
        """The revision at which the current generation began."""
        self._generation_bytes = 0
        """The size of the keys that have been used since then."""

    def _create_tables(self) -> None:
        self._items = KeyTable(self._journal, KEY_COLUMNS, ranked=(DUE, CREATED))
        self._leased = KeyTable(self._journal)
        self._lease_counts = NumberTable(self._journal)
        self._leased_bytes = 0
        """What the keys that have a lease take in `_items`."""
        self._key_leases = KeyLeases(self._items, self._leased, self._lease_counts, self.leases)

    # -- changing keys -----------------------------------------------------------------------------

    def _revision_of(self, key: StoredKey) -> int:
        """Return the revision of a key's last write, or 0 if it is missing."""
        return int.from_bytes(self._items.read(key, 0, VALUE_START) or b"", "little")

    def _commit(
        self,
        puts: Mapping[StoredKey, bytes],
        expiries: Mapping[StoredKey, Expiry],
        deletes: Sequence[StoredKey] = (),
        removal: EventKind = "delete",
    ) -> int:
        """Write and delete keys in one revision, and return the revision of the object.

        The keys of `puts` must be valid. `deletes` must be distinct other keys. The keys of
        `expiries` must exist or be put. Changing only expiries takes no revision.
        """
        context = self._context
        history = self.history
        for value in puts.values():
            if type(value) is not bytes:
                raise UsageError(f"expected an encoded value, got {type(value).__name__}")
        changed: Mapping[StoredKey, object] = puts
        if expiries:
            self._validate_expiries(expiries)
            changed = {**puts, **expiries}
        if deletes and (changed or context.is_rehearsal):  # otherwise, `_discard` finds them
            deletes = self._items.select(deletes)
        is_limited = context.is_full or self._keys_max is not None or self._bytes_max is not None
        if is_limited and changed:
            deletes = [*deletes, *self._make_room(puts, expiries, deletes)]
        has_events = puts or deletes
        revision = history.next_revision(context.token_base) if has_events else history.revision
        if context.is_rehearsal:  # nothing fails from here on, and the history cannot be undone
            return revision

        leased_bytes = self._key_leases.measure_items(changed, deletes) if self._leased_bytes else 0
        if deletes:
            deletes = self._discard(deletes)
            # A victim may be a key whose expiry was to change.
            changed = {key: None for key in changed if key in puts or key in self._items}
        if changed:
            self._write(changed, puts, expiries, revision)
        if leased_bytes or self._leased.size_bytes:
            self._leased_bytes += self._key_leases.measure_items(changed) - leased_bytes
        if puts or deletes:
            history.record(
                context.token_base,
                keys=[*puts],
                values=[*puts.values()],
                removed=deletes,
                removal=removal,
            )
        return history.revision

    def _write(
        self,
        keys: Iterable[StoredKey],
        puts: Mapping[StoredKey, bytes],
        expiries: Mapping[StoredKey, Expiry],
        revision: int,
    ) -> None:
        """Store new values and expiries, one key after another so that each is looked up once."""
        head = REVISION.pack(revision)
        used = 0
        for key in keys:
            is_new = False
            if key in puts:
                has_existed = self._items.overwrite(key, head + puts[key])
                if not has_existed:
                    self._create(key, puts[key], revision)
                    is_new = True
            if key in expiries:
                self._change_expiry(key, *expiries[key])
            if self._evicts:
                used += self._use(key, None if is_new else revision)
        if self._evicts:
            self._age(used, revision)

    def _validate_ttl(self, ttl_ms: object) -> None:
        """Raise UsageError for a bad TTL. From level 7, it may have the mark `EXCLUSIVE_TTL`."""
        if type(ttl_ms) is int and ttl_ms >= EXCLUSIVE_TTL and self.timers.counts_downtime:
            ttl_ms -= EXCLUSIVE_TTL
        validate_ttl(ttl_ms)

    def _validate_expiries(self, expiries: Mapping[StoredKey, Expiry]) -> None:
        """Raise unless each expiry is a valid TTL, or a live lease that has room for its keys."""
        counts: dict[int, int] = {}
        for key, (ttl_ms, lease) in expiries.items():
            if lease is None:
                self._validate_ttl(ttl_ms)
                continue
            if ttl_ms is not None:
                raise UsageError("a key can have a ttl or a lease, but not both")
            validate_number("lease", lease, SESSION_LEASE)
            number = self._claim_lease(lease)
            count = counts.get(number) or self._key_leases.count_keys(number)
            if self._key_leases.find(key) != number:
                count += 1
            counts[number] = count
            if count > KEYS_PER_STEP_MAX:
                raise QuotaExceeded(f"too many keys on one lease (maximum {KEYS_PER_STEP_MAX})")

    def _create(self, key: StoredKey, value: bytes, revision: int) -> None:
        cells = array("Q", (UNSET, UNSET, UNSET, revision))
        self._items.insert(key, REVISION.pack(revision) + value, cells)

    def _discard(self, keys: Sequence[StoredKey]) -> Sequence[StoredKey]:
        """Remove keys, and return those that existed."""
        order = keys
        if self._context.level >= _SORTED_REMOVAL_LEVEL and {*map(type, keys)} == {str}:
            order = sorted(keys)
        missing, cells = self._items.discard_many(order)
        if missing:
            is_missing = {*missing}.__contains__
            keys = [*filterfalse(is_missing, keys)]
            order = [*filterfalse(is_missing, order)]
        self.timers.on_deleted(cells)
        if self._leased.size_bytes:
            self._key_leases.on_deleted(order, cells)
        return keys

    def _discard_all(self) -> None:
        """Remove all keys. If they are many, watches fail instead of reporting each of them."""
        if not self._items:
            return
        token_base = self._context.token_base
        if len(self._items) <= KEYS_PER_COMMAND_MAX:
            self.history.record(token_base, keys=[], values=[], removed=[*self._items])
        else:
            self.history.discard(self.history.next_revision(token_base))
        for lease in self._lease_counts:
            self.leases.detach(lease)
        self._create_tables()
        self.timers.reset(self._items)

    # -- expiry ------------------------------------------------------------------------------------

    def _change_expiry(self, key: StoredKey, ttl_ms: int | None, lease: int | None) -> None:
        """Replace the timer or lease of a key that exists."""
        old = self._key_leases.find(key) if self._leased.size_bytes else 0
        new = self._claim_lease(lease) if lease else 0
        if old:
            if new == old:
                return
            self._key_leases.detach(old, key)
        self.timers.set(key, None if ttl_ms == NO_EXPIRY else ttl_ms, self._context.token_base)
        if new:
            self._key_leases.attach(new, key)

    def _claim_lease(self, lease: int) -> int:
        """Return the ID of a lease that is about to get a key. Raises LeaseLost."""
        context = self._context
        if lease == SESSION_LEASE:
            lease = context.lease
        self.leases.attach(lease)
        if lease != context.lease:
            self.leases.table.check_use(context.lease, lease)
        return lease

    def list_leases(self) -> list[int]:
        """Return the leases that have keys."""
        return [*self._lease_counts]

    def has_lease(self, lease: int) -> bool:
        """Return True if any key is attached to `lease`."""
        return lease in self._lease_counts

    def _remove_holdings(self, lease: int, count_max: int) -> int:
        """Remove all keys of a lease in one revision. Their number is limited when they are set."""
        keys = self._key_leases.list_keys(lease)
        self._commit({}, {}, keys, "expire")
        return min(len(keys), count_max)

    def _advance_timers(self, tick: Tick, member: str, tick_id: int) -> None:
        self._on_due(self.timers.advance(tick, member, tick_id))

    def _on_due(self, due: list[tuple[Timer, StoredKey]]) -> None:
        """Delete the keys whose timers have run out."""
        token_base = self._context.token_base
        keys = []
        for timer, key in due:
            # A restore may have lost a renewal of this timer, and the key may be a lock. From level
            # 7, `Timers` knows which keys are, and prolongs only those.
            if timer.serial <= token_base and not self.timers.counts_downtime:
                self.timers.set(key, timer.ttl_ms, token_base)
            else:
                keys.append(key)
        self._commit({}, {}, keys, "expire")

    # -- limits and the quota ----------------------------------------------------------------------

    def _read_limits(self) -> KeyLimits:
        return KeyLimits(
            items=self._items,
            leases=self._key_leases,
            leased_bytes=self._leased_bytes,
            keys_max=self._keys_max,
            bytes_max=self._bytes_max,
            evicts=self._evicts,
        )

    def _exceeds_limits(self) -> bool:
        if self._keys_max is None and self._bytes_max is None:
            return False
        return self._read_limits().find_excess().is_positive

    def _make_room(
        self,
        puts: Mapping[StoredKey, bytes],
        expiries: Mapping[StoredKey, Expiry],
        deletes: Sequence[StoredKey],
    ) -> list[StoredKey]:
        """Return the keys that have to be evicted for a change.

        Raises QuotaExceeded if it exceeds the `Dict`'s limits or the cluster's quota.
        """
        context = self._context
        allowance = max(KEYS_PER_COMMAND_MAX - context.keys_evicted, 0)
        room = self._read_limits().make_room(puts, expiries, deletes, allowance)
        if context.is_full:
            freed = sum(map(self._items.measure_stored, room.victims))
            self._context.require_room(room.growth_bytes - freed + self._measure_expiries(expiries))
        context.keys_evicted += len(room.victims)
        return room.victims

    def _measure_expiries(self, expiries: Mapping[StoredKey, Expiry]) -> int:
        """Return the lasting growth from expiries. Each key already has room for a timer."""
        has_ttl = any(ttl_ms not in (None, NO_EXPIRY) for ttl_ms, _ in expiries.values())
        find_lease = self._key_leases.find
        newly_leased = [
            key for key, (_, lease) in expiries.items() if lease and not find_lease(key)
        ]
        size = sum(map(self._leased.measure_entry, newly_leased))
        if has_ttl and not self.timers.count:
            size += CLOCK_BYTES
        return size

    # -- the order of eviction ---------------------------------------------------------------------

    def _promote(self, keys: Iterable[StoredKey], revision: int) -> None:
        """Record that keys were used in `revision`, which makes them the last to be evicted."""
        self._age(sum([self._use(key, revision) for key in keys]), revision)

    def _use(self, key: StoredKey, revision: int | None) -> int:
        """Record a key's use, and return what it adds to the generation.

        `revision` is None for a key that has just been created, and so already has the latest.
        """
        if self._leased.size_bytes and self._key_leases.find(key):
            return 0
        if revision is not None:
            self._items.write_cells(key, array("Q", (revision,)), CREATED)
        return self._items.measure_stored(key)

    def _age(self, used_bytes: int, revision: int) -> None:
        """Add to the current generation, and begin the next one at `revision` if it is full."""
        self._generation_bytes += used_bytes
        if _GENERATIONS * self._generation_bytes >= (self._bytes_max or 0):
            self._generation = revision if self._bytes_max else 0
            self._generation_bytes = 0

    # -- the catalog's view ------------------------------------------------------------------------

    def export(self) -> dict[object, object]:
        """Return the items as plain values. One that is malformed remains encoded."""
        return dict(self.export_items())

    def export_items(self) -> Iterator[tuple[object, object]]:
        """Iterate over the items of `export`. The `Dict` must not change."""
        for key, record in self._items.items():
            yield decode_key_for_display(key), decode_for_display(record[VALUE_START:])

    def measure(self) -> int:
        """Return the approximate memory of the keys, their leases and their timers."""
        size = self._items.memory_bytes + len(self._staged)
        if self.timers.count:
            size += self.timers.measure()
        if self._leased.size_bytes:
            size += self._key_leases.measure()
        return size

    def check_invariants(self) -> None:
        """Assert that the timers and the leases agree with the records."""
        self._items.check_invariants()
        self.timers.check_invariants()
        self._key_leases.check_invariants(self._leased_bytes)

    def find_last_number(self) -> int:
        """Return the highest revision or serial number of a timer."""
        return max(self.history.revision, self.timers.serial)

    def drop_history(self) -> None:
        """Discard the watch history to save memory. Watches that lag then fail."""
        with self._changing(0, 0):
            self.history.discard(self.history.revision)

    def follow_token_base(self, token_base: int) -> None:
        """Skip the revisions that a restore may have lost, unless there have been none."""
        if self.history.revision > self.history.first_revision:
            with self._changing(0, token_base):
                self.history.skip_lost_revisions(token_base)
