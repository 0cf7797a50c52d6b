"""Execute a program that the kernel kills when its parent exits, for whatever reason.

Usage: python -I -S bound_process.py PARENT_PID PROGRAM [ARGUMENT ...]

The script sets PR_SET_PDEATHSIG, which survives execve(2). It runs in an isolated interpreter,
so it cannot import `unisono`.
"""

import ctypes
import os
import signal
import sys
from typing import Final

_PR_SET_PDEATHSIG: Final = 1
_EXIT_NOT_STARTED: Final = 126


def main() -> None:
    parent = int(sys.argv[1])
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:  # the parent exited before prctl took effect
        sys.exit(_EXIT_NOT_STARTED)
    program = sys.argv[2:]
    try:
        os.execvp(program[0], program)
    except OSError as error:
        sys.exit(f"{program[0]}: {error.strerror}")


if __name__ == "__main__":
    main()
