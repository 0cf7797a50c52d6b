"""The check that keeps a directory with an unknown layout from being taken for an empty one."""

import stat
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.version import VERSION

_NOT_DATA: Final = (".*", "lost+found", "*.blackbox", "*.key", "*.key.*")
"""Temporary files, what file systems and volume managers create, the daemons' dumps, and keys."""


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
