"""The queries and commands of a `Dict`.

Each validates its arguments, and changes keys through `DictTable._commit`. Keys and values are
encoded. A command has the same effect whether or not it is part of a batch.

The counters of revisions and timers have no undo records, to save time. Every change is therefore
validated completely, including against hostile arguments, before any of it is applied.
"""

from collections.abc import Iterator, Sequence
from itertools import filterfalse, islice, takewhile
from typing import Final, TypeVar, cast

from unisono._base.errors import UsageError, WireError
from unisono.store.limits import (
    KEY_PAGE_BYTES,
    KEYS_PER_BATCH_MAX,
    KEYS_PER_COMMAND_MAX,
    KEYS_PER_STEP_MAX,
    TIMERS_PER_STEP_MAX,
)
from unisono.store.state.commands import clock_query, command, query
from unisono.store.state.dict_table import DictTable
from unisono.store.state.key_layout import (
    CREATED,
    LEASE,
    PINNED,
    REVISION,
    VALUE_START,
    read_lease,
)
from unisono.store.state.key_limits import KeyUsage
from unisono.store.state.tables import UNSET
from unisono.store.wire.calls import (
    Columns,
    Deleted,
    DictCalls,
    DumpPage,
    Expiry,
    KeyRow,
    ScanPage,
    Wire,
    as_row,
    from_wire,
    to_wire,
)
from unisono.store.wire.import_rows import (
    DIFFERENT,
    NEW,
    SAME,
    KeyImport,
    has_value,
    read_rows,
    select_rows,
)
from unisono.store.wire.keys import (
    EXCLUSIVE_TTL,
    HEADER,
    NO_EXPIRY,
    UNMET,
    StoredKey,
    check_key_count,
    check_prefix,
    check_stored_key,
    encode_key,
    validate_key,
    validate_keys,
    validate_number,
)
from unisono.store.wire.plain_values import decode, encode
from unisono.store.wire.transactions import COUNT_ONCE_LEVEL, count_distinct, show_key

V = TypeVar("V")

_INTEGER_BYTES_MAX: Final = 64


class DictState(DictTable):
    """A `Dict` as the members see it."""

    __slots__ = ()

    # -- queries -----------------------------------------------------------------------------------

    @query(DictCalls.get)
    def get(self, key: StoredKey) -> bytes | None:
        """Return a key's value, or None if it is missing."""
        check_stored_key(key)
        return self._items.read(key, VALUE_START)

    @query(DictCalls.get_many)
    def get_many(self, keys: list[StoredKey]) -> list[bytes | None]:
        """Return the values of as many of the first keys as fit into a page."""
        return [*self._read_values(keys)]

    def _read_values(self, keys: list[StoredKey]) -> Iterator[bytes | None]:
        check_key_count(len(_check_list(keys)))
        size = 0
        for key in keys:
            check_stored_key(key)
            value = self._items.read(key, VALUE_START)
            yield value
            size += len(value or b"")
            if size > KEY_PAGE_BYTES:
                break

    @query(DictCalls.get_aging)
    def get_aging(self, keys: list[StoredKey]) -> list[tuple[bytes | None, bool]]:
        """Return each value of `get_many`, and whether its key is of an earlier generation."""
        read_cells = self._items.read_cells
        return [
            as_row((value, read_cells(key)[CREATED] < self._generation))
            for value, key in zip(self._read_values(keys), _check_list(keys), strict=False)
        ]

    @clock_query(DictCalls.entry)
    def entry(self, clock_ms: float, key: StoredKey) -> Wire[KeyRow] | None:
        """Return a key's row as `scan` does, or None if it is missing."""
        check_stored_key(key)
        if (stored := self._items.read(key)) is None:
            return None
        return self._make_row(key, stored, self._items.read_cells(key), clock_ms)

    @query(DictCalls.contains)
    def contains(self, key: StoredKey) -> bool:
        """Return True if the key exists."""
        check_stored_key(key)
        return key in self._items

    @query(DictCalls.count)
    def count(self, prefix: str) -> int:
        """Return the number of keys that have `prefix`."""
        return self._items.count_prefix(prefix) if check_prefix(prefix) else len(self._items)

    @query(DictCalls.revision)
    def revision(self) -> int:
        """Return the revision of the last change."""
        return self.history.revision

    @clock_query(DictCalls.scan)
    def scan(self, clock_ms: float, prefix: str, start: StoredKey) -> Wire[ScanPage[Wire[KeyRow]]]:
        """Return a page of the keys that have `prefix`, from `start` on."""
        check_stored_key(start)
        keys, following = self._items.read_page(check_prefix(prefix), start)
        found = zip(keys, self._items.list_cells(keys[0]) if keys else (), strict=False)
        rows = [self._make_row(key, stored, cells, clock_ms) for key, (stored, cells) in found]
        return to_wire(ScanPage(rows, following, self.history.revision))

    @query(DictCalls.scan_keys)
    def scan_keys(self, prefix: str, start: StoredKey) -> tuple[list[StoredKey], StoredKey | None]:
        """Return the keys of a page of `scan`, and the start of the next page or None."""
        check_stored_key(start)
        return as_row(self._items.read_page(check_prefix(prefix), start))

    def _make_row(
        self, key: StoredKey, stored: bytes, cells: Sequence[int], clock_ms: float
    ) -> Wire[KeyRow]:
        (revision,) = REVISION.unpack_from(stored)
        timer = self.timers.read(key, cells)
        header = HEADER.pack(revision, cells[CREATED] & ~PINNED, read_lease(cells))
        seconds = timer.remaining_ms(clock_ms) / 1000 if timer else None
        # A scan makes so many of these that going through `KeyRow` would slow it down.
        return cast("Wire[KeyRow]", [key, header + stored[VALUE_START:], seconds])

    # -- commands that write -----------------------------------------------------------------------

    def _put_all(self, keys: list[StoredKey], values: list[bytes]) -> list[int]:
        """Run a series of plain `put` commands, with a revision each but one group of events.

        If a limit is in the way, this raises, and the commands are rolled back and run one by one.
        """
        items = self._items
        token_base = self._context.token_base
        if self._bytes_max is not None:  # a later write must not make room for an earlier one
            limits = self._read_limits()
            limits.check(KeyUsage(0, items.memory_bytes + limits.measure_puts(keys, values)))
        first = self.history.next_revision(token_base)
        revisions = range(first, first + len(keys))
        leased_bytes = self._key_leases.measure_items(keys)
        for key, value, revision in zip(keys, values, revisions, strict=True):
            has_existed = items.overwrite(key, REVISION.pack(revision) + value)
            if not has_existed:
                validate_key(key)
                self._create(key, value, revision)
            if self._evicts:
                self._promote([key], revision)
        if leased_bytes:
            self._leased_bytes += self._key_leases.measure_items(keys) - leased_bytes
        if self._context.is_full or self._exceeds_limits():
            raise UsageError("each command has to be checked against the limits")
        self.history.record(token_base, keys=keys, values=values, span=len(keys))
        return [*revisions]

    @command(DictCalls.put, bulk=_put_all)
    def put(
        self,
        key: StoredKey,
        value: bytes,
        ttl_ms: int | None = None,
        lease: int | None = None,
        revision: int | None = None,
    ) -> int | None:
        """Set a key, unless its revision differs from `revision`. Return the new one, or None."""
        validate_key(key)
        if revision is not None and revision != self._revision_of(key):
            return None
        if ttl_ms is None and lease is None:  # the key keeps its expiry
            return self._commit({key: value}, {})
        return self._commit({key: value}, {key: (ttl_ms, lease)})

    @command(DictCalls.update)
    def update(self, puts: dict[StoredKey, bytes]) -> None:
        """Set several keys in one revision, and keep their expiries."""
        self._charge_keys(len(puts))
        validate_keys(_check_dict(puts))
        self._commit(puts, {})

    @command(DictCalls.transaction)
    def transaction(
        self,
        required: dict[StoredKey, int],
        puts: dict[StoredKey, bytes],
        expiries: dict[StoredKey, Expiry],
        deletes: dict[StoredKey, None],
    ) -> int | None:
        """Apply all changes in one revision and return it, or None if a requirement fails."""
        count = len(required) + len(puts) + len(deletes)
        if count > KEYS_PER_COMMAND_MAX and self._context.level >= COUNT_ONCE_LEVEL:
            count = count_distinct(required, puts, deletes)
        self._charge_keys(count, len(expiries))
        if not _check_dict(puts).keys().isdisjoint(_check_dict(deletes)):
            raise UsageError("a transaction cannot both put and delete a key")
        for key in filterfalse(puts.__contains__, _check_dict(expiries)):
            ttl_ms, lease = expiries[key]
            validate_key(key)
            self._validate_ttl(ttl_ms)
            if lease is not None:
                raise UsageError("a transaction can only give a lease to keys that it puts")
        for key in _check_dict(required):
            check_stored_key(key)
        validate_keys(deletes)
        if required and self.find_conflict(required) is not None:
            return None
        validate_keys(puts)
        remaining = {
            key: each
            for key, each in expiries.items()
            if key in puts or (key in self._items and key not in deletes)
        }
        return self._commit(puts, remaining, [*deletes])

    @command(DictCalls.amend)
    def amend(
        self, key: StoredKey, value: bytes | None, ttl_ms: int | None, exists: bool | None
    ) -> int | None:
        """Run `amend_many` for one key. Return UNMET if `exists` is given and wrong about it."""
        check_stored_key(key)
        if exists is not None and exists != (key in self._items):
            return UNMET
        return self.amend_many({key: value}, ttl_ms)

    @command(DictCalls.amend_many)
    def amend_many(self, values: dict[StoredKey, bytes | None], ttl_ms: int | None) -> int | None:
        """Delete keys if `ttl_ms` is None. Otherwise, give them that TTL and any new value.

        Return the number of keys that are then strings. Adapters mark a key whose value has further
        parts with the key `(key,)`. If one has such a marker, change nothing and return None.
        """
        keys = _check_dict(values)
        items = self._items
        self._charge_keys(len(keys), 0 if ttl_ms is None else len(keys))
        validate_keys(keys)
        if items.may_have_others and items.select([encode_key((key,)) for key in keys]):
            return None
        if ttl_ms is None:
            self._commit({}, {}, [*keys])
        else:
            puts = {key: value for key, value in keys.items() if value is not None}
            present = puts if len(puts) == len(keys) else [*puts, *items.select(keys)]
            self._commit(puts, dict.fromkeys(present, (ttl_ms, None)))
        return items.count_strings()

    def find_conflict(self, required: dict[StoredKey, int]) -> StoredKey | None:
        """Return a key that lacks its required revision, if there is any."""
        absent = []
        for key, revision in required.items():
            if revision == 0:
                absent.append(key)
            elif self._revision_of(key) != revision:
                return key
        return next(iter(self._items.select(absent)), None) if absent else None

    def has_writes_after(self, prefix: str, revision: int) -> bool:
        """Return True if a key that has `prefix` was last written after `revision`."""
        if self.history.revision <= revision:
            return False
        heads = self._items.scan_items(prefix, "", VALUE_START)
        return any(int.from_bytes(head, "little") > revision for _, head in heads)

    @command(DictCalls.increment)
    def increment(
        self, key: StoredKey, amount: int, ttl_ms: int | None, creates: bool
    ) -> int | None:
        """Add to an int and return the sum, or None if the key is missing and is not created."""
        validate_key(key)
        validate_number("amount", amount, -(2**63))
        if key in self._items:
            total = self.read_integer(key) + amount
            self._commit({key: encode(total)}, {})
            return total
        if not creates:
            return None
        self._commit({key: encode(amount)}, {} if ttl_ms is None else {key: (ttl_ms, None)})
        return amount

    def read_integer(self, key: StoredKey) -> int:
        """Return the value of a key that exists. Raises UsageError unless it is an int."""
        data = self._items.read(key, VALUE_START, VALUE_START + _INTEGER_BYTES_MAX)
        try:
            number = decode(data or b"")
        except WireError:
            number = None
        if type(number) is not int:
            raise UsageError(f"cannot increment {show_key(key)!r}: its value is not an int")
        return number

    # -- commands that delete ----------------------------------------------------------------------

    @command(DictCalls.delete)
    def delete(self, key: StoredKey, revision: int | None = None) -> bool:
        """Delete a key, unless its revision differs from `revision`. Return True if it went."""
        validate_key(key)
        if key not in self._items or revision not in (None, self._revision_of(key)):
            return False
        self._commit({}, {}, [key])
        return True

    @command(DictCalls.pop)
    def pop(self, key: StoredKey) -> bytes | None:
        """Delete a key, and return its value or None."""
        validate_key(key)
        if (value := self._items.read(key, VALUE_START)) is not None:
            self._commit({}, {}, [key])
        return value

    @command(DictCalls.clear)
    def clear(self) -> int:
        """Delete all keys, and return their number."""
        count = len(self._items)
        self._discard_all()
        return count

    @command(DictCalls.delete_prefix)
    def delete_prefix(
        self, prefix: str, start: str = "", until: int | None = None
    ) -> Wire[Deleted]:
        """Delete the next keys from `start` on, except those written after revision `until`."""
        if type(prefix) is not str or type(start) is not str:
            raise UsageError(f"prefix must be a str, got {type(prefix).__name__}")
        if until is None:
            until = self.history.revision
        validate_number("revision", until, 0)
        count_max = self._claim_removals()
        items = self._items.scan_items(prefix, start, VALUE_START)
        strings = takewhile(lambda item: type(item[0]) is str, items)
        visited = [*islice(strings, count_max + 1)]
        next_step = None
        if len(visited) > count_max:
            next_key, _ = visited.pop()
            next_step = as_row((str(next_key), until))
        doomed = [key for key, head in visited if int.from_bytes(head, "little") <= until]
        self._context.keys_swept += len(visited)
        self._commit({}, {}, doomed)
        return to_wire(Deleted(len(doomed), next_step))

    # -- commands that concern the limits ----------------------------------------------------------

    @command(DictCalls.set_limits)
    def set_limits(self, keys_max: int | None, bytes_max: int | None, evicts: bool) -> bool:
        """Change the limits, and return True if no keys have to be evicted."""
        for name, limit in ("keys_max", keys_max), ("bytes_max", bytes_max):
            if limit is not None:
                validate_number(name, limit, 0)
        self._context.require_room(self._context.creation_bytes)
        self._keys_max = keys_max
        self._bytes_max = bytes_max
        self._evicts = bool(evicts)
        return not (evicts and self._exceeds_limits())

    @command(DictCalls.evict)
    def evict(self) -> bool:
        """Evict the next keys that exceed the limits. Return True if no more have to go."""
        if not self._evicts:
            return True
        count = min(self._claim_removals(), TIMERS_PER_STEP_MAX)  # it costs as much as an expiry
        limits = self._read_limits()
        victims = limits.choose_victims(limits.find_excess(), (), count)
        self._context.keys_swept += len(victims)
        self._commit({}, {}, victims)
        return not self._exceeds_limits()

    # -- commands that keep keys -------------------------------------------------------------------

    @command(DictCalls.use)
    def use(self, keys: dict[StoredKey, None]) -> None:
        """Make keys the last to be evicted. That takes a revision, which has no events."""
        self._charge_keys(len(keys))
        validate_keys(_check_dict(keys))
        if self._evicts:
            self.history.record(self._context.token_base, keys=[], values=[])
            self._promote(filter(self._items.__contains__, keys), self.history.revision)

    @command(DictCalls.expire)
    def expire(self, key: StoredKey, ttl_ms: int) -> bool:
        """Replace a key's TTL or lease with a TTL. Return False if the key is missing."""
        validate_key(key)
        self._validate_ttl(ttl_ms)
        if key not in self._items:
            return False
        self._commit({}, {key: (ttl_ms, None)})
        return True

    # -- the bounds on the work of a batch ---------------------------------------------------------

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

    # -- exports and imports -----------------------------------------------------------------------

    @clock_query(DictCalls.dump)
    def dump(self, clock_ms: float, start: StoredKey | None) -> Wire[DumpPage]:
        """Return keys, values, TTLs and leases. A key on a lease has that lease's length as TTL.

        A key that excludes others has its whole TTL, since it may be renewed, and then a True.
        """
        page = from_wire(ScanPage, self.scan(clock_ms, "", start or ""))
        rows: list[list[object]] = []
        for each in page.rows:
            key, record, seconds = from_wire(KeyRow, each)
            value = record[HEADER.size :]
            _revision, _created, lease_id = HEADER.unpack_from(record)
            timer = None if seconds is None else self.timers.find(key)
            if timer and timer.ttl_ms >= EXCLUSIVE_TTL:
                rows.append([key, value, timer.length_ms / 1000, 0, True])
            elif not lease_id:
                rows.append([key, value, seconds, 0])
            elif lease := self.leases.table.find(lease_id):  # otherwise, the key is about to go
                rows.append([key, value, lease.seconds, lease_id])
        limits = {
            "keys_max": self._keys_max,
            "bytes_max": self._bytes_max,
            "evict": self._evicts or None,
        }
        in_force = {name: each for name, each in limits.items() if each is not None}
        return to_wire(DumpPage(rows, page.following, len(self._items), in_force))

    @query(DictCalls.compare)
    def compare(self, columns: Columns) -> bytes:
        """Compare keys by their values, and by whether they expire."""
        return bytes(map(self._compare_row, read_rows(columns, KeyImport)))

    def _compare_row(self, row: KeyImport) -> int:
        validate_key(row.key)
        if (value := self._items.read(row.key, VALUE_START)) is None:
            return NEW
        expires = self._items.read_cells(row.key)[LEASE] != UNSET  # a TTL has the same column
        return SAME if has_value(row, value) and expires == (row.ttl_ms is not None) else DIFFERENT

    @command(DictCalls.stage)
    def stage(self, head: bytes) -> None:
        """Keep the head of a large value for the next `restore`."""
        self._stage(head)

    @command(DictCalls.restore)
    def restore(self, columns: Columns, policy: str) -> bytes:
        """Write the keys that `policy` selects in one revision, and return as `compare` does."""
        rows = self._unstage(read_rows(columns, KeyImport))
        verdicts = bytes(map(self._compare_row, rows))
        rows = select_rows(rows, verdicts, policy)
        expiries: dict[StoredKey, Expiry] = {}
        for row in rows:
            if row.ttl_ms is not None:
                expiries[row.key] = row.ttl_ms, None
            elif DIFFERENT in verdicts:  # a key that is overwritten must lose its expiry
                expiries[row.key] = NO_EXPIRY, None
        self._charge_keys(len(verdicts), len(expiries))
        self._commit({row.key: row.value for row in rows}, expiries)
        return verdicts


def _check_list(keys: list[StoredKey]) -> list[StoredKey]:
    if type(keys) is not list:
        raise UsageError(f"expected a list of keys, got {type(keys).__name__}")
    return keys


def _check_dict(argument: dict[StoredKey, V]) -> dict[StoredKey, V]:
    if type(argument) is not dict:
        raise UsageError(f"expected a dict, got {type(argument).__name__}")
    return argument
