"""The tables of a catalog, and the operations on a single object."""

from collections.abc import Callable, Hashable
from typing import Any, Final

from unisono._base.errors import QuotaExceeded, UsageError
from unisono.replicated import _limits as limits
from unisono.replicated._levels import NO_LEVEL
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state.builtin_types import list_commands
from unisono.replicated._state.keys.clock import Clocked
from unisono.replicated._state.leases import LOCK_TABLE, LeaseTable
from unisono.replicated._state.lock_table import LockTable
from unisono.replicated._state.object_table import CatalogObject, ObjectRow, ObjectTable
from unisono.replicated._state.operations import (
    Tick,
)
from unisono.replicated._state.replicated_object import QUOTA_MESSAGE

_HISTORY_SHARE: Final = 8
_HISTORIES_DROPPED_MAX: Final = 8
"""The number of idle watch histories that one change may discard."""


class Tables:
    """The objects, the leases and the locks. `Catalog` connects them to a log."""

    def __init__(self) -> None:
        self.participants: tuple[bytes, ...] = ()
        """The clients that take part in the current view."""
        self.level = NO_LEVEL
        """The format level of the current view."""
        self.view_index = 0
        self.on_wake: Callable[[Hashable], object] = lambda topic: None
        self.leases = LeaseTable()
        self.objects = ObjectTable(self.leases)
        self.floor = 0
        """A number above every revision and ID that a deleted object has used.

        New objects start from it, so nothing has to be kept about the names of deleted ones.
        """
        self.locks = LockTable(self.leases, self.wake)
        self.malformed_operations = 0
        self.on_deleted: Callable[[bytes], object] = lambda name: None
        self.on_dict_changed: Callable[[CatalogObject], object] = lambda target: None
        self.quota_bytes = limits.QUOTA_BYTES
        """The limit for `used_bytes`."""
        self.used_bytes = 0
        """The approximate memory of all objects, which is the same on every member."""
        self._empty: dict[str, CatalogObject] = {}

    @property
    def token_base(self) -> int:
        """The offset from log indexes to fencing tokens, revisions and lease IDs."""
        return self.leases.token_base

    @property
    def is_full(self) -> bool:
        """Whether the quota is used up."""
        return self.used_bytes >= self.quota_bytes

    def wake(self, topic: Hashable) -> None:
        """Wake the queries that wait for `topic`."""
        self.on_wake(topic)

    def tick(self, entry: Entry, tick: Tick) -> None:
        """Advance the clock of an object, if it has one."""
        target = self.objects.get(tick.name)
        if target is not None and issubclass(target.machine.cls, Clocked):
            target.machine.tick(tick, entry.client, entry.index, self.token_base)
            self.settle(target)

    def settle(self, target: CatalogObject) -> None:
        """Update the quota, the leases and the waiting queries after an object has changed."""
        size, name, machine = target.measure(), target.row.name, target.machine
        self.used_bytes += size - target.row.charged_bytes
        target.row.charged_bytes = size
        if marked := machine.leases.marked:
            for lease in marked:
                if not machine.object._has_lease(lease):
                    self.leases.detach(lease, name)
                elif lease in self.leases.live:
                    self.leases.attach(lease, name)
            marked.clear()
        history_bytes = 0
        if issubclass(machine.cls, Clocked):
            self.on_dict_changed(target)
            history_bytes = machine.object.__dict__.get("_history_bytes", 0)
        self.objects.on_changed(target, history_bytes)
        self.on_wake(name)
        if history_bytes and self.objects.history_bytes > limits.WATCH_HISTORIES_BYTES_MIN:
            self._reclaim_histories(name)

    def _reclaim_histories(self, written: bytes) -> None:
        """Keep the watch histories within their budget, at the expense of the idlest ones."""
        budget = max(limits.WATCH_HISTORIES_BYTES_MIN, self.quota_bytes // _HISTORY_SHARE)
        for _ in range(_HISTORIES_DROPPED_MAX):
            if self.objects.history_bytes <= budget:
                return
            self._drop_history(self.objects.find_oldest_history())
        if self.objects.history_bytes > 2 * budget:  # the idle ones are too small to keep up
            self._drop_history(written)

    def _drop_history(self, name: bytes) -> None:
        target = self.objects[name]
        target.machine.run_hook(0, 0, lambda state: state._forget_history(state._revision))
        self.settle(target)

    def delete_object(self, name: bytes) -> bool:
        """Remove an object of any type. Return False if there is none."""
        target = self.objects.pop(name, None)
        if target is None:
            return False
        self.used_bytes -= target.row.charged_bytes
        for lease in target.machine.object._list_leases():
            self.leases.detach(lease, name)
        self.floor = max(self.floor, target.machine.object._find_last_number()) + 1
        self.on_deleted(name)
        self.on_wake(name)
        return True

    # -- built-in objects --------------------------------------------------------------------------

    def find_builtin(self, kind: str, name: bytes) -> CatalogObject | None:
        """Return a built-in object, if it exists. Raises UsageError if it has another type."""
        target = self.objects.get(name)
        if target is not None and target.row.kind != kind:
            problem = f"this name is used for a {target.row.kind}, not a {kind}"
            raise UsageError(f"{problem}: choose another name")
        return target

    def read_builtin(self, kind: str, name: bytes) -> Any:
        """Return the state of a built-in object, or an empty one. Raises UsageError."""
        target = self.find_builtin(kind, name) or self._empty.get(kind)
        if target is None:
            target = self._empty[kind] = self.create_builtin(kind, name)
        return target.machine.object

    def create_builtin(self, kind: str, name: bytes) -> CatalogObject:
        """Return an empty object that is not in the catalog yet. Raises UsageError."""
        if not list_commands(kind, self.level):
            raise UsageError(f"there is no built-in type {kind!a} at format level {self.level}")
        if name == LOCK_TABLE:
            raise UsageError("the name of an object must not be empty")
        target = CatalogObject(ObjectRow(name, kind), self.leases)
        target.machine.run_hook(0, 0, lambda new: new._start_after(self.floor))
        return target

    def add_object(self, target: CatalogObject) -> None:
        """Add a result of `create_builtin`. Raises QuotaExceeded."""
        if self.is_full:
            raise QuotaExceeded(QUOTA_MESSAGE)
        self.objects[target.row.name] = target
