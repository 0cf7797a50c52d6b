"""The tables of a catalog, and the operations on a single object."""

from collections.abc import Callable, Hashable
from itertools import chain, takewhile
from typing import Any

from unisono._base.errors import QuotaExceeded, UsageError
from unisono.replicated._levels import NO_LEVEL
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._state.builtin_types import describe_builtin, list_commands
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.catalog_snapshot import (
    create_builtin,
)
from unisono.replicated._state.command_machine import (
    CommandMachine,
)
from unisono.replicated._state.history import Fork, History
from unisono.replicated._state.keys.clock import Clocked
from unisono.replicated._state.leases import LOCK_TABLE, LeaseTable, ObjectLeases, is_remote
from unisono.replicated._state.lock_table import LockTable
from unisono.replicated._state.memory import RECORD_OVERHEAD_BYTES
from unisono.replicated._state.object_state import ObjectState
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


class Tables:
    """The objects, the leases and the locks. `Catalog` connects them to a log."""

    def __init__(self, quota_bytes: int | None) -> None:
        self.objects: dict[bytes, CatalogObject] = {}
        self.participants: tuple[bytes, ...] = ()
        """The clients that take part in the current view."""
        self.level = NO_LEVEL
        """The format level of the current view."""
        self.view_index = 0
        self.on_wake: Callable[[Hashable], object] = lambda topic: None
        self.leases = LeaseTable()
        self.locks = LockTable(self.leases, self.wake)
        self.malformed_operations = 0
        self.on_image_request: Callable[[bytes, History], object] = lambda name, history: None
        """Called if another member needs the stored image of an object that has no holder."""
        self.on_dict_changed: Callable[[CatalogObject], object] = lambda target: None
        self.on_class_opened: Callable[[bytes], object] = lambda name: None
        self.on_open_refused: Callable[[bytes, bytes], object] = lambda client, name: None
        """Called if the quota keeps a client from opening an object."""
        self.quota_bytes = quota_bytes
        """The limit for `used_bytes`. A log that merges has none."""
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
        return self.quota_bytes is not None and self.used_bytes >= self.quota_bytes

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
            else:
                self._control(target, entry, operation, is_full=is_full)
        finally:
            self.settle(target)
        if target.observer is not None:
            target.observer.on_applied()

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
        if machine and target.history is None and issubclass(machine.cls, Clocked):
            self.on_dict_changed(target)
        self.on_wake(name)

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
            state = ObjectState(operation.name, operation.is_builtin, program, level=self.level)
            machine = create_builtin(state)
            history = None if machine else History.from_records(0, operation.image)
            target = self.objects[operation.name] = CatalogObject(state, machine, history)
            self._lend_leases(target)
            if history is not None:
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
            remedy = "choose another name"
            if target.history is not None:  # perhaps a subclass of `kind` from level 1
                remedy += ", and copy the data from `unisono store show` if it is needed"
            raise UsageError(f"this name is used for {found}, not a {kind}: {remedy}")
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
        self._lend_leases(target)
        return target

    def add_object(self, target: CatalogObject) -> None:
        """Add a result of `create_builtin`. Raises QuotaExceeded."""
        if self.is_full:
            raise QuotaExceeded(QUOTA_MESSAGE)
        self.objects[target.state.name] = target

    def _lend_leases(self, target: CatalogObject) -> None:
        if target.history is None and target.machine is not None:
            target.machine.leases = ObjectLeases(self.leases)


def _find_clocked(target: CatalogObject) -> CommandMachine[Any] | None:
    machine = target.machine if target.history is None else None
    return machine if machine and issubclass(machine.cls, Clocked) else None
