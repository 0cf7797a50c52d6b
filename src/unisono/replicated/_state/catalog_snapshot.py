"""The snapshot format of a catalog, and the loading of objects from it."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec import DecodeError, Struct, msgpack

from unisono._base.errors import StorageError, WireError
from unisono._base.levels import Levels, describe_mismatch
from unisono.replicated._levels import NO_LEVEL
from unisono.replicated._limits import QUOTA_BYTES
from unisono.replicated._log.protocol.configuration import ProcessId
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.command_machine import (
    CommandMachine,
    Loader,
)
from unisono.replicated._state.history import History, Step, decode_step
from unisono.replicated._state.leases import LeaseRecord, LeaseTable, decode_lease
from unisono.replicated._state.lock_table import Row, decode_rows
from unisono.replicated._state.object_table import (
    IMAGE_TAG,
    OBJECT_TAG,
    STEP_TAG,
    ObjectRecord,
    ObjectTable,
    create_builtin,
    decode_object,
)
from unisono.replicated._state.replicated_object import Replicated

FORMAT: Final = 2

# The first byte of the snapshot records that are not an object's.
HEADER_TAG: Final = b"H"
LOCKS_TAG: Final = b"L"
LEASE_TAG: Final = b"E"


class _Format(Struct, frozen=True, array_like=True):
    format: int


class Header(_Format, frozen=True):
    token_base: int
    clients: dict[bytes, ProcessId]
    participants: tuple[bytes, ...]
    quota_bytes: int = QUOTA_BYTES
    level: int = NO_LEVEL
    view_index: int = 0
    last_lease: int = 0
    floor: int = 0
    history_growth: int = 0
    unswept: bytes | None = None


class CatalogReceiver:
    """Builds a separate set of objects from a snapshot.

    The histories of the objects that have a machine in `running` are replayed as the records
    arrive, because doing it all at the end could block the event loop for seconds.
    """

    def __init__(
        self,
        install: Callable[["CatalogReceiver"], None],
        leases: LeaseTable,
        running: dict[bytes, CatalogObject],
    ) -> None:
        self._install = install
        self._running = running
        self._replay: Replay | None = None
        self.header = Header(FORMAT, 0, {}, ())
        self.objects = ObjectTable(leases)
        self.used_bytes = 0
        self._current: ObjectRecord | None = None
        self._packed: list[bytes] = []
        self.locks: list[Row] = []
        self.leases: list[LeaseRecord] = []
        self._history: History | None = None
        self._image: Loader | list[bytes] = []

    def add(self, record: bytes) -> None:
        """Add the next record. Raises WireError if it is malformed."""
        tag, body = record[:1], record[1:]
        try:
            if tag == IMAGE_TAG and self._packed:
                self._packed.append(record)
            elif tag == IMAGE_TAG and isinstance(self._image, Loader):
                self._image.add(body)
            elif tag == IMAGE_TAG and isinstance(self._image, list):
                self._image.append(body)
                if self._replay is not None:
                    self._replay.feed(body)
            elif tag == STEP_TAG and self._history is not None:
                self._history.steps.append(step := decode_step(body))
                if self._replay is not None:
                    self._replay.feed(step)
            elif tag == OBJECT_TAG:
                self._begin_object(record)
            else:
                self._add_table(tag, body)
        except (DecodeError, UnicodeDecodeError) as error:
            raise WireError(f"malformed snapshot record: {error}") from error

    def _add_table(self, tag: bytes, body: bytes) -> None:
        if tag == LEASE_TAG:
            self.leases.append(decode_lease(body))
        elif tag == LOCKS_TAG:
            self.locks += decode_rows(body)
        elif tag == HEADER_TAG:
            _check_format(msgpack.decode(body, type=_Format).format)
            self.header = msgpack.decode(body, type=Header)
        else:
            raise WireError(f"unexpected snapshot record of type {tag!r}")

    def _begin_object(self, record: bytes) -> None:
        self._end_object()
        self._current = current = decode_object(record[1:])
        if current.packed_charge:
            self._packed, self._history = [record], None
            return
        machine = create_builtin(state := current.state)
        if machine is None:
            self._image = []
            self._history = History.from_records(current.image_position, self._image)
        else:
            self._image, self._history = machine.load(), None
        target = self.objects[state.name] = CatalogObject(state, machine, self._history)
        local = None if machine else self._running.get(state.name)
        cls = local.machine.cls if local and local.machine else None
        self._replay = Replay(target, cls) if cls and cls.__name__ == state.program.name else None

    def _end_object(self) -> None:
        current, packed, self._current, self._packed = self._current, self._packed, None, []
        if current is not None and packed:
            self.objects.add_packed(current.state, packed)
            self.used_bytes += current.packed_charge
        elif current is not None:
            target = self.objects[current.state.name]
            target.charged_bytes = target.measure()
            self.used_bytes += target.charged_bytes

    def finish(self) -> None:
        """Install the objects."""
        self._end_object()
        self._install(self)


class Replay:
    """Fills in `CatalogObject.replayed`, or leaves it None if the application's code fails.

    `CatalogObject.become` then replays the history itself, and reports the error.
    """

    def __init__(self, target: CatalogObject, cls: type[Replicated]) -> None:
        self._target = target
        with suppress(Exception):
            machine = CommandMachine(cls, is_verified=True)
            self._loader = machine.load()
            target.replayed = machine

    def feed(self, item: bytes | Step) -> None:
        """Load a record of the image, or execute a step."""
        machine, self._target.replayed = self._target.replayed, None
        if machine is None:
            return
        with suppress(Exception):
            if isinstance(item, bytes):
                self._loader.add(item)
            else:
                machine.execute(item)
            self._target.replayed = machine


def _check_format(found: int) -> None:
    if found != FORMAT:
        theirs, ours = Levels(found, found), Levels(FORMAT, FORMAT)
        remedy = "Use the release that wrote it"
        raise StorageError(
            describe_mismatch("layout", "the snapshot", theirs=theirs, ours=ours, remedy=remedy)
        )
