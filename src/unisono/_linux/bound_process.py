"""Becomes another program that the kernel kills when its parent ends, whatever ends the parent.

Interface:   `python -I -S bound_process.py PARENT SOURCE TARGET PROGRAM [ARGUMENT ...]`; descriptor
             SOURCE becomes TARGET. prctl(2), PR_SET_PDEATHSIG, which outlives execve(2).
Invariants:  without imports of ours: it is a file for a bare interpreter, not a module.
"""

import ctypes
import os
import signal
import sys
from typing import Final

_PR_SET_PDEATHSIG: Final = 1
_NOT_STARTED: Final = 126


def main() -> None:
    """Never returns."""
    parent, source, target = map(int, sys.argv[1:4])
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:  # it ended before the kernel knew
        sys.exit(_NOT_STARTED)
    if source != target:
        os.dup2(source, target)
        os.close(source)
    program = sys.argv[4:]
    try:
        os.execvp(program[0], program)
    except OSError as reason:
        sys.exit(f"{program[0]}: {reason.strerror}")


if __name__ == "__main__":
    main()
