"""Process-shared POSIX semaphores, as used by libqb's lib/ringbuffer_helper.c.

These functions access the memory directly, so use them only if its owner is trusted. A server uses
`futex` on its clients' memory instead.
"""

import ctypes
import os
import time
from errno import EAGAIN, EINTR, ETIMEDOUT
from typing import Final

from unisono.engine.wire.ipc.shm import SEMAPHORE_BYTES

_libc: Final = ctypes.CDLL(None, use_errno=True)


class _Timespec(ctypes.Structure):
    _fields_ = (("seconds", ctypes.c_long), ("nanoseconds", ctypes.c_long))


def initial_semaphore() -> bytes:
    """Return the C library's in-memory representation of a process-shared semaphore of value 0."""
    memory = ctypes.create_string_buffer(SEMAPHORE_BYTES)
    if _libc.sem_init(memory, 1, 0) != 0:
        _raise()
    return memory.raw


class Semaphore:
    """A semaphore at `address`, in a mapping that must outlive this object."""

    __slots__ = ("_address",)

    def __init__(self, address: int) -> None:
        self._address = ctypes.c_void_p(address)

    def try_wait(self) -> bool:
        """Decrement the semaphore without blocking. Return False if it is zero."""
        while _libc.sem_trywait(self._address) != 0:
            if ctypes.get_errno() == EAGAIN:
                return False
            if ctypes.get_errno() != EINTR:
                _raise()
        return True

    def timed_wait(self, seconds: float) -> bool:
        """Wait up to `seconds` to decrement the semaphore. Return False on timeout or EINTR."""
        end_ns = time.time_ns() + int(seconds * 1e9)
        limit = _Timespec(*divmod(end_ns, 1_000_000_000))
        if _libc.sem_timedwait(self._address, ctypes.byref(limit)) == 0:
            return True
        if ctypes.get_errno() not in (ETIMEDOUT, EINTR):
            _raise()
        return False

    @property
    def value(self) -> int:
        """The current value of the semaphore."""
        value = ctypes.c_int()
        if _libc.sem_getvalue(self._address, ctypes.byref(value)) != 0:
            _raise()
        return value.value


def _raise() -> None:
    code = ctypes.get_errno()
    raise OSError(code, os.strerror(code))
