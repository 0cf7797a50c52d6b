"""The commands of a `Dict`. Their keys and values are encoded.

Their names and signatures are stored with each object, so changing one breaks compatibility.
"""

from itertools import islice, takewhile
from typing import Any, Final, cast

from unisono._base.errors import QuotaExceeded, UsageError, WireError
from unisono.replicated._limits import (
    KEYS_PER_BATCH_MAX,
    KEYS_PER_COMMAND_MAX,
    KEYS_PER_STEP_MAX,
    LEASES_MAX,
)
from unisono.replicated._state.decoding_cost import SMALL_BYTES
from unisono.replicated._state.key_encoding import StoredKey, decode_key_for_display
from unisono.replicated._state.keys.records import (
    HEADER,
    HEADER_BYTES,
    REVISION,
    measure,
    validate_key,
    validate_number,
    validate_ttl,
)
from unisono.replicated._state.keys.table import LEASE_BYTES, Expiry, Table
from unisono.replicated._state.keys.timers import Timer
from unisono.replicated._state.operations import Tick
from unisono.replicated._state.plain_values import decode, encode
from unisono.replicated._state.replicated_object import command, together
from unisono.replicated._state.tracked_values import TrackedDict

NULL: Final = encode(None)
_INTEGER_BYTES_MAX: Final = 64


class Commands(Table):
    """A `Dict` as the members see it."""

    def __init__(self) -> None:
        super().__init__()
        self._clock_ms = 0
        """The logical clock."""
        self._tick_id = 0
        """The fencing token of the log entry that last advanced it."""
        self._ticked_by = ""
        self._ticked_at_ns = 0
        """That member's wall-clock time, which only serves to estimate remaining TTLs."""

    def _charge_keys(self, count: int, expiries: int = 0) -> None:
        """Count keys that the command names, so that a batch cannot take too long."""
        self._context.keys_named += count + 2 * expiries
        if expiries > KEYS_PER_STEP_MAX:
            limit = f"maximum {KEYS_PER_STEP_MAX}"
            raise UsageError(f"too many keys with an expiry in one command: {expiries} ({limit})")
        check_key_count(count)
        if self._context.keys_named > KEYS_PER_BATCH_MAX:
            raise UsageError(f"too many keys in one batch (maximum {KEYS_PER_BATCH_MAX})")

    @property
    def _removals_left(self) -> int:
        """How many more keys the batch may remove without naming them."""
        return max(0, KEYS_PER_STEP_MAX - self._context.keys_swept)

    # -- writing -----------------------------------------------------------------------------------

    def _set_all(self, keys: list[Any], values: list[bytes]) -> None:
        items, changed, added = self._items, dict[Any, bytes](), []
        revision, growth = self._next_revision(), 0
        step = int(not self._is_mergeable)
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
            revision += step
        if self._context.is_full or max(self._find_excess(len(added), growth)) > 0:
            raise UsageError("each command has to be checked against the limits")
        cast("TrackedDict", items).set_many([*changed], [*changed.values()])
        self._item_bytes += growth
        if self._is_mergeable:
            self._record_writes(changed)
        self._record_events("delete", [], keys, values, span=len(keys))
        self._indexes.load("_items", added, [])

    @together(_set_all)
    @command
    def _set(self, key: Any, value: bytes, expiry: Expiry | None = None) -> None:
        validate_key(key)
        self._commit({key: value}, {} if expiry is None else {key: expiry})

    @command
    def _update(self, puts: dict[Any, bytes]) -> None:
        self._charge_keys(len(puts))
        self._commit(_check_dict(puts), {})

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
        return self._commit(puts, expiries, [key for key in deletes if key in self._items])

    @command
    def _setdefault(self, key: Any, value: bytes) -> bool:
        validate_key(key)
        if key in self._items:
            return False
        self._commit({key: value}, {})
        return True

    @command
    def _replace(self, key: Any, old: bytes, new: bytes) -> bool:
        validate_key(key)
        record = self._items.get(key, bytes(HEADER_BYTES) + NULL)
        if len(record) != HEADER_BYTES + len(old) or not record.endswith(old):
            return False
        self._commit({key: new}, {})
        return True

    @command
    def _increment(self, key: Any, amount: int) -> int:
        validate_key(key)
        validate_number("amount", amount, -(2**63))
        record = self._items.get(key)
        if record is None:
            raise KeyError(_show_key(key))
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
        count = self._removals_left
        keys = [*islice(self._scan(prefix, start), count + 1)]
        doomed = [key for key in keys[:count] if self._revision_of(key) <= until]
        self._context.keys_swept += len(keys[:count])
        self._commit({}, {}, doomed)
        return [len(doomed), [keys[count], until] if len(keys) > count else None]

    @command
    def _set_limits(self, keys_max: int | None, bytes_max: int | None, evicts: bool) -> None:
        for name, limit in ("keys_max", keys_max), ("bytes_max", bytes_max):
            if limit is not None:
                validate_number(name, limit, 0)
        self._keys_max, self._bytes_max, self._evicts = keys_max, bytes_max, bool(evicts)

    @command
    def _evict(self) -> bool:
        """Evict the next keys that exceed the limits. Return True if no more have to go."""
        if not self._evicts:
            return True
        victims = self._choose_victims(*self._find_excess(0, 0), set(), self._removals_left)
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

    @command
    def _grant_lease(self, ttl_ms: int) -> int:
        validate_ttl(ttl_ms, 0)
        self._require_room(LEASE_BYTES)
        if len(self._leases) >= LEASES_MAX:
            raise QuotaExceeded(f"too many leases in one Dict (maximum {LEASES_MAX})")
        timer = self._new_timer(ttl_ms)
        self._leases[timer.serial] = {}
        self._set_timer(timer.serial, timer, is_lease=True)
        return timer.serial

    @command
    def _renew_lease(self, lease: int) -> bool:
        validate_number("lease", lease, 0)
        if lease not in self._leases:
            return False
        ttl_ms = Timer.decode(self._lease_timers[lease]).ttl_ms
        self._set_timer(lease, self._new_timer(ttl_ms), is_lease=True)
        return True

    @command
    def _revoke_lease(self, lease: int) -> bool | None:
        """Return whether the lease existed, or None if the caller has to try again."""
        validate_number("lease", lease, 0)
        if lease not in self._leases:
            return False
        if not self._removals_left:
            return None
        self._context.keys_swept += len(self._leases[lease])
        self._end_lease(lease, "delete")
        return True

    def _advance_clock(self, tick: Tick, member: str) -> list[Any]:
        """Execute a tick, and return the keys that have expired."""
        if tick.previous != self._tick_id or tick.clock_ms < self._clock_ms:
            return []
        context = self._context
        self._clock_ms, self._tick_id = tick.clock_ms, context.token_base + context.index
        self._ticked_by, self._ticked_at_ns = member, tick.time_ns
        unstarted = self._indexes.schedule.list_timers(is_started=False)
        seen = takewhile(lambda each: each[0].serial <= tick.serial, unstarted)
        for timer, is_lease, key in [*islice(seen, KEYS_PER_STEP_MAX)]:
            self._set_timer(key, timer.started(tick.clock_ms), is_lease=is_lease)
        return self._expire_due()

    def _expire_due(self) -> list[Any]:
        started = self._indexes.schedule.list_timers(is_started=True)
        due = takewhile(lambda each: each[0].due_ms <= self._clock_ms, started)
        own: list[Any] = []
        leased: list[Any] = []
        for timer, is_lease, key in [*islice(due, KEYS_PER_STEP_MAX)]:
            if len(own) + len(leased) >= KEYS_PER_STEP_MAX:
                break
            if timer.serial <= self._context.token_base:  # a renewal may have been lost
                self._set_timer(key, self._new_timer(timer.ttl_ms), is_lease=is_lease)
            elif is_lease:
                leased += self._leases[key]
                self._end_lease(key, "expire")
            else:
                own.append(key)
        self._commit({}, {}, own, "expire")
        return leased + own


def check_key_count(count: int) -> None:
    """Raise UsageError if a command names too many keys."""
    if count > KEYS_PER_COMMAND_MAX:
        raise UsageError(f"too many keys in one command: {count} (maximum {KEYS_PER_COMMAND_MAX})")


def _show_key(key: StoredKey) -> Any:
    """Return a key for an error. A long one remains encoded, since every member would decode it."""
    return decode_key_for_display(key) if len(key) <= SMALL_BYTES else key


def _check_dict(argument: dict[Any, Any]) -> dict[Any, Any]:
    if type(argument) is not dict:
        raise UsageError(f"expected a dict, got {type(argument).__name__}")
    return argument
