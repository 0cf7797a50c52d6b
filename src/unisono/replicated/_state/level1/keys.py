"""The `Dict` of level 1, which had leases of its own, and its conversion.

A log tail must have the effects that it had when it was written. That includes the wider margin of
the timers, and the budget for removals that the commands of a batch shared.
"""

from collections.abc import Mapping
from typing import Any, Final

from unisono._base.errors import LeaseLost, QuotaExceeded
from unisono.replicated._limits import KEYS_PER_STEP_MAX
from unisono.replicated._state.keys.dictionary import DictState
from unisono.replicated._state.keys.history import Kind
from unisono.replicated._state.keys.records import (
    HEADER,
    HEADER_BYTES,
    validate_key,
    validate_number,
    validate_ttl,
)
from unisono.replicated._state.keys.table import LEASE_BYTES, Expiry, Indexes
from unisono.replicated._state.keys.timers import TIMER_BYTES, Timer
from unisono.replicated._state.plain_values import encode
from unisono.replicated._state.replicated_object import COMMAND_ATTRIBUTE, command, together

_NULL: Final = encode(None)
_LEASES_MAX: Final = 20_000
_MARGIN_MS_MAX: Final = 5_000


class _Indexes(Indexes):
    __slots__ = ()

    def load(self, attribute: str, keys: list[Any], values: list[Any]) -> None:
        super().load("_key_timers" if attribute == "_lease_timers" else attribute, keys, values)


class Level1Dict(DictState, stored_name="Dict", version=2):
    """In the schedule, an int is a lease, since a stored key never is one."""

    _is_history_charged = True

    def __init__(self) -> None:
        super().__init__()
        self._link.indexes = _Indexes()
        self._lease_timers: dict[int, bytes] = {}

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:
        timers = len(attributes["_key_timers"]) + len(attributes["_lease_timers"])
        overhead = TIMER_BYTES * timers + LEASE_BYTES * len(attributes["_leases"])
        return int(attributes["_item_bytes"] + attributes["_history_bytes"] + overhead)

    def _claim_removals(self) -> int:
        return max(0, KEYS_PER_STEP_MAX - self._context.keys_swept)

    @together(DictState._store_all)
    @command
    def _set(self, key: Any, value: bytes, expiry: Expiry | None = None) -> None:
        validate_key(key)
        self._commit({key: value}, {} if expiry is None else {key: expiry})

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
        record = self._items.get(key, bytes(HEADER_BYTES) + _NULL)
        if len(record) != HEADER_BYTES + len(old) or not record.endswith(old):
            return False
        self._commit({key: new}, {})
        return True

    @command
    def _increment(self, key: Any, amount: int) -> int:
        validate_key(key)
        validate_number("amount", amount, -(2**63))
        return self._add_to_existing(key, amount)

    @command
    def _set_limits(self, keys_max: int | None, bytes_max: int | None, evicts: bool) -> Any:
        """Return None, since the size of a result counted against the quota."""
        getattr(DictState._set_limits, COMMAND_ATTRIBUTE)(self, keys_max, bytes_max, evicts)

    # -- leases ------------------------------------------------------------------------------------

    @command
    def _grant_lease(self, ttl_ms: int) -> int:
        validate_ttl(ttl_ms, 0)
        self._require_room(LEASE_BYTES)
        if len(self._leases) >= _LEASES_MAX:
            raise QuotaExceeded(f"too many leases in one Dict (maximum {_LEASES_MAX})")
        timer = self._new_timer(ttl_ms)
        self._leases[timer.serial] = {}
        self._replace_timer(timer.serial, timer)
        return timer.serial

    @command
    def _renew_lease(self, lease: int) -> bool:
        validate_number("lease", lease, 0)
        if lease not in self._leases:
            return False
        ttl_ms = Timer.decode(self._lease_timers[lease]).ttl_ms
        self._set_timer(lease, ttl_ms)
        return True

    @command
    def _revoke_lease(self, lease: int) -> bool | None:
        """Return whether the lease existed, or None if the caller has to try again."""
        validate_number("lease", lease, 0)
        if lease not in self._leases:
            return False
        if not self._claim_removals():
            return None
        self._context.keys_swept += len(self._leases[lease])
        self._remove_lease(lease, "delete")
        return True

    def _remove_lease(self, lease: int, removal: Kind) -> None:
        self._commit({}, {}, [*self._leases[lease]], removal)
        self._set_timer(lease, None)
        del self._leases[lease]

    def _claim_lease(self, lease: int) -> int:
        if lease not in self._leases:
            raise LeaseLost(f"lease {lease} has expired or been revoked")
        return lease

    def _leave_lease(self, lease: int, key: Any) -> None:
        del self._leases[lease][key]

    def _leave_all_leases(self) -> None:
        self._leases = {lease: {} for lease in self._leases}
        self._indexes.load("_key_timers", [*self._lease_timers], [*self._lease_timers.values()])

    # -- timers ------------------------------------------------------------------------------------

    def _replace_timer(self, key: Any, timer: Timer | None) -> None:
        if type(key) is not int:
            super()._replace_timer(key, timer)
            return
        if key in self._lease_timers:
            self._schedule.remove((self._lease_timers.pop(key),))
        if timer is not None:
            self._lease_timers[key] = data = timer.encode()
            self._schedule.add((data, key))

    def _start_timers(self, timers: list[tuple[Timer, Any]]) -> None:
        for timer, key in timers:
            margin_ms = 1 + max(min(timer.ttl_ms // 10, _MARGIN_MS_MAX), timer.ttl_ms // 1000)
            due_ms = self._clock_ms + timer.ttl_ms + margin_ms
            self._replace_timer(key, timer._replace(due_ms=due_ms))

    def _end_timers(self, due: list[tuple[Timer, Any]]) -> list[Any]:
        own: list[Any] = []
        leased: list[Any] = []
        for timer, key in due:
            if len(own) + len(leased) >= KEYS_PER_STEP_MAX:
                break
            if timer.serial <= self._context.token_base:
                self._set_timer(key, timer.ttl_ms)
            elif type(key) is int:
                leased += self._leases[key]
                self._remove_lease(key, "expire")
            else:
                own.append(key)
        self._on_due(own)
        return leased + own


TYPES: Final = {"Dict": Level1Dict}


def convert(old: Level1Dict, new: DictState) -> None:
    """Move the state of `old` into `new` without copying it.

    The holders of the old leases have stopped, so each leased key gets its lease's TTL instead.
    """
    link, attributes = new._link, vars(new)
    link.journal, link.indexes = old._link.journal, old._link.indexes
    link.journal.open()
    attributes.update(vars(old))
    for lease, timer in attributes.pop("_lease_timers").items():
        new._schedule.remove((timer,))
        for key in new._leases.pop(lease):
            record = new._items[key]
            revision, created, _ = HEADER.unpack_from(record)
            new._items[key] = HEADER.pack(revision, created, 0) + record[HEADER_BYTES:]
            new._set_timer(key, Timer.decode(timer).ttl_ms)
