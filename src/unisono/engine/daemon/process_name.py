"""Renaming the running process, for programs that find it by name.

killall and pgrep match the kernel's name for a process, whereas pidof and crmsh match the first
word of its command line. For a Python program, that word is the interpreter. See proc_pid_stat(5).
"""

import ctypes
import os
from collections.abc import Sequence
from typing import Final

_ARG_START_FIELD: Final = 48
_FIRST_FIELD_AFTER_NAME: Final = 3


def rename_process(name: str, arguments: Sequence[str]) -> None:
    """Set the process's name and command line. Call this before starting any thread.

    The command line is truncated to the length of the original one.

    Raises:
        OSError: If /proc is not available.
    """
    with open("/proc/self/comm", "wb") as comm:
        comm.write(os.fsencode(name))
    with open("/proc/self/stat", "rb") as stat:
        fields = stat.read().rpartition(b")")[2].split()
    start, end = map(int, fields[_ARG_START_FIELD - _FIRST_FIELD_AFTER_NAME :][:2])
    if end > start:
        line = b"\0".join(map(os.fsencode, (name, *arguments)))[: end - start - 1]
        ctypes.memmove(start, line.ljust(end - start, b"\0"), end - start)  # Python has a copy
