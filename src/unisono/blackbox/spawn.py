"""Start an isolated Python helper process that inherits only the given descriptors.

The helper runs in its own session, so terminal signals do not reach it. Catchable termination and
stop signals are blocked from its first instruction.
"""

import fcntl
import os
import select
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from unisono._os.linux.syscalls import P_PIDFD, pidfd_open, pidfd_send_signal

FIRST_FD: Final = 3
"""The number of the first inherited descriptor in the new process."""
KILL_TIMEOUT_SECONDS: Final = 2.0
_SCRATCH_FD_MIN: Final = 64
_BLOCKED_SIGNALS: Final = (
    signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2,
    signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU, signal.SIGALRM,
)  # fmt: skip
# The child calls setsid itself, because portable builds of Python lack it in posix_spawn.
_BOOTSTRAP: Final = (
    "import posix, sys; posix.setsid(); sys.path.insert(0, sys.argv[1]); "
    "from importlib import import_module; import_module(sys.argv[2]).main()"
)


def spawn_module(module: str, descriptors: Sequence[int]) -> int:
    """Run `module.main()` in a new process and return its pid, or raise OSError.

    The child receives `descriptors` as 3, 4 and so on. Its environment is empty, and it does not
    load site-packages.
    """
    root = str(Path(__file__).resolve().parents[2])
    # The helper must not compete with the ring at real-time priority while it starts.
    is_real_time = os.sched_getscheduler(0) == os.SCHED_RR
    normal = os.SCHED_OTHER, os.sched_param(0)
    options: dict[str, Any] = {"scheduler": normal} if is_real_time else {}
    # Duplicate to high numbers first, so that no dup2 overwrites a descriptor that is still needed.
    copies: list[int] = []
    try:
        for descriptor in descriptors:
            copies.append(fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, _SCRATCH_FD_MIN))
        return os.posix_spawn(
            sys.executable,
            [sys.executable, "-I", "-S", "-B", "-c", _BOOTSTRAP, root, module],
            {},
            file_actions=[
                *((os.POSIX_SPAWN_OPEN, stream, os.devnull, os.O_RDWR, 0) for stream in range(3)),
                *((os.POSIX_SPAWN_DUP2, copy, FIRST_FD + n) for n, copy in enumerate(copies)),
            ],
            setsigmask=_BLOCKED_SIGNALS,
            setsigdef=[signal.SIGPIPE],
            **options,
        )
    finally:
        for copy in copies:
            os.close(copy)


def reap_child(pid: int, timeout_seconds: float) -> None:
    """Reap a child process, killing it if it does not exit within `timeout_seconds`.

    Do nothing if no descriptor is available for the pidfd. A child that survives SIGKILL, because
    it is waiting for a hung disk, is left behind.
    """
    with suppress(OSError):
        pidfd = pidfd_open(pid)
        try:
            # Check that it is still our child: if it has been reaped, the pid may have been reused.
            os.waitid(P_PIDFD, pidfd, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            poll = select.poll()
            poll.register(pidfd, select.POLLIN)
            if not poll.poll(timeout_seconds * 1000):
                pidfd_send_signal(pidfd, signal.SIGKILL)
                poll.poll(KILL_TIMEOUT_SECONDS * 1000)
            os.waitid(P_PIDFD, pidfd, os.WEXITED | os.WNOHANG)
        finally:
            os.close(pidfd)
