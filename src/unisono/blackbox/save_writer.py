"""The crash dumper's side of saving the blackbox.

A save holds the history from a minute before the loss, followed by the newest records of the main
recorder. It races against a fencing, so its cost must not depend on the size of that recorder.
"""

import errno
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from unisono.blackbox.dump_directory import remove_temporary_files, write_file
from unisono.blackbox.formatting import format_record
from unisono.blackbox.limits import BLACKBOX_INCIDENT_SECONDS, BLACKBOX_SAVE_BYTES_MAX
from unisono.blackbox.save_directory import (
    SUBDIRECTORY,
    Save,
    SaveKind,
    incarnation_of,
    list_saves,
    select_retained,
)
from unisono.blackbox.wire.entry import PRIORITIES, Entry
from unisono.blackbox.wire.libqb import encode_libqb
from unisono.blackbox.wire.ring import HEADER_BYTES, decode_header, read_newest

TRACE_CELLS: Final = 1_000
"""The number of cells that are taken from the main recorder."""
FREE_BYTES_MIN: Final = 256 * 1024
"""The space that a save leaves for the daemon's state files."""
_UNUSABLE_BYTES_MAX: Final = 16 * 1024 * 1024
"""The free space that ext4 withholds even from root."""
_INCIDENT_NS: Final = BLACKBOX_INCIDENT_SECONDS * 1_000_000_000
_DIRECTORY_MODE: Final = 0o755


def remark(priority: str, text: str) -> Entry:
    """Return an entry in which the dumper states what it has just observed."""
    return Entry(time.time_ns(), PRIORITIES.index(priority), "dumper", 0, 0, text)


def _has_space(directory: int, size: int) -> bool:
    space = os.statvfs(directory)
    available = space.f_bavail * space.f_frsize
    if os.geteuid() == 0:
        available = max(available, space.f_bfree * space.f_frsize - _UNUSABLE_BYTES_MAX)
    return available >= size or not space.f_blocks  # not every file system reports a size


class SaveWriter:
    """The writer of one daemon's saves, given descriptors of its recorders and state directory."""

    def __init__(self, ring: int, history: int, state_dir: int) -> None:
        self._read_ring = partial(os.pread, ring)
        self._read_history = partial(os.pread, history)
        self._state_dir = state_dir
        header = decode_header(self._read_history(HEADER_BYTES, 0))
        self._process = header.boot_id.hex(), incarnation_of(header.pid, header.start_ticks)
        self._history_cells = header.cells
        self._incident_end = 0

    def save(self, loss_at: int, trailer: Sequence[Entry] = ()) -> Save:
        """Durably write a save for the loss at the monotonic time `loss_at`, and prune older ones.

        Raises:
            OSError: If it cannot be written. No save is removed in that case.
            WireError: If the header of a recorder has been overwritten.
        """
        if not trailer and time.monotonic_ns() >= loss_at + _INCIDENT_NS:
            trailer = [remark("notice", "Still running a minute later; nothing further is saved")]
        unix_ms = (trailer[-1].when_ns if trailer else time.time_ns()) // 1_000_000
        entries = [*self._read_entries(loss_at - _INCIDENT_NS), *trailer]
        while len(data := encode_libqb(entries)) > BLACKBOX_SAVE_BYTES_MAX:
            del entries[: len(entries) // 4]
        kind = SaveKind.UPDATE if loss_at < self._incident_end else SaveKind.ONSET
        save = self._store(data, unix_ms, kind)
        self._incident_end = max(self._incident_end, loss_at + _INCIDENT_NS)
        return save

    def mark_stopped(self) -> None:
        """Record an orderly exit in the name of the daemon's last save, if there is one."""
        with suppress(OSError), self._open_directory() as directory:
            for save in [item for item in list_saves(directory) if self._is_ours(item)][-1:]:
                name = save._replace(kind=SaveKind.STOPPED).name
                os.rename(save.name, name, src_dir_fd=directory, dst_dir_fd=directory)

    def _is_ours(self, save: Save) -> bool:
        return save.process == self._process

    def _read_entries(self, since: int) -> list[Entry]:
        # An event is written to the main recorder first, so this split duplicates none.
        trace = read_newest(self._read_ring, TRACE_CELLS, since)
        history = read_newest(self._read_history, self._history_cells, since)
        if trace:
            history = [record for record in history if record.monotonic_ns < trace[0].monotonic_ns]
        offset = time.time_ns() - time.monotonic_ns()
        return [format_record(item, max(0, item.monotonic_ns + offset)) for item in history + trace]

    def _store(self, data: bytes, unix_ms: int, kind: SaveKind) -> Save:
        if not _has_space(self._state_dir, len(data) + FREE_BYTES_MIN):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        with suppress(FileExistsError):
            os.mkdir(SUBDIRECTORY, _DIRECTORY_MODE, dir_fd=self._state_dir)
        with self._open_directory() as directory:
            saves = list_saves(directory)
            save = Save(saves[-1].number + 1 if saves else 1, unix_ms, *self._process, kind)
            try:
                write_file(directory, save.name, data)
                os.fsync(self._state_dir)
            except OSError:
                with suppress(OSError):  # or else each retry after a failed sync would add a file
                    os.unlink(save.name, dir_fd=directory)
                raise
            for outdated in set(saves).difference(select_retained([*saves, save])):
                with suppress(OSError):
                    os.unlink(outdated.name, dir_fd=directory)
            remove_temporary_files(directory)
        return save

    @contextmanager
    def _open_directory(self) -> Iterator[int]:
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
        directory = os.open(SUBDIRECTORY, flags, dir_fd=self._state_dir)
        try:
            yield directory
        finally:
            os.close(directory)
