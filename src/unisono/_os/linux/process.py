"""Daemonising, the pid file, privileges and scheduling priority.

The pid file is written only through the descriptor that holds its lock. A stale file never prevents
a start, and another daemon's file is never removed. When daemonising, the original process waits
and exits with the daemon's start-up status, and forwards a request to stop. Compare
`corosync_tty_detach` and `corosync_flock` in Corosync's exec/main.c.
"""

import contextlib
import errno
import fcntl
import io
import os
import resource
import signal
import socket
import stat
import struct
import sys
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NoReturn

from unisono._base.errors import UnisonoError
from unisono._os.linux.files import is_open_at
from unisono._os.linux.syscalls import pidfd_open, pidfd_send_signal

PID_FILE_MODE: Final = 0o640
_NICE_NAMES: Final = {"max": -20, "min": 19}
_OPEN_MAX: Final = 10_240
"""The highest descriptor limit that every macOS accepts, although it reports no hard limit."""
_STANDARD_ERROR: Final = 2
_LOCK_ATTEMPTS_MAX: Final = 10
_LOCK_LAYOUT: Final = struct.Struct("hhqqi4x")
"""struct flock on 64-bit kernels: type, whence, start, length and pid."""
assert _LOCK_LAYOUT.size == 32
_PIPE_TEXT_BYTES_MAX: Final = 4096


class AlreadyRunning(UnisonoError):
    """Another daemon holds the lock on the pid file."""


def is_setuid() -> bool:
    """Return True if the program runs set-uid or set-gid, and so cannot trust its environment."""
    return os.getuid() != os.geteuid() or os.getgid() != os.getegid()


class NoNullDevice(UnisonoError):
    """/dev/null cannot be opened, so the daemon cannot detach from its standard streams."""


def open_standard_streams() -> None:
    """Open /dev/null on any standard stream that is closed, so that no file takes its number.

    Call this before opening any other file.
    """
    for descriptor in range(_STANDARD_ERROR + 1):
        try:
            os.fstat(descriptor)
        except OSError:  # open() returns the lowest free descriptor, which is this one
            with contextlib.suppress(OSError):  # `daemonise` reports a missing /dev/null
                os.open(os.devnull, os.O_RDWR)
    sys.stdout = sys.stdout or io.StringIO()
    sys.stderr = sys.stderr or io.StringIO()


def block_signals(numbers: Iterable[signal.Signals]) -> None:
    """Block signals, so that a handler cannot interrupt set-up or clean-up halfway."""
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)


def unblock_signals(numbers: Iterable[signal.Signals]) -> None:
    """Unblock signals. Any that are pending are delivered immediately."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)


class ReadyPipe:
    """A one-shot pipe through which the daemon reports its start-up result to the parent."""

    __slots__ = ("_descriptor", "_null")

    def __init__(self, descriptor: int, null: int) -> None:
        """Take the pipe and an open /dev/null, which might be impossible to open later."""
        self._descriptor = descriptor
        self._null = null

    def report_status(self, status: int, text: str = "") -> None:
        """Make the parent print `text` and exit with `status`, then detach from its streams."""
        if self._descriptor < 0:
            return
        with contextlib.suppress(OSError):  # the parent may have exited
            os.write(
                self._descriptor,
                bytes([status]) + text.encode(errors="backslashreplace")[:_PIPE_TEXT_BYTES_MAX],
            )
        os.close(self._descriptor)
        self._descriptor = -1
        for stream in (0, 1, 2):
            os.dup2(self._null, stream)
        os.close(self._null)


def daemonise(directory: str) -> ReadyPipe:
    """Fork twice, start a new session and change to `directory`. Only the daemon returns.

    The original process waits for the daemon's report and exits with that status, or with 1 if the
    daemon dies first. Call this before creating an event loop, with signals blocked. The original
    process unblocks them itself; the daemon must do so later.

    Raises:
        NoNullDevice: If /dev/null cannot be opened.
        OSError: If a fork fails. If the second one fails, the original process exits with the
            status of the intermediate process.
    """
    sys.stdout.flush()
    sys.stderr.flush()
    try:
        null = os.open(os.devnull, os.O_RDWR)
    except OSError as error:
        raise NoNullDevice(f"cannot open {os.devnull}: {error.strerror}") from error
    read_end, write_end = os.pipe()
    parent_end, child_end = socket.socketpair()
    if (intermediate := os.fork()) != 0:
        os.close(write_end)
        child_end.close()
        _await_daemon(intermediate, read_end, parent_end)
    os.close(read_end)
    parent_end.close()
    os.setsid()
    if (daemon := os.fork()) != 0:
        # The pid cannot be reused while we, its parent, are alive. The pidfd stays valid after
        # that.
        with contextlib.suppress(OSError):  # The original process needs it only to stop the daemon.
            socket.send_fds(child_end, [b"d"], [pidfd_open(daemon)])
        os._exit(0)  # the daemon is not the session leader, so it can never acquire a terminal
    child_end.close()
    os.chdir(directory)
    return ReadyPipe(write_end, null)


def _await_daemon(intermediate: int, read_end: int, channel: socket.socket) -> NoReturn:
    failure = os.waitstatus_to_exitcode(os.waitpid(intermediate, 0)[1])
    daemon = socket.recv_fds(channel, 1, 1)[1]
    report, is_interrupted = _read_report(read_end, daemon)
    status = report[0] if report else abs(failure) or 1
    text = report[1:].decode(errors="replace")
    if is_interrupted and not (report and status):  # an interrupted daemon may exit silently
        status, text = 1, "unisonod: interrupted while starting"
    elif not report and not failure:
        text = "the daemon exited during start-up"
    if text:
        sys.stderr.write(f"{text}\n")
        sys.stderr.flush()
    os._exit(status)


def _read_report(read_end: int, daemon: list[int]) -> tuple[bytes, bool]:
    """Read the daemon's report, and return it with a flag that is True if we were interrupted.

    An interrupt is forwarded to the daemon as SIGTERM.
    """
    report = bytearray()
    is_interrupted = False
    while len(report) <= 2 * _PIPE_TEXT_BYTES_MAX:
        try:
            unblock_signals(signal.valid_signals())
            chunk = os.read(read_end, _PIPE_TEXT_BYTES_MAX)
        except KeyboardInterrupt:
            is_interrupted = True
            with contextlib.suppress(ProcessLookupError):
                for pidfd in daemon:
                    pidfd_send_signal(pidfd, signal.SIGTERM)
            continue
        if not chunk:
            break
        report += chunk
    return bytes(report), is_interrupted


class PidFile:
    """A pid file that stays locked for as long as this process lives."""

    __slots__ = ("_descriptor", "path")

    def __init__(self, path: str) -> None:
        """Lock `path` and write our pid to it.

        POSIX locks are not inherited across fork(2), so create this after daemonising.

        Raises:
            AlreadyRunning: If another process holds the lock.
            OSError: If the file cannot be opened or written.
        """
        self.path = path
        self._descriptor = _open_locked(path)
        try:
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, b"%d\n" % os.getpid(), 0)
        except OSError:
            self.remove()
            raise

    def remove(self) -> None:
        """Unlink the file, unless it has been replaced, and then release the lock."""
        with contextlib.suppress(OSError):
            if is_open_at(self._descriptor, self.path):
                os.unlink(self.path)
        os.close(self._descriptor)


def lock_holder(path: str) -> int | None:
    """Return the pid of the process that has locked `path`, or None. This takes no lock."""
    try:
        with open(path, "rb") as file:
            request = _LOCK_LAYOUT.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
            kind, _, _, _, pid = _LOCK_LAYOUT.unpack(fcntl.fcntl(file, fcntl.F_GETLK, request))
    except OSError:
        return None
    return None if kind == fcntl.F_UNLCK else int(pid)


def _open_locked(path: str) -> int:
    for _ in range(_LOCK_ATTEMPTS_MAX):
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, PID_FILE_MODE)
        try:
            _lock(descriptor, path)
            if is_open_at(descriptor, path):
                return descriptor
        except BaseException:
            os.close(descriptor)
            raise
        os.close(descriptor)  # the previous holder unlinked it between our open and our lock
    raise AlreadyRunning(
        f"cannot lock {path}: the file was replaced {_LOCK_ATTEMPTS_MAX} times in a row"
    )


def _lock(descriptor: int, path: str) -> None:
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        raise OSError(errno.EINVAL, "not a regular file")
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError) as error:
        holder = os.pread(descriptor, 32, 0).decode(errors="replace").strip()
        raise AlreadyRunning(
            f"{path} is locked: another instance is running (pid {holder or 'unknown'})"
        ) from error


def raise_descriptor_limit() -> None:
    """Raise the soft RLIMIT_NOFILE to the hard limit.

    The usual soft limit of 1024 only protects programs that use select(2).
    """
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft_limit = _OPEN_MAX if hard_limit == resource.RLIM_INFINITY else hard_limit
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft_limit, hard_limit))


def set_priority(*, real_time: bool, priority: str) -> list[str]:
    """Set the scheduling priority of all threads, and return the requests that were refused.

    Args:
        real_time: Request SCHED_RR, and the highest ordinary priority if that is refused.
        priority: Applies without `real_time`. A nice value, `max` or `min`. "0" changes nothing.
    """
    refused = []
    if real_time:
        highest = os.sched_param(os.sched_get_priority_max(os.SCHED_RR))
        error = _apply_to_threads(lambda task: os.sched_setscheduler(task, os.SCHED_RR, highest))
        if not error:
            return []
        refused.append(f"SCHED_RR: {error}")
        priority = "max"
    nice = _NICE_NAMES.get(priority) or int(priority)
    if nice and (error := _apply_to_threads(lambda t: os.setpriority(os.PRIO_PROCESS, t, nice))):
        refused.append(f"nice {nice}: {error}")
    return refused


def is_real_time(pid: int = 0) -> bool:
    """Return True if a process, by default this thread, has a real-time scheduling policy."""
    return os.sched_getscheduler(pid) & ~os.SCHED_RESET_ON_FORK in (os.SCHED_RR, os.SCHED_FIFO)


def _apply_to_threads(change: Callable[[int], None]) -> str:
    """Call `change` with the ID of each thread. Return "" on success, or the error.

    Linux schedules each thread separately, and new ones inherit from their creator. None may be
    left behind: if it were preempted while it holds the GIL, the ring would wait at its priority.
    """
    try:
        change(0)  # after a fork, the `native_id` of this thread is still the parent's
        for thread in threading.enumerate():
            if thread is not threading.current_thread() and thread.native_id:
                with contextlib.suppress(ProcessLookupError):  # it has just finished
                    change(thread.native_id)
    except OSError as error:
        return str(error.strerror)
    return ""


def run_delay_ns() -> int:
    """Return how long this thread has waited for a processor in total, or 0 if that is unknown."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1])
    except OSError:
        return 0
