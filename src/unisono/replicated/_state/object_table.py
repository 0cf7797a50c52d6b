"""The objects of a catalog, kept so that no step takes longer as their number grows.

A running built-in object is about 6 KiB in 50 containers, even if it is empty. Small ones are
therefore *packed* once others have taken their place in a cache: each is then one `bytes` object
with its snapshot records, which the garbage collector ignores and a snapshot only copies. Each
member packs as it sees fit, so no command may depend on it.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator, MutableMapping
from itertools import chain, islice
from typing import Any, Final
from weakref import ref

from msgspec import Struct, msgpack

from unisono._base.limits import KIB
from unisono.replicated import _limits as limits
from unisono.replicated._log.protocol.snapshot import LastInChunk
from unisono.replicated._state.builtin_types import BUILTIN_TYPES, describe_commands
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.command_machine import CommandMachine
from unisono.replicated._state.keys.history import Revisioned
from unisono.replicated._state.keys.sorted_list import SortedList
from unisono.replicated._state.leases import NO_LEASES, LeaseTable, ObjectLeases
from unisono.replicated._state.object_state import ObjectState

# The first byte of an object's snapshot records.
OBJECT_TAG: Final = b"O"
IMAGE_TAG: Final = b"I"
STEP_TAG: Final = b"S"

PACKED_OBJECTS_PER_CHUNK: Final = 256
_RUNNING_COST: Final = 16
"""The number of packed objects that take about as long to save or load as a running one."""
_EPOCH_BYTES: Final = 256 * KIB
"""Histories age by the growth of all histories, in units so coarse that few writes reorder them."""
_EPOCH_KEY_BYTES: Final = 8


class ObjectRecord(Struct, array_like=True):
    """The first snapshot record of an object."""

    state: ObjectState
    image_position: int
    packed_charge: int = 0
    """What the object counts against the quota, if it may be packed."""


decode_object: Final = msgpack.Decoder(ObjectRecord).decode
_decode_packed: Final = msgpack.Decoder(list[bytes]).decode


class ObjectTable(MutableMapping[bytes, CatalogObject]):
    """Objects in the order of their names.

    Look an object up before each change, since that is when open snapshots preserve it. Do not keep
    one that `is_passive` beyond the next look-up.
    """

    def __init__(self, leases: LeaseTable) -> None:
        self.running: dict[bytes, CatalogObject] = {}
        """The objects that are not packed. They include those of user classes, or with timers."""
        self.names = SortedList()
        self.held = SortedList()
        """The names of the objects that have holders or writers, which a view may remove."""
        self.history_bytes = 0
        """The size of all watch histories."""
        self.history_growth = 0
        self._leases = leases
        self._packed: dict[bytes, bytes] = {}
        self._cache: OrderedDict[bytes, None] = OrderedDict()
        self._histories = SortedList()
        """The epoch and name of each object that has a watch history."""
        self._images: list[ref[_Image]] = []

    def __len__(self) -> int:
        return len(self.running) + len(self._packed)

    def __contains__(self, name: object) -> bool:
        return name in self.running or name in self._packed

    def __iter__(self) -> Iterator[bytes]:
        return self.names.starting_at(b"")

    def __getitem__(self, name: bytes) -> CatalogObject:
        if (target := self.get(name)) is None:
            raise KeyError(name)
        return target

    def get(self, name: bytes) -> CatalogObject | None:  # type: ignore[override]  # no default
        """Return an object, if it exists, and unpack it if necessary."""
        if self._images and name in self:
            self._preserve(name)
        if name in self.running:
            return self.running[name]
        return self._unpack(name) if name in self._packed else None

    def __setitem__(self, name: bytes, target: CatalogObject) -> None:
        if name in self:
            del self[name]
        self._preserve(name)
        self.running[name], target.is_held = target, False
        self._index(target.state)
        self._update_held(target)
        self.lend_leases(target)

    def __delitem__(self, name: bytes) -> None:
        target = self[name]
        del self.running[name]
        self._cache.pop(name, None)
        self.names.remove(name)
        if target.is_held:
            self.held.remove(name)
        if target.state.history_bytes:
            self._histories.remove(_rank_history(target.state))
            self.history_bytes -= target.state.history_bytes

    def peek(self, name: bytes) -> tuple[ObjectState, int]:
        """Return the row and the charge of an object, without unpacking it."""
        if (target := self.running.get(name)) is not None:
            return target.state, target.charged_bytes
        record = decode_object(_decode_packed(self._packed[name])[0][1:])
        return record.state, record.packed_charge

    def lend_leases(self, target: CatalogObject) -> None:
        """Let a built-in object use the lease table."""
        if target.history is None and target.machine and target.machine.leases is NO_LEASES:
            target.machine.leases = ObjectLeases(self._leases)

    # -- indexes -----------------------------------------------------------------------------------

    def _index(self, state: ObjectState) -> None:
        self.names.add(state.name)
        if state.history_bytes:
            self._histories.add(_rank_history(state))
            self.history_bytes += state.history_bytes

    def on_changed(self, target: CatalogObject, history_bytes: int) -> None:
        """Update the indexes after an object has changed."""
        state = target.state
        if growth := history_bytes - state.history_bytes:
            self.history_bytes += growth
            self.history_growth += max(0, growth)
            epoch = history_bytes and 1 + self.history_growth // _EPOCH_BYTES
            if epoch != state.history_epoch:
                self._move_history(state, epoch)
            state.history_bytes = history_bytes
        if target.is_held == (not (state.holders or state.writers)):
            self._update_held(target)
        if target.history is None and state.name not in self._cache:
            self._admit(state.name)

    def _update_held(self, target: CatalogObject) -> None:
        state = target.state
        if target.is_held != bool(state.holders or state.writers):
            (self.held.remove if target.is_held else self.held.add)(state.name)
            target.is_held = not target.is_held

    def _move_history(self, state: ObjectState, epoch: int) -> None:
        if state.history_epoch:
            self._histories.remove(_rank_history(state))
        state.history_epoch = epoch
        if epoch:
            self._histories.add(_rank_history(state))

    def find_oldest_history(self) -> bytes:
        """Return the name of the object whose watch history has been idle for longest."""
        key: bytes = next(self._histories.starting_at(b""))
        return key[_EPOCH_KEY_BYTES:]

    # -- packing -----------------------------------------------------------------------------------

    def add_packed(self, state: ObjectState, records: list[bytes]) -> None:
        """Add an object of a snapshot."""
        self._packed[state.name] = _pack(records)
        self._index(state)

    def _admit(self, name: bytes) -> None:
        self._cache[name] = None
        if len(self._cache) > limits.UNPACKED_OBJECTS_MAX:
            oldest, _ = self._cache.popitem(last=False)
            if self.running[oldest].is_packable:
                self._packed[oldest] = _pack([*snapshot_object(self.running.pop(oldest))])

    def _unpack(self, name: bytes) -> CatalogObject:
        first, *image = _decode_packed(self._packed[name])
        record = decode_object(first[1:])
        machine = create_builtin(record.state)
        assert machine is not None
        loader = machine.load()
        for each in image:
            loader.add(each[1:])
        target = self.running[name] = CatalogObject(record.state, machine, None)
        del self._packed[name]
        target.charged_bytes = record.packed_charge
        self.lend_leases(target)
        self.follow_token_base(target)
        self._admit(name)
        return target

    def follow_token_base(self, target: CatalogObject) -> None:
        """Make a `Dict` skip the revisions that a restore may have lost.

        A packed one does so when it is unpacked. Members differ in when that is, so the size of the
        discarded history stays on the books until the next command.
        """
        machine = target.machine
        if target.history is None and machine and issubclass(machine.cls, Revisioned):
            machine.run_hook(0, self._leases.token_base, [], Revisioned._follow_token_base)

    # -- snapshots ---------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return the records of all objects as of this call, in constant time."""
        image = _Image(self)
        self._images.append(ref(image, self._images.remove))
        return image.stream()

    def _preserve(self, name: bytes) -> None:
        for reference in self._images.copy():
            if (image := reference()) is not None:
                image.preserve(name)

    def capture(self, name: bytes) -> bytes | Iterable[bytes]:
        """Return an object as it is now: either packed, or as records. A missing one has none."""
        target = self.running.get(name)
        if target is None:
            return self._packed.get(name, ())
        records = snapshot_object(target)
        return tuple(records) if target.is_packable else records


class _Image:
    """A copy-on-write image of a table, which is read in the order of the names."""

    def __init__(self, table: ObjectTable) -> None:
        self._table = table
        self._start = b""
        """A lower bound on the names that have not been read."""
        self._originals: dict[bytes, bytes | Iterable[bytes]] = {}
        self._preserved = SortedList()
        """The names that have been in `_originals`, some of which the table no longer has."""

    def preserve(self, name: bytes) -> None:
        if name >= self._start and name not in self._originals:
            self._originals[name] = self._table.capture(name)
            self._preserved.add(name)

    def _list_names(self) -> Iterator[bytes]:
        sources, count = (self._table.names, self._preserved), PACKED_OBJECTS_PER_CHUNK
        while page := {x for each in sources for x in islice(each.starting_at(self._start), count)}:
            for name in sorted(page)[:count]:
                self._start = name + b"\0"
                yield name

    def stream(self) -> Iterator[bytes]:
        cost, originals = 0, self._originals
        for name in self._list_names():
            saved = originals.pop(name) if name in originals else self._table.capture(name)
            cost += 1 if isinstance(saved, bytes) else _RUNNING_COST
            for record in _decode_packed(saved) if isinstance(saved, bytes) else saved:
                is_last = cost >= PACKED_OBJECTS_PER_CHUNK
                cost = 0 if is_last else cost
                yield LastInChunk(record) if is_last else record


def _rank_history(state: ObjectState) -> bytes:
    return state.history_epoch.to_bytes(_EPOCH_KEY_BYTES) + state.name


def _pack(records: list[bytes]) -> bytes:
    """Join records. The copy sheds the spare capacity that the encoder leaves."""
    return bytes(memoryview(msgpack.encode([memoryview(each) for each in records])))


def create_builtin(state: ObjectState) -> CommandMachine[Any] | None:
    """Return an empty machine for a row, unless that is of a user class."""
    cls = BUILTIN_TYPES.get(state.program.name) if state.is_builtin else None
    if cls is None:
        return None
    machine = CommandMachine(cls, is_verified=False)
    if state.enabled:
        machine.enable(describe_commands(state.program.name, state.level))
    return machine


def snapshot_object(target: CatalogObject) -> Iterator[bytes]:
    """Return the records of an object as of this call."""
    history, machine = target.history, target.machine
    if history is None:
        assert machine is not None
        position, image, steps = machine.position, machine.snapshot(has_signatures=False), []
    else:
        position, image, steps = history.position, history.read_image(), history.steps.copy()
    charge = target.charged_bytes if target.is_packable else 0
    return chain(
        [OBJECT_TAG + msgpack.encode(ObjectRecord(target.state, position, charge))],
        (IMAGE_TAG + record for record in image),
        (STEP_TAG + msgpack.encode(step) for step in steps),
    )
