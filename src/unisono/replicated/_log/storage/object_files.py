"""Recognition of the object files that earlier releases wrote for `file=`."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.limits import KIB
from unisono._base.version import VERSION

SQLITE_MAGIC: Final = b"SQLite format 3\0"
_SCHEMA_FRAGMENT: Final = b"copy INTEGER, lineage INTEGER, saved BLOB"
_SEARCHED_BYTES: Final = 64 * KIB


def read_start(path: Path, size: int) -> bytes:
    """Return up to `size` bytes from the start of a file."""
    with path.open("rb") as file:
        return file.read(size)


def refuse_object_file(path: Path) -> None:
    """Raise StorageError if `path` is an object file. Opening it with SQLite would modify it."""
    start = b""
    with suppress(OSError):
        if path.is_file() and read_start(path, len(SQLITE_MAGIC)) == SQLITE_MAGIC:
            start = read_start(path, _SEARCHED_BYTES)
            # After a crash, even the schema may be only in the write-ahead log.
            start += read_start(path.with_name(f"{path.name}-wal"), _SEARCHED_BYTES)
    if _SCHEMA_FRAGMENT in start:
        raise StorageError(
            f"{path} is an object file from an earlier release (0.1.0), which release {VERSION} "
            "cannot read. It is unchanged. To migrate, save the object's contents with the earlier "
            "release (`file=`), and write them into an empty data directory with this one, as "
            'described under "Migrate object files" in the manual'
        )
