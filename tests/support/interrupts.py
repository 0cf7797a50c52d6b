"""Send SIGINT to a Python program that blocks without a timeout.

CPython runs a signal handler between bytecodes, or when a system call fails with EINTR. A signal
that arrives just before a blocking call does neither, so it stays pending until the call returns.
A test that signals in response to a line of output aims at exactly that window.
"""

import signal
import subprocess
import time
from pathlib import Path
from typing import Any

SECONDS_MAX = 30.0


def interrupt_when_idle(process: "subprocess.Popen[Any]") -> None:
    """Wait until all threads of the process are asleep, then send it SIGINT."""
    deadline = time.monotonic() + SECONDS_MAX
    previous = None
    while (current := _sleeping_threads(process.pid)) is None or current != previous:
        assert process.poll() is None, f"the process exited with status {process.returncode}"
        assert time.monotonic() < deadline, f"the process was not idle within {SECONDS_MAX} s"
        previous = current
        time.sleep(0.002)
    process.send_signal(signal.SIGINT)


def _sleeping_threads(pid: int) -> list[str] | None:
    """Return the context switch counters of all threads, or None if a thread is awake.

    The threads are read one by one, so only two equal results prove that they slept simultaneously.
    """
    try:
        statuses = [path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status")]
    except OSError:  # a thread has exited
        return None
    if not all("\nState:\tS" in status for status in statuses):
        return None
    return [line for status in statuses for line in status.splitlines() if "ctxt_switches" in line]
