"""The catalog: the state machine that holds all objects of a log."""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import chain, islice, takewhile
from typing import Any, Final, NamedTuple

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from unisono._base.errors import Diverged, StorageError, UsageError, WireError
from unisono.replicated._levels import NO_LEVEL
from unisono.replicated._limits import (
    ADDED_BYTES_PER_TURN,
    FREED_BYTES_PER_TURN,
    PLAIN_DEPTH_MAX,
    QUOTA_BYTES,
)
from unisono.replicated._log.protocol.configuration import ProcessId
from unisono.replicated._log.protocol.log import Entry, ViewRecord
from unisono.replicated._state.builtin_types import BUILTIN_TYPES, list_commands
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.catalog_snapshot import (
    FORMAT,
    HEADER_TAG,
    LOCKS_TAG,
    CatalogReceiver,
    Header,
    create_builtin,
    snapshot_object,
)
from unisono.replicated._state.collection_types import Counter, Queue, Set
from unisono.replicated._state.command_batch import split_runs
from unisono.replicated._state.command_machine import (
    CommandMachine,
    decode_runs,
    read_attributes,
)
from unisono.replicated._state.history import Calls, Fork, History
from unisono.replicated._state.keys.dictionary import Dict
from unisono.replicated._state.lock_table import LockTable, Row
from unisono.replicated._state.memory import RECORD_OVERHEAD_BYTES
from unisono.replicated._state.object_state import ObjectState
from unisono.replicated._state.operations import (
    AtQuota,
    Attach,
    Batch,
    Close,
    Detach,
    Forward,
    ImageChunk,
    Locking,
    Open,
    Operation,
    Override,
    RequestImage,
    SetQuota,
    Tick,
    Vote,
    decode_entry,
    decode_operation,
    encode_operation,
)
from unisono.replicated._state.plain_values import copy_plain, decode
from unisono.replicated._state.program import decode_program
from unisono.replicated._state.remote_clients import RemoteClient, RemoteClients, is_remote
from unisono.replicated._state.replicated_object import Replicated

PENDING_KEY: Final = "<pending commands>"
"""The key under which `export` lists the commands that it cannot execute."""
SAMPLED_RECORDS: Final = 8

_EXPORTERS: Final[dict[type[Replicated], Callable[[Any], Any]]] = {
    Counter: lambda counter: counter.value,
    Dict: lambda items: items._export(),
    Queue: lambda queue: [*queue._export()],
    Set: lambda elements: [*elements._export()],
}


class ObjectInfo(NamedTuple):
    """A summary of a stored object.

    Example:
        >>> carts = await node.replicated("carts", replicated.Dict)
        >>> [(each.name, each.class_name) for each in await node.store.objects()]
        [('carts', 'Dict')]
    """

    name: str
    """The name under which the object is opened."""
    class_name: str
    """The name of its class."""
    version: int | None
    """The version that its class declares, if any."""
    size: int
    """The approximate size of its snapshot, in bytes."""
    is_builtin: bool
    """Whether its class is one of Unisono's, which every member executes."""
    holders: int
    """The number of processes that have it open."""


class Feed:
    """Receives what a mirror of some of the objects needs, in the order of execution."""

    def on_operation(self, name: bytes, entry: Entry) -> None:
        """Handle an entry that has been applied to the object `name`."""

    def on_locking(self, entry: Entry) -> None:
        """Handle an entry that is about to be applied to the lock table, which has no mirrors."""

    def on_view(self, index: int, view: ViewRecord) -> None:
        """Handle a view record."""

    def on_client(self, client: bytes) -> None:
        """Handle a remote client that has been attached to any member, or detached."""

    def on_replaced(self) -> None:
        """Handle a state transfer, which leaves a gap in the feed."""


class Catalog:
    """All objects of one log. It needs none of the application's classes.

    A remote client has a catalog too, which mirrors just the objects that it has opened. Each of
    them starts from `snapshot_of`, and then follows the `Feed` of a member's catalog.
    """

    def __init__(self, mergeable_class: type[Replicated] | None = None) -> None:
        """Create an empty catalog. A log whose partitions merge needs the class of its object."""
        self.objects: dict[bytes, CatalogObject] = {}
        self.participants: tuple[bytes, ...] = ()
        """The clients that take part in the current view."""
        self.level = NO_LEVEL
        """The format level of the current view."""
        self.remote_clients = RemoteClients()
        self.locks = LockTable()
        self.feed = Feed()
        self.malformed_operations = 0
        self.on_image_request: Callable[[bytes, History], object] = lambda name, history: None
        """Called if another member needs the stored image of an object that has no holder."""
        self.on_merge_mismatch: Callable[[Diverged], object] | None = None
        """If set, it is called instead of raising Diverged when a merge replays a history."""
        self.on_dict_changed: Callable[[CatalogObject], object] = lambda target: None
        self.on_open_refused: Callable[[bytes, bytes], object] = lambda client, name: None
        """Called if the quota keeps a client from opening an object."""
        self.quota_bytes = QUOTA_BYTES if mergeable_class is None else None
        """The limit for `used_bytes`. A mirror has none, and neither has a log that merges."""
        self.used_bytes = 0
        """The approximate memory of all objects, which is the same on every member."""
        self._clients: dict[bytes, ProcessId] = {}
        """The participants, and the former ones whose processes are still in the group."""
        self._token_base = 0
        self._mergeable_class = mergeable_class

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

    # -- execution ---------------------------------------------------------------------------------

    def apply(self, entry: Entry) -> bool:
        """Execute an operation. One that is malformed is counted and ignored.

        Return True if it may have taken so long that the caller should let other work run first.
        """
        used_bytes = self.used_bytes
        try:
            operation = decode_entry(entry.data)
            if isinstance(operation, Forward):
                request = self.remote_clients.unwrap(entry, operation)
                if request is not None and request.data:
                    self._execute(request, decode_operation(request.data))
            elif isinstance(operation, Attach):
                if self.remote_clients.attach(entry, operation):
                    self.feed.on_client(operation.client)
            elif isinstance(operation, Detach):
                self._detach(entry, operation)
            elif isinstance(operation, SetQuota):
                self.quota_bytes = operation.bytes_max
            elif isinstance(operation, AtQuota):
                self._execute(entry, decode_operation(operation.data), is_full=True)
            else:
                self._execute(entry, operation)
                if type(operation) is Tick:  # it is tiny, but may start thousands of timers
                    return True
        except (DecodeError, UnicodeDecodeError, WireError):
            self.malformed_operations += 1
        return not -FREED_BYTES_PER_TURN <= self.used_bytes - used_bytes <= ADDED_BYTES_PER_TURN

    def _execute(self, entry: Entry, operation: Operation, *, is_full: bool = False) -> None:
        if type(operation) is Locking:  # the lock table has quotas of its own
            self.feed.on_locking(entry)
            self.locks.apply(entry, operation.commands, self._token_base)
            return
        if self.quota_bytes is not None and self.used_bytes >= self.quota_bytes:
            is_full, entry = True, replace(entry, data=encode_operation(AtQuota(entry.data)))
        # Mirrors must see an operation even if it turns out to be malformed halfway through.
        self.feed.on_operation(operation.name, entry)
        if type(operation) is Open:
            if is_full and self._takes_memory(entry.client, operation):
                self.on_open_refused(entry.client, operation.name)
                return
            self._open(entry.client, operation)
        target = self.objects.get(operation.name)
        if target is None:
            return
        if not is_full:
            target.state.footprint.ceiling = 0
        try:
            if type(operation) is Batch:
                target.run_batch(entry, operation, self._token_base, is_full=is_full)
            else:
                self._control(target, entry, operation, is_full=is_full)
        finally:
            size = target.measure()
            self.used_bytes += size - target.charged_bytes
            target.charged_bytes = size
        if _find_dict(target):
            self.on_dict_changed(target)
        if target.observer is not None:
            target.observer.on_applied()

    def _takes_memory(self, client: bytes, operation: Open) -> bool:
        """Return True if the quota applies. Members' objects have to keep working."""
        target = self.objects.get(operation.name)
        size = len(operation.program)
        return target is None or (is_remote(client) and not target.claim_reserve(size))

    def _detach(self, entry: Entry, operation: Detach) -> None:
        if not self.remote_clients.detach(operation):
            return
        client = operation.client
        self.feed.on_client(client)
        self.locks.drop_parties(client)
        for name, target in self.objects.items():
            if client in target.state.holders or client in target.state.writers:
                close = Close(name)
                data = encode_operation(close)
                self._execute(Entry(entry.index, b"", client, 0, entry.sender, data), close)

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

    def _control(
        self, target: CatalogObject, entry: Entry, operation: Operation, *, is_full: bool
    ) -> None:
        state = target.state
        match operation:
            case Close():
                target.remove({entry.client}, entry.index, self._token_base)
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
            case Tick() if (machine := _find_dict(target)) and not is_remote(entry.client):
                machine.tick(operation, entry.client, entry.index, self._token_base)
            case _:
                pass

    def start_view(
        self, index: int, view: ViewRecord, only: Collection[bytes] | None = None
    ) -> None:
        """Execute a view record, in all objects or `only` in some."""
        self.feed.on_view(index, view)
        self._token_base, self.level = view.configuration.token_base, view.configuration.level
        self.participants = tuple(each.client for each in view.participants)
        lagging = {key: each for key, each in self._clients.items() if each in view.lagging}
        self._clients = lagging | {each.client: each.process for each in view.participants}
        self.locks.start_view(index, view, self._clients)
        for name, target in self.objects.items():
            if only is not None and name not in only:
                continue
            if target.state.level != self.level:
                target.state.level = self.level
                target.execute(target.state.update_enabled())
            if target.history is None and target.machine is not None:
                target.machine.start_view(index, view)
            users = chain(target.state.holders, target.state.writers)
            absent = {each for each in users if each not in self._clients and not is_remote(each)}
            target.remove(absent, index, self._token_base)
            target.execute(target.state.decide(self.participants))
        self._notify_all()

    def _notify_all(self) -> None:
        for target in self.objects.values():
            target.charged_bytes = target.measure()
        self.used_bytes = sum(each.charged_bytes for each in self.objects.values())
        for target in self.objects.values():
            if target.observer is not None:
                target.observer.on_applied()

    # -- snapshots ---------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return the state as of this call. The records are encoded as they are consumed."""
        objects = self._snapshot(self.objects.values(), self.remote_clients.rows, self.quota_bytes)
        return chain(objects, (LOCKS_TAG + record for record in self.locks.snapshot()))

    def snapshot_of(self, name: bytes) -> Iterator[bytes]:
        """Return a snapshot of one object, which need not exist, for a mirror."""
        return self._snapshot([self.objects[name]] if name in self.objects else [], {}, None)

    def _snapshot(
        self, objects: Iterable[CatalogObject], remote: dict[bytes, RemoteClient], quota: int | None
    ) -> Iterator[bytes]:
        header = Header(
            FORMAT, self._token_base, self._clients, self.participants, remote, quota, self.level
        )
        return chain([HEADER_TAG + msgpack.encode(header)], *map(snapshot_object, objects))

    def begin_restore(self, only: bytes | None = None) -> CatalogReceiver:
        """Return a receiver for a snapshot, or for the `snapshot_of` the object named `only`."""
        classes = {name: each.machine.cls for name, each in self.objects.items() if each.machine}
        return CatalogReceiver(partial(self._restore, only), classes)

    def _restore(
        self,
        only: bytes | None,
        header: Header,
        objects: dict[bytes, CatalogObject],
        locks: list[Row],
    ) -> None:
        self.feed.on_replaced()
        self.remote_clients = RemoteClients(header.remote_clients)
        self._token_base, self._clients = header.token_base, header.clients
        self.participants, self.quota_bytes = header.participants, header.quota_bytes
        self.level = header.level
        self.locks.load(locks)
        previous, self.objects = self.objects, objects
        for name, target in previous.items():
            if only not in (None, name):
                objects[name] = target
            elif name in objects and target.has_class_of(objects[name]):
                replacement, objects[name] = objects[name], target
                target.become(replacement)
            else:
                target.fail(StorageError("the object does not exist in the cluster's data"))
        self._notify_all()

    def merge(self, records: Iterator[bytes]) -> None:
        """Absorb another partition's snapshot. Raises UsageError if the classes differ."""
        receiver = CatalogReceiver(self._merge, {})
        for record in records:
            receiver.add(record)
        receiver.finish()

    def _merge(
        self, header: Header, objects: dict[bytes, CatalogObject], _locks: list[Row]
    ) -> None:
        assert self._mergeable_class is not None
        self._clients = header.clients | self._clients
        for name, other in objects.items():
            target = self.objects.setdefault(name, other)
            if not target.has_class_of(other):
                raise UsageError(
                    f"another partition uses this name for a {other.state.program.name}, not a "
                    f"{target.state.program.name}: choose another name"
                )
            if target is not other:
                target.merge(other, self._mergeable_class, self.on_merge_mismatch)
        self._notify_all()

    # -- inspection --------------------------------------------------------------------------------

    def describe(self) -> list[ObjectInfo]:
        """Return a summary of each object, sorted by name."""
        return [
            ObjectInfo(
                name.decode(errors="backslashreplace"),
                target.state.program.name,
                target.state.program.version,
                _estimate_size(target),
                target.state.is_builtin,
                len(target.state.holders),
            )
            for name, target in sorted(self.objects.items())
        ]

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
            return copy_plain(
                _EXPORTERS.get(machine.cls, vars)(machine.object), PLAIN_DEPTH_MAX + 1
            )
        assert target.history is not None
        pending = [
            [command, [*arguments]]
            for step in target.history.steps
            if type(step) is Calls
            for command, arguments in split_runs(decode_runs(step.batch.runs))
        ]
        attributes = read_attributes(target.history.read_image())
        return attributes | {PENDING_KEY: pending} if pending else attributes


def is_builtin(cls: type[Replicated]) -> bool:
    """Return True if every member executes `cls`. That is not so for a subclass of such a type."""
    return BUILTIN_TYPES.get(cls.__name__) is cls


def _find_dict(target: CatalogObject) -> CommandMachine[Any] | None:
    machine = target.machine
    return machine if machine is not None and machine.cls is Dict else None


def _estimate_size(target: CatalogObject) -> int:
    """Measure a small object, and extrapolate from the first records of a large one."""
    if target.history is not None:
        return sum(map(len, snapshot_object(target)))
    assert target.machine is not None
    if target.machine.cls is Dict:
        return int(vars(target.machine.object)["_item_bytes"])
    head, *sample = islice(target.machine.snapshot(), SAMPLED_RECORDS + 1)
    size = sum(map(len, sample))
    if len(sample) == SAMPLED_RECORDS:
        attributes = vars(target.machine.object).values()
        items = sum(len(value) for value in attributes if isinstance(value, dict))
        size = size * items // sum(len(decode(record)[1]) for record in sample)
    return len(head) + size
