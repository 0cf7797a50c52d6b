"""The files that the crash dumper writes: atomic creation, names and retention of dumps and saves.

Each dump is written under a new name, using O_TMPFILE and link(2) where possible, and is readable
only by its owner. It may have a companion file in libqb's format, which takes the place of
Corosync's fdata files (libqb's lib/log_blackbox.c) and is removed together with the dump. Unrelated
files in the directory are never touched.

A save is an excerpt of the blackbox that survives a power cut, in libqb's format. That has no
header for metadata, so the name carries it. Saves are ordered by a sequence number, because a host
that was reset often boots with a wrong clock.
"""

import errno
import os
import re
import signal
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

from unisono.blackbox.limits import BLACKBOX_DUMPS_BYTES_MAX, BLACKBOX_DUMPS_MAX

MODE: Final = 0o600
DUMP_SIGNAL: Final = signal.SIGUSR2
"""Makes unisono-fenced or unisono-aisd write a dump."""
SUBDIRECTORY: Final = "unisonod.blackbox"
BOOTS_MAX: Final = 6
PROCESSES_PER_BOOT_MAX: Final = 4
SAVES_PER_PROCESS_MAX: Final = 4
RELEVANT_SECONDS: Final = 7 * 24 * 3600
"""How long a save is assumed to be waiting for an administrator."""
_DUMP_NAME: Final = re.compile(r"blackbox-\d{8}T\d{6}\.\d{6}Z-[0-9a-f]{16}\.dump")
_DUMP_SUFFIX: Final = ".dump"
_LIBQB_SUFFIX: Final = ".qb"
_NEWEST_LINK: Final = "fdata"
_TEMPORARY_NAME: Final = re.compile(r"\.blackbox-[0-9a-f]{32}\.draft")
_NANOS: Final = 1_000_000_000
_DISK_FULL_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT)


# -- Dumps -----------------------------------------------------------------------------------------


def dump_subdirectory(state_dir: Path, daemon: str) -> Path:
    """Return the directory for the dumps of unisono-fenced or unisono-aisd.

    An instance directory can serve all three daemons, but each dumper needs a directory to itself.
    """
    return state_dir / f"{daemon}.blackbox"


def dump_prefix(unix_ns: int) -> str:
    """Return how the name of a dump written at this time begins. Names sort chronologically."""
    seconds, nanos = divmod(unix_ns, _NANOS)
    stamp = time.strftime("%Y%m%dT%H%M%S", time.gmtime(seconds))
    return f"blackbox-{stamp}.{nanos // 1000:06d}Z"


def write_dump(directory: int, data: bytes) -> str:
    """Write a new dump into the open `directory` and return its file name.

    If the file system is full, the oldest dumps are removed until the write succeeds or `len(data)`
    bytes have been freed.

    Raises:
        OSError: If the dump cannot be written.
    """
    name = f"{dump_prefix(time.time_ns())}-{os.urandom(8).hex()}{_DUMP_SUFFIX}"
    freed = 0
    while True:
        try:
            write_file(directory, name, data)
        except OSError as error:
            oldest, size = next(iter(list_dumps(directory)), ("", 0))
            if error.errno not in _DISK_FULL_ERRNOS or not oldest or freed >= len(data):
                raise
            _remove(directory, oldest)
            freed += size
        else:
            return name


def write_libqb_copy(directory: int, dump: str, data: bytes) -> str:
    """Write the libqb companion file of `dump` and return its name. Raises OSError on failure.

    The `fdata` symlink, which corosync-blackbox reads, is pointed at the new file.
    """
    name = _libqb_name(dump)
    write_file(directory, name, data)
    _link_newest(directory, name)
    return name


def _link_newest(directory: int, name: str) -> None:
    with suppress(FileNotFoundError):
        if not stat.S_ISLNK(os.stat(_NEWEST_LINK, dir_fd=directory, follow_symlinks=False).st_mode):
            return  # not our symlink
    temporary = _temporary_name()
    os.symlink(name, temporary, dir_fd=directory)
    os.rename(temporary, _NEWEST_LINK, src_dir_fd=directory, dst_dir_fd=directory)


def _libqb_name(dump: str) -> str:
    return dump.removesuffix(_DUMP_SUFFIX) + _LIBQB_SUFFIX


def list_dumps(directory: int) -> list[tuple[str, int]]:
    """Return the name and size of each dump, oldest first by the timestamp in the name.

    The size includes the libqb companion file.
    """
    sizes = ((name, _size(directory, name)) for name in os.listdir(directory))
    return sorted(
        (name, size + (_size(directory, _libqb_name(name)) or 0))
        for name, size in sizes
        if size is not None and _DUMP_NAME.fullmatch(name)
    )


def _size(directory: int, name: str) -> int | None:
    """Return the size of a regular file, or None if it is missing or not a regular file."""
    with suppress(FileNotFoundError):
        info = os.stat(name, dir_fd=directory, follow_symlinks=False)
        if stat.S_ISREG(info.st_mode):
            return info.st_size
    return None


def _remove(directory: int, name: str) -> None:
    for file_name in (_libqb_name(name), name):
        with suppress(FileNotFoundError):
            os.unlink(file_name, dir_fd=directory)


def prune_dumps(
    directory: int,
    newest: str,
    *,
    count_max: int = BLACKBOX_DUMPS_MAX,
    bytes_max: int = BLACKBOX_DUMPS_BYTES_MAX,
) -> list[str]:
    """Remove the oldest dumps that exceed either limit, and return their names.

    `newest` is always kept, even if the clock was set back and its name looks old.
    """
    others = dict(list_dumps(directory))
    kept, total = 1, others.pop(newest)
    removed = []
    for name, size in reversed(others.items()):
        if kept < count_max and total + size <= bytes_max:
            kept, total = kept + 1, total + size
            continue
        _remove(directory, name)
        removed.append(name)
    remove_temporary_files(directory)
    return removed


# -- Saves -----------------------------------------------------------------------------------------


class SaveKind(StrEnum):
    """The role of a save among those of its process."""

    ONSET = "onset"
    """The first save of an incident."""
    UPDATE = "update"
    """A later save of the same incident, which replaces the previous update."""
    STOPPED = "stopped"
    """The last save of a process that went on to exit in an orderly way."""


_SAVE_NAME: Final = re.compile(
    rf"(\d+)-(\d+)-([0-9a-f]{{32}})-([0-9a-f]{{8}})-({'|'.join(SaveKind)})\.qb"
)


class Save(NamedTuple):
    """The metadata in the name of a save."""

    number: int
    unix_ms: int
    boot_id: str
    incarnation: str
    kind: SaveKind

    @property
    def name(self) -> str:
        """The file name."""
        return f"{self.number:08d}-{'-'.join(map(str, self[1:]))}.qb"

    @property
    def process(self) -> tuple[str, str]:
        """The identity of the daemon process."""
        return self.boot_id, self.incarnation


def incarnation_of(pid: int, start_ticks: int) -> str:
    """Return a digest that identifies a process within one boot, despite the reuse of PIDs."""
    return f"{crc32(b'%d %d' % (pid, start_ticks)):08x}"


def list_saves(directory: int | Path) -> list[Save]:
    """Return the saves in a directory, oldest first. Raises OSError if it cannot be listed."""
    saves = []
    names = os.listdir(directory)  # noqa: PTH208  # it may be a descriptor
    for match in filter(None, map(_SAVE_NAME.fullmatch, names)):
        number, unix_ms, boot_id, incarnation, kind = match.groups()
        saves.append(Save(int(number), int(unix_ms), boot_id, incarnation, SaveKind(kind)))
    return sorted(saves)


def select_retained(saves: Sequence[Save]) -> Iterator[Save]:
    """Yield the saves to keep, given all of them, oldest first.

    Each boot, and each daemon process within it, has a quota of its own. No number of saves by one
    process can therefore evict those of another, and no number of restarts those of an earlier
    boot.
    """
    now_ms = max(save.unix_ms for save in saves)  # the clock may be behind after a reset
    for boot in _thin(_group(saves, lambda save: save.boot_id), BOOTS_MAX, now_ms):
        processes = _group(boot, lambda save: save.process)
        for process in _thin(processes, PROCESSES_PER_BOOT_MAX, now_ms):
            current = [
                [save]
                for save, successor in zip(process, [*process[1:], None], strict=True)
                if not (successor and save.kind is successor.kind is SaveKind.UPDATE)
            ]
            for (save,) in _thin(current, SAVES_PER_PROCESS_MAX, now_ms):
                yield save


def _group(saves: Sequence[Save], key: Callable[[Save], object]) -> list[list[Save]]:
    groups: dict[object, list[Save]] = {}
    for save in saves:
        groups.setdefault(key(save), []).append(save)
    return sorted(groups.values(), key=lambda group: group[-1])


def _thin(groups: list[list[Save]], count_max: int, now_ms: int) -> list[list[Save]]:
    """Drop the groups that matter least until `count_max` remain, always keeping the last two.

    Outdated groups go first, then those that ended in an orderly way, then the newest. A series of
    failures, such as a fencing loop, thus keeps both its beginning and its end.
    """
    while len(groups) > count_max:
        older = groups[:-2]
        victims = [group for group in older if now_ms - group[-1].unix_ms > RELEVANT_SECONDS * 1000]
        victims += [group for group in older if group[-1].kind is SaveKind.STOPPED]
        groups.remove(victims[0] if victims else older[-1])
    return groups


# -- Creating a file atomically --------------------------------------------------------------------


def write_file(directory: int, name: str, data: bytes) -> None:
    """Create a file atomically, and sync it and its directory. Raises OSError on failure."""
    try:
        temporary = os.open(".", os.O_WRONLY | os.O_TMPFILE | os.O_CLOEXEC, MODE, dir_fd=directory)
    except OSError:  # not every file system supports O_TMPFILE
        _write_named(directory, name, data)
    else:
        try:
            _write_and_sync(temporary, data)
            source = f"/proc/self/fd/{temporary}"
            os.link(source, name, dst_dir_fd=directory, follow_symlinks=True)
        except OSError:  # /proc is not mounted
            _write_named(directory, name, data)
        finally:
            os.close(temporary)
    os.fsync(directory)


def _write_named(directory: int, name: str, data: bytes) -> None:
    temporary = _temporary_name()
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    descriptor = os.open(temporary, flags, MODE, dir_fd=directory)
    try:
        _write_and_sync(descriptor, data)
        os.link(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
    finally:
        os.close(descriptor)
        os.unlink(temporary, dir_fd=directory)


def _write_and_sync(descriptor: int, data: bytes) -> None:
    os.fchmod(descriptor, MODE)
    remaining = memoryview(data)
    while remaining:
        remaining = remaining[os.write(descriptor, remaining) :]
    os.fsync(descriptor)


def _temporary_name() -> str:
    """Return a temporary file name that `prune_dumps` cleans up if the writer is killed."""
    return f".blackbox-{os.urandom(16).hex()}.draft"


def remove_temporary_files(directory: int) -> None:
    """Remove what a writer has left behind when it was killed."""
    for name in os.listdir(directory):
        if _TEMPORARY_NAME.fullmatch(name):  # only one dumper writes here, so this file is orphaned
            with suppress(FileNotFoundError):
                os.unlink(name, dir_fd=directory)
