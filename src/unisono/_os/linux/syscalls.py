"""System calls and constants that some builds of Python leave out.

CPython exposes a Linux feature only if the headers that it was compiled against declare it.
Portable builds, such as conda-forge's, use very old headers and lack memfd and pidfd support even
when they run on a current kernel. Import these names from here, not from the standard library.
"""

import os
import signal
from collections.abc import Callable
from typing import Final

# These values are the same on all architectures (linux/fcntl.h, linux/memfd.h, linux/wait.h).
F_ADD_SEALS: Final = 1033
F_SEAL_SEAL: Final = 0x1
F_SEAL_SHRINK: Final = 0x2
F_SEAL_GROW: Final = 0x4
MFD_CLOEXEC: Final = 0x1
MFD_ALLOW_SEALING: Final = 0x2
P_PIDFD: Final = 3

# System calls added since Linux 5.1 have the same number everywhere, except on Alpha and MIPS.
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_PIDFD_OPEN: Final = 434


def _call_libc(function: str, *arguments: int | bytes) -> int:
    import ctypes  # slow to import, and most builds never get here

    # syscall(2) is variadic and reads every argument as a long.
    converted = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*converted)
    if result < 0:
        errno = ctypes.get_errno()
        raise OSError(errno, os.strerror(errno))
    return result


def _memfd_create(name: str, flags: int = MFD_CLOEXEC) -> int:
    return _call_libc("memfd_create", os.fsencode(name), flags)


def _pidfd_open(pid: int) -> int:
    return _call_libc("syscall", _SYS_PIDFD_OPEN, pid, 0)


def _pidfd_send_signal(pidfd: int, signum: int) -> None:
    _call_libc("syscall", _SYS_PIDFD_SEND_SIGNAL, pidfd, signum, 0, 0)


memfd_create: Callable[..., int] = getattr(os, "memfd_create", _memfd_create)
pidfd_open: Callable[[int], int] = getattr(os, "pidfd_open", _pidfd_open)
pidfd_send_signal: Callable[[int, int], None] = getattr(
    signal, "pidfd_send_signal", _pidfd_send_signal
)
