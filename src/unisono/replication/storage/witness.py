"""The witness file, which reveals that a database has been rolled back or copied.

SQLite silently ignores its write-ahead log from the first bad frame onwards, and opens a database
whose log is missing as an older state. Neither that nor the loss of the journal's end can be told
from a crash without outside evidence.

Each manifest is therefore also written to the witness *after* it is durable. The witness is then a
lower bound, which stays valid if its own update is lost or torn, and so needs no fsync.
"""

import fcntl
import os
import struct
from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.limits import KIB
from unisono._os.linux.files import sync_file, write_atomically
from unisono.replication.storage.layout import ExclusiveLock
from unisono.replication.storage.records import FileId, Manifest, find_latest, seal

SLOT_BYTES: Final = 4 * KIB
"""Updates alternate between two slots in separate blocks, so a torn write spares the other one."""
_LONG_BYTES: Final = struct.calcsize("l")
_FS_IOC_GETVERSION: Final = 0x8000_7601 | _LONG_BYTES << 16


class Witness(NamedTuple):
    """The contents of a witness file."""

    file_id: FileId
    manifest: Manifest | None
    """The latest manifest, or None if neither slot is intact."""


def read_witness(path: Path) -> Witness | None:
    """Read a witness file, or return None if it does not exist."""
    try:
        with path.open("rb") as file:
            slots = file.read(SLOT_BYTES), file.read(SLOT_BYTES)
            return Witness(_identify(file.fileno()), find_latest(slots, path))
    except FileNotFoundError:
        return None


def create_witness(path: Path, manifest: Manifest) -> None:
    """Durably create a witness file at its full size, so that updates need no more space."""
    slot = seal(manifest).ljust(SLOT_BYTES, b"\0")
    write_atomically(path, 2 * slot, mode=0o600, single_writer=True)


def _identify(descriptor: int) -> FileId:
    try:
        result = fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, bytes(_LONG_BYTES))
        (generation,) = struct.unpack_from("I", result)
    except OSError:
        generation = None
    return FileId(os.fstat(descriptor).st_ino, generation)


class WitnessWriter(ExclusiveLock):
    """An open witness file, whose lock also keeps other writers away from the log."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, os.O_RDWR | os.O_NOFOLLOW)  # root may be working for another user
        self.file_id = _identify(self.descriptor)
        self._updates = 0

    def update(self, sealed: bytes, *, is_last: bool = False) -> None:
        """Record a manifest that is already durable. `is_last` leaves no earlier one."""
        if self._updates and not is_last:
            os.pwrite(self.descriptor, sealed, self._updates % 2 * SLOT_BYTES)
        else:
            # Durably replace both slots, which may be those of an empty or a foreign store.
            os.pwrite(self.descriptor, 2 * sealed.ljust(SLOT_BYTES, b"\0"), 0)
            sync_file(self.descriptor)
        self._updates += 1
