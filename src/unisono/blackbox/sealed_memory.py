"""Anonymous shared memory that cannot be resized, based on memfd_create(2) and file seals.

Unlike libqb's files in /dev/shm, the memory has no name that could collide. All pages are allocated
up front, so a later write cannot raise SIGBUS.
"""

import fcntl
import mmap
import os
from typing import Final

from unisono._os.linux.syscalls import (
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
    """A sealed memfd and its mapping."""

    __slots__ = ("_mapping", "descriptor", "view")

    def __init__(self, label: str, size: int) -> None:
        """Allocate `size` bytes, or raise OSError. `label` appears only in /proc/PID/fd."""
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
        """Unmap and close the memory. It persists while other processes have it open."""
        self.view.release()
        self._mapping.close()
        os.close(self.descriptor)
