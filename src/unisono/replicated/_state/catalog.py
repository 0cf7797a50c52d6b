"""The catalog: the state machine that holds all objects of a log."""

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final, NamedTuple

from msgspec import DecodeError, msgpack

from unisono._base.errors import StorageError, UsageError, WireError
from unisono.replicated._limits import (
    ADDED_BYTES_PER_TURN,
    FREED_BYTES_PER_TURN,
    PLAIN_DEPTH_MAX,
)
from unisono.replicated._log.protocol.log import Entry, ViewRecord
from unisono.replicated._state.builtin_types import BUILTIN_TYPES
from unisono.replicated._state.catalog_object import CatalogObject, describe_deletion
from unisono.replicated._state.catalog_snapshot import (
    FORMAT,
    HEADER_TAG,
    LEASE_TAG,
    LOCKS_TAG,
    CatalogReceiver,
    Header,
)
from unisono.replicated._state.command_batch import split_runs
from unisono.replicated._state.command_machine import (
    decode_runs,
    read_attributes,
)
from unisono.replicated._state.history import Calls
from unisono.replicated._state.operations import (
    Delete,
    Evict,
    Expire,
    LeaseOperation,
    Operation,
    Request,
    SetQuota,
    Tick,
    decode_entry,
)
from unisono.replicated._state.plain_values import copy_plain
from unisono.replicated._state.replicated_object import Replicated
from unisono.replicated._state.requests import Requests
from unisono.replicated._state.tables import Tables

PENDING_KEY: Final = "<pending commands>"
"""The key under which `export` lists the commands that it cannot execute."""


class ObjectInfo(NamedTuple):
    """A summary of a stored object.

    Example:
        >>> carts = await cluster.open("carts", unisono.Dict)
        >>> _ = await carts.set("ann", [])
        >>> [(each.name, each.class_name) for each in await cluster.admin.objects()]
        [('carts', 'Dict')]
    """

    name: str
    """The name under which the object is opened."""
    class_name: str
    """The name of its class."""
    version: int | None
    """The version that its class declares, if any."""
    size: int
    """What it counts against the memory quota, in bytes."""
    is_builtin: bool
    """Whether its class is one of Unisono's, which every member executes."""
    holders: int
    """The number of processes that have it open."""
    failure: str = ""
    """Why the member that has answered cannot run it with its class, or else an empty string."""


class ObjectPage(NamedTuple):
    """Some objects, and the name with which the next page starts if there is one."""

    rows: list[ObjectInfo]
    following: bytes | None


class Catalog(Tables):
    """All objects, leases and locks of one log. It needs none of the application's classes."""

    def __init__(self) -> None:
        super().__init__()
        self.requests = Requests(self)
        self.execute_request: Callable[[Entry, Request], object] = self.requests.execute
        """A member wraps this in order to learn the outcomes and the costs of its own requests."""

    # -- execution ---------------------------------------------------------------------------------

    def apply(self, entry: Entry) -> bool:
        """Execute an operation. One that is malformed is counted and ignored.

        Return True if it may have taken so long that the caller should let other work run first.
        """
        used_bytes, self.leases.index = self.used_bytes, entry.index
        try:
            operation = decode_entry(entry.data)
            if type(operation) is Request:
                self.execute_request(entry, operation)
                if operation.kind == "leases":  # it may have removed thousands of holdings
                    return True
            elif self._dispatch(entry, operation):
                return True
        except (DecodeError, UnicodeDecodeError, WireError):
            self.malformed_operations += 1
        return not -FREED_BYTES_PER_TURN <= self.used_bytes - used_bytes <= ADDED_BYTES_PER_TURN

    def _dispatch(self, entry: Entry, operation: object) -> bool:
        """Return True for a tiny operation that may have touched thousands of timers or tickets."""
        if isinstance(operation, LeaseOperation):
            self.requests.maintain(entry, operation)
        elif isinstance(operation, Operation):
            self.execute(entry, operation)
        elif isinstance(operation, SetQuota):
            self.quota_bytes = operation.bytes_max
        elif isinstance(operation, Delete):
            self.delete_object(operation.name)
        return isinstance(operation, Tick | Expire | Evict)

    def merge(self, records: Iterator[bytes]) -> None:
        """Never called, because the log of a catalog needs a majority."""
        raise NotImplementedError

    def start_view(self, index: int, view: ViewRecord) -> None:
        """Execute a view record."""
        self.view_index = self.leases.index = index
        level, token_base = self.level, self.token_base
        self.leases.token_base = view.configuration.token_base
        self.level = view.configuration.level
        self.participants = tuple(each.client for each in view.participants)
        lagging = {key: each for key, each in self._clients.items() if each in view.lagging}
        self._clients = lagging | {each.client: each.process for each in view.participants}
        self.locks.start_view(index, view)
        if level != self.level:
            self._visit_all(index, view)
        else:
            for name in self.objects.running if token_base != self.token_base else ():
                self.objects.follow_token_base(self.objects[name])
            self.unswept = b""
            self.sweep_objects()
        if view.is_forced:
            self.requests.end_sessions()
        self._notify_all()

    def _visit_all(self, index: int, view: ViewRecord) -> None:
        """Pass a view to every object. Only an upgrade does that with more than one."""
        for target in self.objects.values():
            if target.state.level != self.level:
                target.state.level = self.level
                target.execute(target.state.update_enabled())
            if target.history is None and target.machine is not None:
                target.machine.start_view(index, view)
            self.objects.lend_leases(target)
            self._remove_absent(target)

    def _notify_all(self) -> None:
        self.leases.observer.on_reset()
        self.on_wake(None)

    # -- snapshots ---------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return the state as of this call. The records are encoded as they are consumed."""
        header = Header(
            FORMAT,
            self.token_base,
            self._clients,
            self.participants,
            self.quota_bytes,
            self.level,
            self.view_index,
            self.leases.last_id,
            self.floor,
            self.objects.history_growth,
            self.unswept,
        )
        return chain(
            [HEADER_TAG + msgpack.encode(header)],
            self.objects.snapshot(),
            (LEASE_TAG + record for record in self.leases.snapshot()),
            (LOCKS_TAG + record for record in self.locks.snapshot()),
        )

    def begin_restore(self) -> CatalogReceiver:
        """Return a receiver for a snapshot."""
        return CatalogReceiver(self._restore, self.leases, self.objects.running)

    def _restore(self, snapshot: CatalogReceiver) -> None:
        header, objects = snapshot.header, snapshot.objects
        is_same_log = self.token_base == header.token_base
        self.leases.token_base, self._clients = header.token_base, header.clients
        self.participants, self.quota_bytes = header.participants, header.quota_bytes
        self.level, self.view_index = header.level, header.view_index
        self.leases.load(header.last_lease, snapshot.leases)
        self.locks.load(snapshot.locks)
        self.floor, self.unswept, self.used_bytes = (
            header.floor,
            header.unswept,
            snapshot.used_bytes,
        )
        previous, self.objects, objects.history_growth = (
            self.objects,
            objects,
            header.history_growth,
        )
        for name, target in previous.running.items():
            if not target.is_passive:
                self._carry_over(previous[name], is_same_log=is_same_log)
        self._notify_all()

    def _carry_over(self, target: CatalogObject, *, is_same_log: bool) -> None:
        """Keep an object that a handle or a clock refers to, with its state from a snapshot."""
        name = target.state.name
        successor = self.objects.get(name)
        is_new = successor is None or (
            is_same_log and successor.state.origin != target.state.origin
        )
        if successor is not None and not is_new and _can_become(target, successor):
            target.become(successor)
            self.objects[name] = target
            if target.observer is not None:
                target.observer.on_applied()
        elif is_same_log and self.floor:
            self._retire(target, describe_deletion(name))
        else:
            self._retire(target, StorageError("the object does not exist in the cluster's data"))

    # -- inspection --------------------------------------------------------------------------------

    def describe(self) -> list[ObjectInfo]:
        """Return a summary of each object, sorted by name. A running member lists them in pages."""
        return [*map(self.summarize, self.objects)]

    def summarize(self, name: bytes, failure: str = "") -> ObjectInfo:
        """Return the summary of an object that exists."""
        state, charge = self.objects.peek(name)
        return ObjectInfo(
            name.decode(errors="backslashreplace"),
            state.program.name,
            state.program.version,
            charge,
            state.is_builtin,
            len(state.holders),
            failure,
        )

    def export(self, name: str | bytes) -> Any:
        """Return the contents of an object as plain values.

        A `Dict` is a dict, a `Set` or `Queue` a list and a `Counter` an int. Any other object is a
        dict of its attributes. If its class is absent, they are those of the last image, and the
        commands that follow it are listed under `PENDING_KEY`.

        Raises:
            UsageError: If there is no such object.
        """
        target = self.objects.get(name.encode() if isinstance(name, str) else name)
        if target is None:
            raise UsageError(f"there is no object named {name!r}")
        if (machine := target.machine) is not None:
            contents = vars(machine.object) if target.history else machine.object._export()
            is_lazy = isinstance(contents, Iterator)
            return copy_plain([*contents] if is_lazy else contents, PLAIN_DEPTH_MAX + 1)
        assert target.history is not None
        attributes, steps = read_attributes(target.history.read_image()), target.history.steps
        pending = [
            [command, [*arguments]]
            for step in steps
            if type(step) is Calls
            for command, arguments in split_runs(decode_runs(step.batch.runs))
        ]
        return attributes | {PENDING_KEY: pending} if pending else attributes


def is_builtin(cls: type[Replicated]) -> bool:
    """Return True if every member executes `cls`. That is not so for a subclass of such a type."""
    return BUILTIN_TYPES.get(cls._stored_name) is cls


def _can_become(target: CatalogObject, other: CatalogObject) -> bool:
    if target.history is None and target.machine and other.machine:
        return target.machine.cls is other.machine.cls
    return target.has_class_of(other)
