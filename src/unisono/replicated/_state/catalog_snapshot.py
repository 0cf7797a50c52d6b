"""The snapshot format of a catalog, and the loading of objects from it."""

from collections.abc import Callable
from typing import Final

from msgspec import DecodeError, Struct, msgpack

from unisono._base.errors import StorageError, WireError
from unisono._base.levels import Levels, describe_mismatch
from unisono.replicated._state.builtin_types import BUILTIN_TYPES
from unisono.replicated._state.command_machine import (
    Loader,
)
from unisono.replicated._state.leases import LeaseRecord, LeaseTable, decode_lease
from unisono.replicated._state.lock_table import Row, decode_rows
from unisono.replicated._state.object_table import (
    IMAGE_TAG,
    OBJECT_TAG,
    CatalogObject,
    ObjectRecord,
    ObjectTable,
    decode_object,
)

FORMAT: Final = 2

# The first byte of the snapshot records that are not an object's.
HEADER_TAG: Final = b"H"
LOCKS_TAG: Final = b"L"
LEASE_TAG: Final = b"E"


class _Format(Struct, frozen=True, array_like=True):
    format: int


class Header(_Format, frozen=True):
    token_base: int
    participants: tuple[bytes, ...]
    quota_bytes: int
    level: int
    view_index: int
    last_lease: int
    floor: int
    history_growth: int


class CatalogReceiver:
    """Builds a separate set of objects from a snapshot."""

    def __init__(self, install: Callable[["CatalogReceiver"], None], leases: LeaseTable) -> None:
        self._install = install
        self._lease_table = leases
        self.header: Header | None = None
        self.objects = ObjectTable(leases)
        self.used_bytes = 0
        self.locks: list[Row] = []
        self.leases: list[LeaseRecord] = []
        self._current: ObjectRecord | None = None
        self._packed: list[bytes] = []
        self._loader: Loader | None = None

    def add(self, record: bytes) -> None:
        """Add the next record. Raises WireError if it is malformed."""
        tag, body = record[:1], record[1:]
        try:
            if tag == IMAGE_TAG and self._packed:
                self._packed.append(record)
            elif tag == IMAGE_TAG and self._loader is not None:
                self._loader.add(body)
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
        if current.row.kind not in BUILTIN_TYPES:
            raise WireError(f"the snapshot has an object of the unknown type {current.row.kind!a}")
        self.used_bytes += current.row.charged_bytes
        if current.is_packable:
            self._packed = [record]
        else:
            target = self.objects[current.row.name] = CatalogObject(current.row, self._lease_table)
            self._loader = target.machine.load()

    def _end_object(self) -> None:
        if self._current is not None and self._packed:
            self.objects.add_packed(self._current.row, self._packed)
        self._current, self._packed, self._loader = None, [], None

    def finish(self) -> None:
        """Install the objects."""
        self._end_object()
        self._install(self)


def _check_format(found: int) -> None:
    if found != FORMAT:
        theirs, ours = Levels(found, found), Levels(FORMAT, FORMAT)
        remedy = "Use the release that wrote it"
        raise StorageError(
            describe_mismatch("layout", "the snapshot", theirs=theirs, ours=ours, remedy=remedy)
        )
