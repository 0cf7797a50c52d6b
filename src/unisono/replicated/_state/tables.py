"""The tables of a catalog, and the operations on a single object."""

from collections.abc import Callable, Hashable
from itertools import chain, islice, takewhile
from typing import Any, Final

from unisono._base.errors import QuotaExceeded, UsageError
from unisono.replicated import _limits as limits
from unisono.replicated._levels import NO_LEVEL
from unisono.replicated._log.protocol.configuration import ProcessId
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state.builtin_types import describe_builtin, list_commands
from unisono.replicated._state.catalog_object import CatalogObject, describe_deletion
from unisono.replicated._state.command_machine import (
    CommandMachine,
)
from unisono.replicated._state.history import Fork, History
from unisono.replicated._state.keys.clock import Clocked
from unisono.replicated._state.leases import LOCK_TABLE, LeaseTable, is_remote
from unisono.replicated._state.lock_table import LockTable
from unisono.replicated._state.memory import RECORD_OVERHEAD_BYTES
from unisono.replicated._state.object_state import ObjectState
from unisono.replicated._state.object_table import ObjectTable, create_builtin
from unisono.replicated._state.operations import (
    Batch,
    Close,
    ImageChunk,
    Open,
    Operation,
    Override,
    RequestImage,
    Tick,
    Vote,
)
from unisono.replicated._state.program import decode_program
from unisono.replicated._state.replicated_object import QUOTA_MESSAGE

_HISTORY_SHARE: Final = 8
_HISTORIES_DROPPED_MAX: Final = 8
"""The number of idle watch histories that one change may discard."""
_ROOM_SHARE: Final = 16
"""The history of a user class may take this fraction of what is left of the quota."""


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
        """A number above every revision, ID and position that a deleted object has used.

        New objects start from it, so nothing has to be kept about the names of deleted ones.
        """
        self.unswept: bytes | None = None
        """The first open object that has not seen the current view yet."""
        self._clients: dict[bytes, ProcessId] = {}
        """The participants, and the former ones whose processes are still in the group."""
        self.locks = LockTable(self.leases, self.wake)
        self.malformed_operations = 0
        self.on_image_request: Callable[[bytes, History], object] = lambda name, history: None
        """Called if another member needs the stored image of an object that has no holder."""
        self.on_dict_changed: Callable[[CatalogObject], object] = lambda target: None
        self.on_deleted: list[Callable[[bytes], object]] = []
        """Called with the name of each running object that leaves the catalog."""
        self.on_class_opened: Callable[[bytes], object] = lambda name: None
        self.on_open_refused: Callable[[bytes, bytes], object] = lambda client, name: None
        """Called if the quota keeps a client from opening an object."""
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

    def has_older_holders(self, target: CatalogObject, client: bytes) -> bool:
        """Return True if a participant or remote client takes precedence over `client`."""
        return bool(self.rank_holder(target, client))

    def rank_holder(self, target: CatalogObject, client: bytes) -> int:
        """Return the number of holders that are present and take precedence over `client`.

        Members come before remote clients, on which they must never depend. Otherwise the order is
        that in which they opened the object.
        """
        holders = target.state.holders
        older = takewhile(client.__ne__, holders)
        if not is_remote(client):
            return sum(each in self.participants for each in older)
        return sum(each in holders for each in self.participants) + sum(map(is_remote, older))

    def may_decide(self, target: CatalogObject, client: bytes) -> bool:
        """Return False if `client` is remote, and leaves verdicts and images to the members."""
        holders = target.state.holders
        return not (is_remote(client) and any(each in holders for each in self.participants))

    def execute(self, entry: Entry, operation: Operation) -> None:
        """Execute an operation on an object for `entry.client`. Raises WireError."""
        is_full = self.is_full
        if type(operation) is Open:
            if is_full and self._takes_memory(entry.client, operation):
                self.on_open_refused(entry.client, operation.name)
                return
            self._open(entry.client, operation)
        target = self.objects.get(operation.name)
        if target is None:
            return
        target.count_change()
        if not is_full:
            target.state.footprint.ceiling = 0
        try:
            if type(operation) is Batch:
                target.run_batch(entry, operation, self.token_base, is_full=is_full)
                if target.state.step_bytes > limits.IDLE_HISTORY_BYTES:
                    self._limit_steps(target.state)
            else:
                self._control(target, entry, operation, is_full=is_full)
        finally:
            self.settle(target)
        if target.observer is not None:
            target.observer.on_applied()

    def _limit_steps(self, state: ObjectState) -> None:
        """Ask for images more often as the quota fills, so that histories do not use it up."""
        if state.step_bytes > (self.quota_bytes - self.used_bytes) // _ROOM_SHARE:
            state.is_image_requested |= state.has_long_history

    def _takes_memory(self, client: bytes, operation: Open) -> bool:
        """Return True if the quota applies. Members' objects have to keep working."""
        target = self.objects.get(operation.name)
        size = len(operation.program)
        return target is None or (is_remote(client) and not target.claim_reserve(size))

    def settle(self, target: CatalogObject) -> None:
        """Update the quota, the leases and the waiting queries after an object has changed."""
        size, name = target.measure(), target.state.name
        self.used_bytes += size - target.charged_bytes
        target.charged_bytes = size
        if (machine := target.machine) is not None and (marked := machine.leases.marked):
            for lease in marked:
                is_held = machine.object._has_lease(lease)
                (self.leases.attach if is_held else self.leases.detach)(lease, name)
            marked.clear()
        history_bytes = 0
        if machine and target.history is None and issubclass(machine.cls, Clocked):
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
        assert target.machine is not None
        target.machine.run_hook(0, 0, [], lambda state: state._forget_history(state._revision))
        self.settle(target)

    def delete_object(self, name: bytes) -> bool:
        """Remove an object of any type. Return False if there is none."""
        target = self.objects.pop(name, None)
        if target is None:
            return False
        self.used_bytes -= target.charged_bytes
        last = max(target.state.position, target.state.changes)
        if target.history is None and target.machine is not None:
            last = target.machine.object._find_last_number()
            for lease in target.machine.object._list_leases():
                if record := self.leases.find(lease) or self.leases.ending.get(lease):
                    record.holdings.pop(name, None)
        self.floor = max(self.floor, last) + 1
        self._retire(target, describe_deletion(name))
        self.on_wake(name)
        return True

    def _retire(self, target: CatalogObject, error: Exception) -> None:
        target.retire(error)
        for callback in self.on_deleted:
            callback(target.state.name)

    def sweep_objects(self) -> None:
        """Let the next few open objects see the current view."""
        if self.unswept is None:
            return
        remaining = self.objects.held.starting_at(self.unswept)
        names = [*islice(remaining, limits.OBJECTS_PER_STEP_MAX)]
        self.unswept = next(remaining, None)
        for name in names:
            self._remove_absent(self.objects[name])

    def _remove_absent(self, target: CatalogObject) -> None:
        users = chain(target.state.holders, target.state.writers)
        absent = {each for each in users if each not in self._clients and not is_remote(each)}
        target.count_change()
        target.remove(absent, self.leases.index, self.token_base)
        target.execute(target.state.decide(self.participants))
        self.settle(target)
        if target.observer is not None:
            target.observer.on_applied()

    def close_object(self, name: bytes, client: bytes) -> None:
        """Remove a client that has gone from an object's holders and writers."""
        target = self.objects.get(name)
        state = None if target is None else target.state
        if state and client in chain(state.holders, state.writers, state.footprint.uploads):
            self.execute(Entry(self.leases.index, b"", client, 0, (0, 0), b""), Close(name))

    def _open(self, client: bytes, operation: Open) -> None:
        target = self.objects.get(operation.name)
        if target is None:
            program = decode_program(operation.program)
            if operation.is_builtin and not list_commands(program.name, self.level):
                return  # a type of a later level, which some members may be unable to execute
            if self.floor and not (operation.is_builtin or operation.image):
                return  # the client meant to join an object that has been deleted since
            state = ObjectState(operation.name, operation.is_builtin, program, level=self.level)
            machine = create_builtin(state)
            history = None if machine else History.from_records(self.floor, operation.image)
            target = self.objects[operation.name] = CatalogObject(state, machine, history)
            if history is not None:
                state.start_at(self.floor)
                sizes = (RECORD_OVERHEAD_BYTES + len(record) for record in operation.image)
                state.footprint.image_bytes = sum(sizes)
        if not target.state.find_refusal(
            operation.program, is_builtin=operation.is_builtin, client=client
        ):
            target.state.add_holder(client, operation.program)
            target.execute(target.state.update_enabled())
            if operation.is_builtin and is_remote(client):
                del target.state.holders[client]  # there is nothing for it to vote on or publish
        target.state.measure_programs()
        self.on_class_opened(operation.name)

    def _control(
        self, target: CatalogObject, entry: Entry, operation: Operation, *, is_full: bool
    ) -> None:
        state = target.state
        match operation:
            case Close():
                target.remove({entry.client}, entry.index, self.token_base)
                target.execute(state.decide(self.participants))
            case Vote() if state.add_vote(entry.client, operation):
                is_final = operation.is_final and self.may_decide(target, entry.client)
                target.execute(state.decide(self.participants, is_final=is_final))
            case RequestImage():
                state.is_image_requested = True
                history = target.history
                # Holders answer with a current image. Otherwise, any later one may help.
                is_held = self.has_older_holders(target, entry.client)
                if history is not None and history.position > operation.position and not is_held:
                    self.on_image_request(state.name, history)
            case Override() if state.origin and entry.client not in state.holders:
                pass  # it was meant for a deleted predecessor
            case Override() if is_full and is_remote(entry.client):
                self.on_open_refused(entry.client, state.name)
            case Override() if target.history is not None and self.may_decide(target, entry.client):
                state.is_image_requested = True
                target.execute(Fork(state.advance(), entry.client))
            case ImageChunk() if self.may_decide(target, entry.client):
                target.add_chunk(entry.client, operation, is_full=is_full)
            case Tick() if (machine := _find_clocked(target)) and not is_remote(entry.client):
                machine.tick(operation, entry.client, entry.index, self.token_base)
            case _:
                pass

    # -- built-in objects --------------------------------------------------------------------------

    def find_builtin(self, kind: str, name: bytes) -> CatalogObject | None:
        """Return a built-in object, if it exists. Raises UsageError if it has another type."""
        target = self.objects.get(name)
        if target is not None and (target.history is not None or target.state.program.name != kind):
            origin = "a" if target.history is None else "an application's own"
            found = f"{origin} {target.state.program.name}"
            raise UsageError(f"this name is used for {found}, not a {kind}: choose another name")
        return target

    def read_builtin(self, kind: str, name: bytes) -> Any:
        """Return the state of a built-in object, or an empty one. Raises UsageError."""
        target = self.find_builtin(kind, name) or self._empty.get(kind)
        if target is None:
            target = self._empty[kind] = self.create_builtin(kind, name)
        assert target.machine is not None
        return target.machine.object

    def create_builtin(self, kind: str, name: bytes) -> CatalogObject:
        """Return an empty object that is not in the catalog yet. Raises UsageError."""
        if not list_commands(kind, self.level):
            raise UsageError(f"there is no built-in type {kind!a} at format level {self.level}")
        if name == LOCK_TABLE:
            raise UsageError("the name of an object must not be empty")
        state = ObjectState(name, True, describe_builtin(kind), level=self.level)
        target = CatalogObject(state, create_builtin(state), None)
        target.execute(state.update_enabled())
        self.objects.lend_leases(target)
        assert target.machine is not None
        target.machine.run_hook(0, 0, [], lambda new: new._start_after(self.floor))
        return target

    def add_object(self, target: CatalogObject) -> None:
        """Add a result of `create_builtin`. Raises QuotaExceeded."""
        if self.is_full:
            raise QuotaExceeded(QUOTA_MESSAGE)
        self.objects[target.state.name] = target


def _find_clocked(target: CatalogObject) -> CommandMachine[Any] | None:
    machine = target.machine if target.history is None else None
    return machine if machine and issubclass(machine.cls, Clocked) else None
