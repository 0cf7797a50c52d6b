"""The children, CPU time and memory of processes, from proc(5) and the POSIX CPU-time clocks."""

import os
import re
import time
from pathlib import Path


def list_children(pid: int) -> list[int]:
    """Return the children of a process's main thread, oldest first."""
    return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of a process, including its terminated threads."""
    return time.clock_gettime(~pid << 3 | 2)  # The clock ID from clock_getcpuclockid(3).


def busy_seconds() -> float:
    """Return the CPU time used by the whole host since boot."""
    user, nice, system, _, _, irq, softirq, *_ = map(
        int, Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:]
    )
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def resident_mb(pid: int) -> float:
    """Return the resident memory of a process in MB (10**6 bytes)."""
    match = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    assert match
    return int(match[1]) * 1024 / 1e6
