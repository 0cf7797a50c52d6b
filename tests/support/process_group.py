"""Keeps the test run's process group from being orphaned while a test has stopped a process.

A group is orphaned when no member has a parent in another group of the same session, for example
once the shell that ran `nohup make test &` has exited. If any member is stopped at that moment, the
kernel sends SIGHUP and SIGCONT to all of them (see _exit(2)). An anchor is a member that keeps such
a parent. The tests' children stay in the group, so Ctrl-C still reaches them.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

_ANCHOR = """
import os, signal, sys
for number in signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM:
    signal.signal(number, signal.SIG_IGN)
if os.fork():
    os.close(1)
    os.wait()
else:
    os.setpgid(0, int(sys.argv[1]))
    os.close(1)
    os.read(0, 1)
    os.setpgid(0, 0)  # exiting inside the group could trigger the signals
"""


@contextmanager
def anchored() -> Iterator[None]:
    """Anchor this process's group until the block ends or this process exits."""
    command, pipe = [sys.executable, "-ISc", _ANCHOR, str(os.getpgrp())], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, process_group=0) as anchor:
        assert anchor.stdout is not None
        anchor.stdout.read()
        try:
            yield
        finally:
            anchor.communicate(b"\n")  # a fork may be keeping the pipe open
