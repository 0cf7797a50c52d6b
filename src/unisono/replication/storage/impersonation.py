"""Lets a thread of root use files with the permissions of another user. See setfsuid(2)."""

import ctypes
import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

_CAPABILITY_VERSION_3: Final = 0x20080522
_CAP_DAC_READ_SEARCH: Final = 1 << 2
_libc: Final = ctypes.CDLL(None, use_errno=True)


@contextmanager
def impersonate(uid: int, gid: int, directory: Path) -> Iterator[None]:
    """Create and change files as another user, so that its links cannot redirect root's writes.

    Other threads and the supplementary groups are not affected. The thread keeps root's permission
    to read only if the user cannot reach `directory`, as with a container's volume on the host, or
    the code that this process may still import.

    Raises:
        PermissionError: If the process may not change its IDs.
    """
    old_gid, old_uid = _libc.setfsgid(gid), _libc.setfsuid(uid)
    try:
        # These calls report no errors, but return the current ID if the new one is invalid.
        if (_libc.setfsuid(-1) % 2**32, _libc.setfsgid(-1) % 2**32) != (uid, gid):
            raise PermissionError(errno.EPERM, f"cannot act for uid {uid}: run this as that user")
        if not all(map(os.path.exists, (str(directory.absolute()), __file__, ctypes.__file__))):
            _allow_reading()
        yield
    finally:
        _libc.setfsuid(old_uid)
        _libc.setfsgid(old_gid)


def _allow_reading() -> None:
    """Regain the capability to read any file, unless root itself lacks it."""
    header, sets = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0), (ctypes.c_uint32 * 6)()
    if _libc.capget(header, sets) == 0:
        effective, permitted = sets[:2]
        sets[0] = effective | (permitted & _CAP_DAC_READ_SEARCH)
        _libc.capset(header, sets)
