"""What a log needs on a file system such as btrfs, where even an overwrite takes new blocks.

A log goes on without growing by overwriting its files, so they get the attribute that btrfs(5)
calls NOCOW. They lose the file system's checksums, but have their own. Blocks that are shared with
a snapshot or a reflink are still copied once, for which `WalIndex` prepares.
"""

import errno
import fcntl
import os
import shutil
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._os.linux.files import sync_directory, sync_file
from unisono.replication.storage.layout import LogFiles

_LONG_BYTES: Final = struct.calcsize("l")
_FS_IOC_GETFLAGS: Final = 0x8000_6601 | _LONG_BYTES << 16
_FS_IOC_SETFLAGS: Final = 0x4000_6602 | _LONG_BYTES << 16
_FLAGS: Final = struct.Struct("I")
_FS_NOCOW_FL: Final = 0x0080_0000
_INDEX_HEADER_BYTES: Final = 136
"""The part of the index that readers may write (sqlite.org/walformat.html, section 2.1)."""


def overwrite_in_place(files: LogFiles) -> None:
    """Give a closed log's files the attribute, if the file system has it.

    Only a new file can inherit it, so others are replaced by copies. Whatever fails for lack of
    space is tried again at the next start. The witness stays, because its inode identifies it.
    """
    try:
        _ask_for_attribute(files.directory)
        if not _is_in_place(files.directory):
            return
    except OSError:  # as on the file systems that overwrite in place anyway
        return
    with suppress(OSError):
        if not _is_in_place(files.reserve):  # it may be one extent, which is freed only whole
            files.reserve.unlink()
    for path in (files.wal_index, files.journal, files.wal, files.database):
        with suppress(OSError):
            if not _is_in_place(path):
                _replace_with_copy(path)
    sync_directory(files.directory)  # or a power failure could bring back a file without our writes


def _is_in_place(path: Path) -> bool:
    return bool(_control_flags(path, _FS_IOC_GETFLAGS) & _FS_NOCOW_FL)


def _ask_for_attribute(directory: Path) -> None:
    flags = _control_flags(directory, _FS_IOC_GETFLAGS)
    _control_flags(directory, _FS_IOC_SETFLAGS, flags | _FS_NOCOW_FL)


def _control_flags(path: Path, request: int, flags: int = 0) -> int:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return int(_FLAGS.unpack(fcntl.ioctl(descriptor, request, _FLAGS.pack(flags)))[0])
    finally:
        os.close(descriptor)


def _replace_with_copy(path: Path) -> None:
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    try:
        with (
            open(path, "rb", opener=_open_private) as source,
            open(temporary, "xb", opener=_open_private) as target,
        ):
            shutil.copyfileobj(source, target)
            target.flush()
            sync_file(target.fileno())
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


def _open_private(path: str | Path, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW, 0o600)  # root may be working for another user


class WalIndex:
    """SQLite's index of the WAL, which it writes through a memory mapping.

    If such a write needs a block and there is none, the kernel kills the process with SIGBUS.
    """

    def __init__(self, path: Path) -> None:
        """Open or create the file. Close it after the database: that drops SQLite's locks."""
        self._descriptor = _open_private(path, os.O_RDWR | os.O_CREAT)

    def allocate(self) -> None:
        """Rewrite each page before SQLite does, so that a full volume raises OSError instead."""
        size = os.fstat(self._descriptor).st_size - _INDEX_HEADER_BYTES
        if size > 0:
            data = os.pread(self._descriptor, size, _INDEX_HEADER_BYTES)
            if os.pwritev(self._descriptor, [data], _INDEX_HEADER_BYTES) < len(data):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)
