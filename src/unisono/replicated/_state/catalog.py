"""The catalog: the state machine that holds all objects of a log."""

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, NamedTuple

from msgspec import DecodeError, msgpack

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import (
    ADDED_BYTES_PER_TURN,
    FREED_BYTES_PER_TURN,
    PLAIN_DEPTH_MAX,
)
from unisono.replicated._log.protocol.log import Entry, ViewRecord
from unisono.replicated._state.catalog_snapshot import (
    FORMAT,
    HEADER_TAG,
    LEASE_TAG,
    LOCKS_TAG,
    CatalogReceiver,
    Header,
)
from unisono.replicated._state.operations import (
    Delete,
    Evict,
    Expire,
    LeaseOperation,
    Request,
    SetQuota,
    Tick,
    decode_entry,
)
from unisono.replicated._state.plain_values import copy_plain
from unisono.replicated._state.requests import Requests
from unisono.replicated._state.tables import Tables


class ObjectInfo(NamedTuple):
    """A summary of a stored object.

    Example:
        >>> carts = await cluster.open("carts", unisono.Dict)
        >>> _ = await carts.set("ann", [])
        >>> [(each.name, each.type_name) for each in await cluster.admin.objects()]
        [('carts', 'Dict')]
    """

    name: str
    """The name under which the object is opened."""
    type_name: str
    """The name of its type, such as `Dict`."""
    size: int
    """What it counts against the memory quota, in bytes."""


class ObjectPage(NamedTuple):
    """Some objects, and the name with which the next page starts if there is one."""

    rows: list[ObjectInfo]
    following: bytes | None


class Catalog(Tables):
    """All objects, leases and locks of one log."""

    def __init__(self) -> None:
        super().__init__()
        self.requests = Requests(self)
        self.on_restored: Callable[[], object] = lambda: None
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
        elif isinstance(operation, Tick):
            self.tick(entry, operation)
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
        token_base, self.leases.token_base = self.token_base, view.configuration.token_base
        self.level = view.configuration.level
        self.participants = tuple(each.client for each in view.participants)
        self.locks.start_view(index, view)
        for name in self.objects.running if token_base != self.token_base else ():
            self.objects.follow_token_base(self.objects[name])
        if view.is_forced:
            self.requests.end_sessions()
        self._notify_all()

    def _notify_all(self) -> None:
        self.leases.observer.on_reset()
        self.on_wake(None)

    # -- snapshots ---------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return the state as of this call. The records are encoded as they are consumed."""
        header = Header(
            FORMAT,
            self.token_base,
            self.participants,
            self.quota_bytes,
            self.level,
            self.view_index,
            self.leases.last_id,
            self.floor,
            self.objects.history_growth,
        )
        return chain(
            [HEADER_TAG + msgpack.encode(header)],
            self.objects.snapshot(),
            (LEASE_TAG + record for record in self.leases.snapshot()),
            (LOCKS_TAG + record for record in self.locks.snapshot()),
        )

    def begin_restore(self) -> CatalogReceiver:
        """Return a receiver for a snapshot."""
        return CatalogReceiver(self._restore, self.leases)

    def _restore(self, snapshot: CatalogReceiver) -> None:
        if (header := snapshot.header) is None:
            raise WireError("the snapshot has no header")
        self.leases.token_base = header.token_base
        self.participants, self.quota_bytes = header.participants, header.quota_bytes
        self.level, self.view_index = header.level, header.view_index
        self.leases.load(header.last_lease, snapshot.leases)
        self.locks.load(snapshot.locks)
        self.floor, self.used_bytes = header.floor, snapshot.used_bytes
        self.objects = snapshot.objects
        self.objects.history_growth = header.history_growth
        self.on_restored()
        self._notify_all()

    # -- inspection --------------------------------------------------------------------------------

    def describe(self) -> list[ObjectInfo]:
        """Return a summary of each object, sorted by name. A running member lists them in pages."""
        return [*map(self.summarize, self.objects)]

    def summarize(self, name: bytes) -> ObjectInfo:
        """Return the summary of an object that exists."""
        row = self.objects.peek(name)
        return ObjectInfo(name.decode(errors="backslashreplace"), row.kind, row.charged_bytes)

    def export(self, name: str | bytes) -> Any:
        """Return the contents of an object as plain values.

        A `Dict` is a dict, a `Set` or `Queue` a list and a `Counter` an int.

        Raises:
            UsageError: If there is no such object.
        """
        target = self.objects.get(name.encode() if isinstance(name, str) else name)
        if target is None:
            raise UsageError(f"there is no object named {name!r}")
        contents = target.machine.object._export()
        is_lazy = isinstance(contents, Iterator)
        return copy_plain([*contents] if is_lazy else contents, PLAIN_DEPTH_MAX + 1)
