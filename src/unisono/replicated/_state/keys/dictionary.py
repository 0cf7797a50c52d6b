"""The state machine of a `Dict`. Its keys and values are encoded.

The names and signatures of the commands appear in the log, so changing one breaks
compatibility. A command has the same effect whether or not it is part of a batch.
"""

from itertools import islice, takewhile
from typing import Any, Final, cast

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import (
    KEYS_PER_BATCH_MAX,
    KEYS_PER_STEP_MAX,
)
from unisono.replicated._state.decoding_cost import SMALL_BYTES
from unisono.replicated._state.key_encoding import StoredKey, decode_key_for_display
from unisono.replicated._state.keys.records import (
    HEADER,
    HEADER_BYTES,
    REVISION,
    check_key_count,
    measure,
    validate_key,
    validate_number,
    validate_ttl,
)
from unisono.replicated._state.keys.table import Expiry, Table
from unisono.replicated._state.plain_values import decode, encode
from unisono.replicated._state.replicated_object import command, together
from unisono.replicated._state.tracked_values import TrackedDict
from unisono.replicated._state.values import decode_for_display

_INTEGER_BYTES_MAX: Final = 64


class DictState(Table, stored_name="Dict"):
    """A `Dict` as the members see it."""

    def _export(self) -> dict[Any, Any]:
        """Return the items as plain values. One that is malformed remains encoded."""
        return {
            decode_key_for_display(key): decode_for_display(record[HEADER_BYTES:])
            for key, record in self._items.items()
        }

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

    # -- writing -----------------------------------------------------------------------------------

    def _put_all(self, keys: list[Any], values: list[bytes]) -> list[int]:
        if self._bytes_max is not None:  # a later write must not make room for an earlier one
            growth = sum(map(measure, keys, values)) + HEADER_BYTES * len(keys)
            self._check_limits(0, self._item_bytes + growth)
        first = self._next_revision(self._context)
        self._store_all(keys, values)
        return [*range(first, first + len(keys))]

    def _store_all(self, keys: list[Any], values: list[bytes]) -> None:
        items, changed, added = self._items, dict[Any, bytes](), []
        revision, growth = self._next_revision(self._context), 0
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
        self._record_events(self._context, ("delete", [], keys, values), span=len(keys))
        self._indexes.load("_items", added, [])

    @together(_put_all)
    @command
    def _put(
        self,
        key: Any,
        value: bytes,
        ttl_ms: int | None = None,
        lease: int | None = None,
        revision: int | None = None,
    ) -> int | None:
        validate_key(key)
        if revision is not None and revision != self._revision_of(key):
            return None
        keeps_expiry = ttl_ms is None and lease is None
        return self._commit({key: value}, {} if keeps_expiry else {key: (ttl_ms, lease)})

    @command
    def _update(self, puts: dict[Any, bytes]) -> None:
        self._charge_keys(len(puts))
        for key in _check_dict(puts):
            validate_key(key)
        self._commit(puts, {})

    @command
    def _transaction(
        self,
        required: dict[Any, int],
        puts: dict[Any, bytes],
        expiries: dict[Any, Expiry],
        deletes: dict[Any, None],
    ) -> int | None:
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

    @command
    def _add_to(self, key: Any, amount: int, ttl_ms: int | None, creates: bool) -> int | None:
        validate_key(key)
        validate_number("amount", amount, -(2**63))
        if key in self._items:
            return self._add_to_existing(key, amount)
        if not creates:
            return None
        self._commit({key: encode(amount)}, {} if ttl_ms is None else {key: (ttl_ms, None)})
        return amount

    def _add_to_existing(self, key: Any, amount: int) -> int:
        record = self._items[key]
        try:
            number = decode(record[HEADER_BYTES : HEADER_BYTES + _INTEGER_BYTES_MAX])
        except WireError:
            number = None
        if type(number) is not int:
            raise UsageError(f"cannot increment {_show_key(key)!r}: its value is not an int")
        self._commit({key: encode(number + amount)}, {})
        return number + amount

    # -- deleting ----------------------------------------------------------------------------------

    @command
    def _delete(self, key: Any, revision: int | None = None) -> bool:
        validate_key(key)
        if key not in self._items or revision not in (None, self._revision_of(key)):
            return False
        self._commit({}, {}, [key])
        return True

    @command
    def _pop(self, key: Any) -> bytes | None:
        validate_key(key)
        record: bytes | None = self._items.get(key)
        if record is None:
            return None
        self._commit({}, {}, [key])
        return record[HEADER_BYTES:]

    @command
    def _clear(self) -> int:
        count = len(self._items)
        self._discard_all()
        return count

    @command
    def _delete_prefix(self, prefix: str, start: str = "", until: int | None = None) -> list[Any]:
        """Delete the next keys from `start` on, except those written after revision `until`.

        Return their number, and the `start` and `until` of the next step if there has to be one.
        """
        if type(prefix) is not str or type(start) is not str:
            raise UsageError(f"prefix must be a str, got {type(prefix).__name__}")
        until = self._revision if until is None else until
        validate_number("revision", until, 0)
        count = self._claim_removals()
        strings = takewhile(lambda key: type(key) is str, self._indexes.keys.scan(prefix, start))
        keys = [*islice(strings, count + 1)]
        doomed = [key for key in keys[:count] if self._revision_of(key) <= until]
        self._context.keys_swept += len(keys[:count])
        self._commit({}, {}, doomed)
        return [len(doomed), [keys[count], until] if len(keys) > count else None]

    @command
    def _set_limits(self, keys_max: int | None, bytes_max: int | None, evicts: bool) -> bool:
        """Return True if no keys have to be evicted."""
        for name, limit in ("keys_max", keys_max), ("bytes_max", bytes_max):
            if limit is not None:
                validate_number(name, limit, 0)
        self._require_room(self._context.creation_bytes)
        self._keys_max, self._bytes_max, self._evicts = keys_max, bytes_max, bool(evicts)
        return not evicts or max(self._find_excess(0, 0)) <= 0

    @command
    def _evict(self) -> bool:
        """Evict the next keys that exceed the limits. Return True if no more have to go."""
        if not self._evicts:
            return True
        victims = self._choose_victims(*self._find_excess(0, 0), set(), self._claim_removals())
        self._context.keys_swept += len(victims)
        self._commit({}, {}, victims)
        return max(self._find_excess(0, 0)) <= 0

    # -- expiry ------------------------------------------------------------------------------------

    @command
    def _expire(self, key: Any, ttl_ms: int) -> bool:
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


def _show_key(key: StoredKey) -> Any:
    """Return a key for an error. A long one remains encoded, since every member would decode it."""
    return decode_key_for_display(key) if len(key) <= SMALL_BYTES else key


def _check_dict(argument: dict[Any, Any]) -> dict[Any, Any]:
    if type(argument) is not dict:
        raise UsageError(f"expected a dict, got {type(argument).__name__}")
    return argument
