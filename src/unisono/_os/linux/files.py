"""Care of a daemon's files: atomic, durable replacement, and checks of their directory.

`write_atomically` writes to a temporary file in the same directory, syncs it and then renames it,
so readers see either the old or the new content, even after a power failure. Symbolic links are
never followed at either name, and at most one file descriptor is open at a time.

`is_open_at` and `protect_from_cleaning` serve files that must stay at their paths while they are
open. `refuse_unknown_files` keeps a directory with an unknown layout from being taken for an empty
one.
"""

import errno
import fcntl
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.version import VERSION

FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""Exists on macOS, where `fsync` and O_DSYNC leave the data in the drive's volatile cache."""
_NOT_DATA: Final = (".*", "lost+found", "*.blackbox", "*.key", "*.key.*")
"""Temporary files, what file systems and volume managers create, the daemons' dumps, and keys."""


def write_atomically(
    path: Path,
    data: bytes | Iterable[bytes],
    *,
    mode: int | None,
    replace: bool = True,
    single_writer: bool = False,
    sync: bool = True,
) -> None:
    """Write `data` to `path` atomically and sync it to disk.

    Args:
        path: The file to create or replace.
        data: The complete new content, or its parts.
        mode: The exact permission bits, or None for 0o666 less the umask.
        replace: Whether to replace an existing file.
        single_writer: Whether the caller is the only process that writes `path`. If so, the
            temporary file has a fixed name, so that crashes leave at most one behind.
        sync: Whether to sync the file and its directory. If not, the caller must, and a power
            failure before then may leave the file missing or incomplete.

    Raises:
        FileExistsError: If `path` exists and `replace` is false.
        OSError: If the file cannot be written or synced.
    """
    suffix = "new" if single_writer else os.urandom(8).hex()
    temporary = path.with_name(f".{path.name}.{suffix}")
    if single_writer:
        temporary.unlink(missing_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    descriptor = os.open(temporary, flags, 0o666 if mode is None else mode)
    try:
        try:
            if mode is not None:
                os.fchmod(descriptor, mode)
            size = 0
            for part in [data] if isinstance(data, bytes) else data:
                if os.pwrite(descriptor, part, size) != len(part):  # only on a full disk
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
                size += len(part)
            if sync:
                sync_file(descriptor)
        finally:
            os.close(descriptor)
        if replace:
            temporary.replace(path)
        else:
            os.link(temporary, path)
    finally:
        with suppress(OSError):
            temporary.unlink()
    if sync:
        sync_directory(path.parent)


def sync_file(descriptor: int) -> None:
    """Flush a file to disk, so that it survives a power failure."""
    os.fsync(descriptor)
    if FULL_SYNC is not None:
        try:
            fcntl.fcntl(descriptor, FULL_SYNC)
        except OSError as error:  # some network file systems lack it
            if error.errno not in {errno.ENOTSUP, errno.ENOTTY, errno.EINVAL}:
                raise


def sync_directory(directory: Path) -> None:
    """Flush changes to the entries of `directory` to disk."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def create_directory(directory: Path) -> None:
    """Durably create a directory and its parents, unless it exists."""
    if not directory.is_dir():
        if not directory.parent.exists():
            create_directory(directory.parent)
        with suppress(FileExistsError):  # a concurrent creator is fine; a file is reported later
            directory.mkdir(0o700)
        sync_directory(directory.parent)


def is_open_at(descriptor: int, path: str | os.PathLike[str]) -> bool:
    """Return True if `path` still leads to the open file."""
    try:
        return os.path.samestat(os.fstat(descriptor), os.lstat(path))
    except OSError:
        return False


@contextmanager
def protect_from_cleaning(directory: str | os.PathLike[str]) -> Iterator[None]:
    """Try to hold the shared lock for which systemd-tmpfiles skips a directory; see tmpfiles.d(5).

    Any user that can read a directory can lock it, so this excludes nobody and never fails.
    """
    with ExitStack() as stack:
        with suppress(OSError):
            descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
            stack.callback(os.close, descriptor)
            if not os.fstat(descriptor).st_mode & stat.S_ISVTX:  # /tmp itself must be cleaned
                fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        yield


def refuse_unknown_files(directory: Path, known: Iterable[str]) -> None:
    """Check a directory that states no format. Sockets and empty files do not count as data.

    Raises:
        StorageError: If it holds data whose name matches none of the `known` glob patterns.
        OSError: If it cannot be examined.
    """
    patterns = (*_NOT_DATA, *known)
    for path in sorted(directory.iterdir()):
        if not any(fnmatchcase(path.name, pattern) for pattern in patterns):
            status = path.lstat()
            if status.st_size or stat.S_ISDIR(status.st_mode):
                raise unknown_format(path)


def unknown_format(path: Path) -> StorageError:
    """Return the error for data that this release cannot identify."""
    return StorageError(
        f"unknown format: release {VERSION} does not recognise {path}. Nothing was changed. Run "
        "the release that wrote it, move it away, or use an empty directory"
    )
