"""The daemon's interface to its crash dumper process.

The daemon starts one dumper early on, requests dumps from it and notifies it of a clean shutdown,
all over a SOCK_SEQPACKET socket (see crash_dumper_process.py). If the dumper dies, that is logged
once and the process is reaped. Only `start` and `finish` wait for the process.

This replaces the crash handler and dump request in Corosync's exec/main.c and exec/logsys.c.
"""

import fcntl
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import lazy_loader

from unisono._base.event import event
from unisono._base.log_events import Log, LogEvent
from unisono._os import forks
from unisono._os.linux.syscalls import P_PIDFD, pidfd_open, pidfd_send_signal
from unisono.blackbox.crash_dumper_process import (
    COMMAND_ALIVE,
    COMMAND_DUMP,
    COMMAND_END,
    COMMAND_SAVE,
    MESSAGE_BYTES_MAX,
    RESPONSE_FAILED,
    RESPONSE_RENDERED,
    RESPONSE_SAVED,
    RESPONSE_UNSAVED,
    RESPONSE_WRITTEN,
)
from unisono.blackbox.limits import BLACKBOX_REQUEST_SECONDS_MIN
from unisono.blackbox.recorder import Blackbox

EXIT_TIMEOUT_SECONDS: Final = 2.0
"""How long `finish` waits for the dumper, which may still be writing a requested dump."""
KILL_TIMEOUT_SECONDS: Final = 2.0
FIRST_FD: Final = 3
"""The number of the first inherited descriptor in the new process."""
_SCRATCH_FD_MIN: Final = 64
_BLOCKED_SIGNALS: Final = (
    signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2,
    signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU, signal.SIGALRM,
)  # fmt: skip
# The child calls setsid itself, because portable builds of Python lack it in posix_spawn.
_BOOTSTRAP: Final = (
    "import posix, sys; posix.setsid(); sys.path.insert(0, sys.argv[1]); "
    "sys.path.append(sys.argv[3]); "
    "from importlib import import_module; import_module(sys.argv[2]).main()"
)


@event
class DumpWritten:
    """A requested dump has been written to `path`."""

    path: Path


@event
class DumpRendered:
    """The last dump has been converted to libqb's format, unless it was too large."""


@event
class DumpFailed:
    """A requested dump could not be written."""

    reason: str


@event
class SaveFinished:
    """The result of a save. `onset` is its file name if it is the first of an incident."""

    onset: str = ""
    error: str = ""


class CrashDumper:
    """A helper process that shares the blackbox memory and dumps it if the daemon dies."""

    __slots__ = (
        "__weakref__", "_report", "_clock", "_directory", "_control", "_pid", "_last_request_time",
    )  # fmt: skip

    def __init__(
        self,
        directory: Path,
        *,
        report: Callable[[Log], None] = lambda _entry: None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Prepare to write dumps to `directory`. Failures are reported to `report`."""
        self._directory = directory
        self._report = report
        self._clock = clock
        self._control: socket.socket | None = None
        self._pid = 0
        self._last_request_time = -float(BLACKBOX_REQUEST_SECONDS_MIN)

    def start(self, recorder: Blackbox, history: Blackbox | None = None) -> bool:
        """Start the dumper for an open recorder. On failure, report it and return False."""
        forks.check()
        if self._control is not None:
            return True
        if recorder.descriptor < 0:
            self._report(
                Log(LogEvent.CRASH_DUMPER_ENDED, 0, 0, "the blackbox recorder is not open")
            )
            return False
        try:
            self._spawn(recorder.descriptor, (history or recorder).descriptor)
        except OSError as error:
            self._report(Log(LogEvent.CRASH_DUMPER_ENDED, error.errno or 0, 0, str(error.strerror)))
            return False
        forks.watch(self)
        return True

    def _spawn(self, ring: int, history: int) -> None:
        daemon = pidfd_open(os.getpid())
        try:
            directory = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                parent_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
                with child_end:
                    try:
                        descriptors = (ring, child_end.fileno(), daemon, directory, history)
                        self._pid = spawn_module(
                            "unisono.blackbox.crash_dumper_process", descriptors
                        )
                    except BaseException:
                        parent_end.close()
                        raise
            finally:
                os.close(directory)
        finally:
            os.close(daemon)
        parent_end.setblocking(False)
        self._control = parent_end

    @property
    def descriptor(self) -> int:
        """A descriptor that is readable when `receive` has results, or -1 if not running."""
        forks.check()
        return -1 if self._control is None else self._control.fileno()

    @property
    def pid(self) -> int:
        """The dumper's process ID, or 0 if it is not running."""
        return self._pid if self._control is not None else 0

    def request(self) -> bool:
        """Request a dump, whose result arrives through `receive`.

        Return False if the previous request was too recent or the dumper is unavailable.
        """
        now = self._clock()
        is_too_soon = now - self._last_request_time < BLACKBOX_REQUEST_SECONDS_MIN
        if is_too_soon or not self._send(COMMAND_DUMP):
            return False
        self._last_request_time = now
        return True

    def save(self, loss_at: int) -> bool:
        """Request a save for the loss at this monotonic time. Return False on failure."""
        return self._send(b"%s%d" % (COMMAND_SAVE, loss_at))

    def send_heartbeat(self) -> None:
        """Tell the dumper that the daemon is running, and to save if it falls silent."""
        self._send(COMMAND_ALIVE)

    def _send(self, command: bytes) -> bool:
        forks.check()
        if self._control is None:
            return False
        try:
            self._control.send(command)
        except OSError:  # the dumper is dead, or its socket buffer is full
            return False
        return True

    def receive(self) -> list[DumpWritten | DumpRendered | DumpFailed | SaveFinished]:
        """Return the dumper's pending responses without blocking.

        If the dumper has exited, that is reported, and `start` may be called again.
        """
        forks.check()
        responses: list[DumpWritten | DumpRendered | DumpFailed | SaveFinished] = []
        while self._control is not None:
            try:
                message = self._control.recv(MESSAGE_BYTES_MAX).decode(errors="replace")
            except BlockingIOError:
                break
            except OSError:
                message = ""
            if message.startswith(RESPONSE_WRITTEN):
                responses.append(
                    DumpWritten(self._directory / message.removeprefix(RESPONSE_WRITTEN))
                )
            elif message.startswith(RESPONSE_RENDERED):
                responses.append(DumpRendered())
            elif message.startswith(RESPONSE_SAVED):
                responses.append(SaveFinished(onset=message.removeprefix(RESPONSE_SAVED)))
            elif message.startswith(RESPONSE_UNSAVED):
                responses.append(SaveFinished(error=message.removeprefix(RESPONSE_UNSAVED)))
            elif message:
                responses.append(DumpFailed(message.removeprefix(RESPONSE_FAILED)))
            else:
                self._reap()
                self._report(Log(LogEvent.CRASH_DUMPER_ENDED, 0, 0, "the crash dumper has exited"))
        return responses

    def finish(self) -> None:
        """Tell the dumper to exit without writing a dump, and wait for it."""
        forks.check()
        if self._control is not None:
            with suppress(OSError):  # it has exited already, or will be killed on timeout
                self._control.send(COMMAND_END)
            self._reap()

    def disown(self) -> None:
        """Disconnect a forked child from the crash dumper, which belongs to the parent."""
        self.close()

    def close(self) -> None:
        """Close the control socket without stopping the dumper."""
        control, self._control = self._control, None
        if control is not None:
            control.close()

    def _reap(self) -> None:
        self.close()
        reap_child(self._pid, EXIT_TIMEOUT_SECONDS)


def spawn_module(module: str, descriptors: Sequence[int]) -> int:
    """Run `module.main()` in a new process and return its pid, or raise OSError.

    The child receives `descriptors` as 3, 4 and so on. Its environment is empty, and it does not
    load site-packages.

    The helper runs in its own session, so terminal signals do not reach it. Catchable termination
    and stop signals are blocked from its first instruction.
    """
    root = str(Path(__file__).resolve().parents[2])
    libraries = str(Path(lazy_loader.__file__).parents[1])  # without `site`, they are not found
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
            [sys.executable, "-I", "-S", "-B", "-c", _BOOTSTRAP, root, module, libraries],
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
