"""Helpers for files that must stay at their paths while they are open."""

import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress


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
