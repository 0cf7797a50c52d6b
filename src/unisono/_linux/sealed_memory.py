"""Sealed memory: shared memory without a name, whose size nobody can change.

Interface:   memfd_create(2), fcntl(2) F_ADD_SEALS, fallocate(2), mmap(2).
Corosync:    libqb lib/unix.c, qb_sys_mmap_file_open, whose files have names in /dev/shm.
Invariants:  every page exists when `create` returns: a later write cannot meet SIGBUS.
"""

import fcntl
import mmap
import os
from typing import Final

from unisono._linux.syscalls import (
    F_ADD_SEALS,
    F_SEAL_GROW,
    F_SEAL_SEAL,
    F_SEAL_SHRINK,
    MFD_ALLOW_SEALING,
    MFD_CLOEXEC,
    memfd_create,
)

SEALS: Final = F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL


class SealedMemory:
    """A descriptor and its mapping."""

    __slots__ = ("_mapping", "descriptor", "view")

    def __init__(self, label: str, size: int) -> None:
        """`label` is seen in /proc/PID/fd only. OSError when the memory is refused."""
        self.descriptor = memfd_create(label, MFD_CLOEXEC | MFD_ALLOW_SEALING)
        try:
            os.posix_fallocate(self.descriptor, 0, size)
            fcntl.fcntl(self.descriptor, F_ADD_SEALS, SEALS)
            self._mapping = mmap.mmap(self.descriptor, size, flags=mmap.MAP_SHARED)
        except BaseException:
            os.close(self.descriptor)
            raise
        self.view = memoryview(self._mapping)

    def close(self) -> None:
        """Unmap and close; the memory lives on as long as others hold it."""
        self.view.release()
        self._mapping.close()
        os.close(self.descriptor)
