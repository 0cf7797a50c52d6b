"""Atomic 32-bit operations on shared memory that cannot raise SIGBUS.

The operations use FUTEX_WAKE_OP and FUTEX_CMP_REQUEUE (see futex(2)), so only the kernel touches
the mapping. If the peer truncates the file, the system call fails instead of killing this process.
"""

import ctypes
import mmap
import os
from itertools import starmap
from typing import Final

_NUMBERS: Final = {"x86_64": 202, "aarch64": 98, "riscv64": 98, "ppc64le": 221, "loongarch64": 98}
"""The futex system call number on each supported architecture."""
_HAS_FUTEX: Final = os.uname().machine in _NUMBERS
# Converting the constant arguments to ctypes objects in advance halves the cost of a call.
_FUTEX: Final = ctypes.c_long(_NUMBERS.get(os.uname().machine, 0))
_CMP_REQUEUE: Final = ctypes.c_long(4)
_WAKE_OP: Final = ctypes.c_long(5)
_NONE: Final = ctypes.c_long(0)
_OP_SET: Final = 0 << 28
_OP_ADD: Final = 1 << 28
ADD_MAX: Final = 2_047
"""Largest operand of one FUTEX_WAKE_OP (12 bits, signed)."""

_libc: Final = ctypes.CDLL(None, use_errno=True)
_syscall = ctypes.PyDLL(None).syscall
"""These calls never block, so PyDLL avoids the cost of releasing the GIL."""
_syscall.restype = ctypes.c_long
# `argtypes` would slow every call. Without it, a plain integer is passed as 32 bits.
_mmap = _libc.mmap
_mmap.restype = ctypes.c_void_p
_mmap.argtypes = [
    ctypes.c_void_p,
    ctypes.c_size_t,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_long,
]
_munmap = _libc.munmap
_munmap.restype = ctypes.c_int
_munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
_MAP_FAILED: Final = ctypes.c_void_p(-1).value


class SharedWords:
    """A shared file mapping whose 32-bit words are accessed only through futex(2).

    The methods return False if the word no longer exists because the file was truncated.
    """

    __slots__ = ("_bytes", "_words", "address")

    def __init__(self, fd: int, length: int) -> None:
        """Map the first `length` bytes of `fd`. Raise OSError if that fails or is unsupported."""
        if not _HAS_FUTEX:
            raise OSError(
                38,
                f"unsupported architecture {os.uname().machine}: the futex system call number "
                "is unknown",
            )
        protection = mmap.PROT_READ | mmap.PROT_WRITE
        address = _mmap(None, length, protection, mmap.MAP_SHARED, fd, 0)
        if address is None or address == _MAP_FAILED:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        self.address: int = address
        self._bytes = length
        self._words: dict[int, ctypes.c_long] = {}

    def add(self, offset: int, amount: int, wake: int = 0) -> bool:
        """Atomically add `amount` (-2048..2047) to a word, then wake up to `wake` waiters."""
        word = self._words.get(offset) or self._word(offset)
        operation = _OP_ADD | (amount & 0xFFF) << 12
        return bool(_syscall(_FUTEX, word, _WAKE_OP, wake, _NONE, word, operation) >= 0)

    def add_once(self, offset: int, amount: int, results: list[int]) -> None:
        """Add `amount`, wake that many waiters, and append the result (negative on failure).

        The system call and the append happen in one C call, so an exception from a signal handler
        cannot separate them.
        """
        word = self._word(offset)
        operation = _OP_ADD | (amount & 0xFFF) << 12
        arguments = (_FUTEX, word, _WAKE_OP, max(amount, 0), _NONE, word, operation)
        results.extend(starmap(_syscall, (arguments,)))

    def clear(self, offset: int) -> bool:
        """Atomically set a word to 0."""
        word = self._word(offset)
        return bool(_syscall(_FUTEX, word, _WAKE_OP, _NONE, _NONE, word, _OP_SET) >= 0)

    def equals(self, offset: int, value: int) -> bool:
        """Atomically test whether a word equals `value`, without waking any waiter."""
        word = self._word(offset)
        return bool(_syscall(_FUTEX, word, _CMP_REQUEUE, _NONE, _NONE, word, value) >= 0)

    def _word(self, offset: int) -> ctypes.c_long:
        """Return the address of a word as a cached ctypes object."""
        word = self._words.get(offset)
        if word is None:
            word = self._words[offset] = ctypes.c_long(self.address + offset)
        return word

    def close(self) -> None:
        """Unmap the file. This is idempotent; no other method may be called afterwards."""
        if self.address:
            _munmap(self.address, self._bytes)
            self.address = 0
