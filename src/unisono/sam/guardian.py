"""Run a program so that all of its descendants end when its supervisor's permission does.

The script runs in an isolated interpreter, so it cannot import `unisono`. It becomes two processes:

    supervisor -> outer guardian -> inner guardian -> program -> descendants

Both guardians are child subreapers. No descendant can therefore leave the tree, and `waitpid`
failing with ECHILD proves that the tree is empty. Each guardian has its own socket to the
supervisor and its own process group, enforces the lease by itself, and kills the tree if the
supervisor or the other guardian exits. The tree thus ends even if any one of the three is killed or
stopped. The guardians also rename themselves, so that killing the supervisor or the program by name
does not kill them too.

Times are nanoseconds of CLOCK_BOOTTIME, which keeps counting while the host is suspended.
"""

import os
import select
import signal
import sys
import time
from contextlib import suppress

# The supervisor sends these, each followed by a number. End of file means "kill the tree".
EXTEND = b"extend"
"""Move the end of the lease to the given time."""
FORWARD = b"forward"
"""Send the given signal to the program."""
SET_WARNING = b"set-warning"
"""Use the given signal when the lease expires."""
STOP = b"stop"
"""Warn the program with the given signal, and kill the tree after the grace period."""

# The guardians send these, each followed by a number.
STARTING = b"starting"
"""The program may exist from now on."""
EXPIRED = b"expired"
"""The lease ran out before the program had exited or was being stopped."""
EXITED = b"exited"
"""The program has exited with the given status."""
EMPTY = b"empty"
"""Every process of the tree has exited."""

NEVER = 2**63 - 1
MESSAGE_BYTES_MAX = 64
PROCESS_NAME = b"sam-guardian"
_EXIT_NOT_EXECUTABLE = 126
_EXIT_NOT_FOUND = 127
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
_CLOCK_POLL_MS = 100
"""The longest sleep while a deadline is pending, because poll() does not count suspension."""
_CHASE_NS = 2_000_000
_CHASE_PIDS = 8
_QUICK_PASSES = 100
_SLOW_PASS_SECONDS = 0.05


def now() -> int:
    """Return the time on the clock of leases."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def encode(kind: bytes, number: int = 0) -> bytes:
    """Encode a message to or from a guardian."""
    return b"%b %d" % (kind, number)


def decode(message: bytes) -> tuple[bytes, int]:
    """Return the kind and the number of a message."""
    kind, number = message.split()
    return kind, int(number)


def _call_libc(function: str, *arguments: int) -> int:
    import ctypes  # slow to import, and supervisors need only the constants

    call = getattr(ctypes.CDLL(None, use_errno=True), function)
    result: int = call(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def become_subreaper() -> None:
    """Make the calling process the parent of all its descendants that become orphans."""
    _call_libc("prctl", _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


# -- finding and killing descendants ---------------------------------------------------------------


def _read_stat(pid: int) -> tuple[int, bytes, bool] | None:
    """Return a process's parent, start time and whether it is running, or None if it is gone."""
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            fields = file.read(4096).rpartition(b")")[2].split()
        return int(fields[1]), fields[19], fields[0] not in b"ZX"
    except (OSError, IndexError):
        return None


def _signal_descendants(number: int) -> bool:
    """Signal every descendant that /proc shows, and return True if any of them was running."""
    children: dict[int, list[tuple[int, bytes, bool]]] = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        if stat := _read_stat(pid):
            children.setdefault(stat[0], []).append((pid, stat[1], stat[2]))
    found = children.pop(os.getpid(), [])
    for pid, started, _ in found:
        _signal_process(pid, started, number)
        # A process that is older than its supposed parent belongs to an earlier user of that ID.
        found += [each for each in children.pop(pid, []) if int(each[1]) >= int(started)]
    return any(is_running for _, _, is_running in found)


def _signal_process(pid: int, started: bytes, number: int) -> None:
    """Signal a process, unless its ID has been reused since it was seen."""
    with suppress(OSError):
        pidfd = _call_libc("syscall", _SYS_PIDFD_OPEN, pid, 0)
        try:
            if (stat := _read_stat(pid)) and stat[1] == started:
                _call_libc("syscall", _SYS_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)
        finally:
            os.close(pidfd)


def _kill_newest_children() -> None:
    """Catch processes that fork and exit faster than /proc can be scanned.

    Each generation becomes our child when its parent exits, and has one of the latest process IDs.
    A child's ID cannot be reused until we reap it.
    """
    end = now() + _CHASE_NS
    with suppress(OSError), open("/proc/loadavg", "rb", buffering=0) as file:
        while now() < end:
            newest = int(os.pread(file.fileno(), 128, 0).split()[-1])
            for pid in range(newest, max(newest - _CHASE_PIDS, 0), -1):
                with suppress(OSError):
                    if os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
                        os.kill(pid, signal.SIGKILL)


def _reap(statuses: dict[int, int | None]) -> bool:
    """Reap exited children, record those named in `statuses`, and return True if any is left."""
    for _ in range(4096):  # a fork storm must not keep the caller from checking its deadlines
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return False
        if not pid:
            break
        if statuses.get(pid, 0) is None:
            statuses[pid] = os.waitstatus_to_exitcode(status)
    return True


def kill_descendants(statuses: dict[int, int | None]) -> None:
    """Kill and reap all descendants of the calling subreaper, however long that takes.

    Args:
        statuses: Receives the exit status of each child whose ID is a key with the value None.
    """
    passes = 0
    while True:
        # Zombies count towards process limits, so leaving them unreaped starves a fork bomb.
        if not _signal_descendants(signal.SIGKILL) and not _reap(statuses):
            return
        _kill_newest_children()
        passes += 1
        if passes > _QUICK_PASSES:  # a process is stuck in the kernel, or is another user's
            time.sleep(_SLOW_PASS_SECONDS)


# -- the guardians ---------------------------------------------------------------------------------


class _Guardian:
    """Watches one child, which is the program or the inner guardian."""

    def __init__(self, control: int, lease_end: int, grace: int, *, is_inner: bool) -> None:
        self._control = control
        self._lease_end = lease_end
        self._grace = grace
        self._is_inner = is_inner
        self._child = 0
        self._statuses: dict[int, int | None] = {}
        self._warning: int = signal.SIGTERM
        self._kill_at = NEVER
        os.set_blocking(control, False)

    def report(self, kind: bytes, number: int = 0) -> None:
        with suppress(OSError):  # the supervisor may be gone
            os.write(self._control, encode(kind, number))

    def may_start(self) -> bool:
        """Return True if the lease is still running, and otherwise report that it is not."""
        if now() >= self._lease_end:
            self.report(EXPIRED)
            return False
        self.report(STARTING)
        return True

    def guard(self, child: int, pidfds: list[int]) -> None:
        """Wait until the tree has ended. Kill it if one of the processes in `pidfds` exits."""
        self._child, self._statuses = child, {child: None}
        try:
            self._watch(pidfds)
        finally:
            if _reap(self._statuses):
                kill_descendants(self._statuses)
            self._report_exit()
            self.report(EMPTY)

    def _report_exit(self) -> None:
        status = self._statuses[self._child]
        if self._is_inner and status is not None:
            self.report(EXITED, status)

    def _watch(self, pidfds: list[int]) -> None:
        """Return when the tree is empty or has to be killed."""
        wakeup, wakeup_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wakeup_writer, warn_on_full_buffer=False)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
        poll = select.poll()
        for descriptor in (wakeup, self._control, *pidfds):
            poll.register(descriptor, select.POLLIN)
        has_warned_orphans = False
        while _reap(self._statuses) and self._read_commands():
            if self._statuses[self._child] is not None and not has_warned_orphans:
                if not self._is_inner:
                    return
                has_warned_orphans = True
                self._report_exit()
                self._kill_at = min(self._kill_at, now() + self._grace)
                _signal_descendants(signal.SIGTERM)
            if not self._is_inner:  # while it is stopped, the program's exit would go unnoticed
                os.kill(self._child, signal.SIGCONT)
            if now() >= self._lease_end and self._kill_at == NEVER:
                self.report(EXPIRED)
                self._stop(self._warning)
            if now() >= min(self._kill_at, self._lease_end + self._grace):
                return
            if any(descriptor in pidfds for descriptor, _ in poll.poll(self._sleep_ms())):
                return
            with suppress(BlockingIOError):
                os.read(wakeup, 4096)

    def _sleep_ms(self) -> int | None:
        due = self._lease_end if self._kill_at == NEVER else self._kill_at
        return None if due == NEVER else min(max((due - now()) // 10**6 + 1, 0), _CLOCK_POLL_MS)

    def _read_commands(self) -> bool:
        """Execute the supervisor's pending commands. Return False at end of file."""
        while True:
            try:
                message = os.read(self._control, MESSAGE_BYTES_MAX)
            except BlockingIOError:
                return True
            except ConnectionError:
                return False
            if not message:
                return False
            kind, number = decode(message)
            if kind == EXTEND:
                self._lease_end = number
            elif kind == SET_WARNING:
                self._warning = number
            elif kind == FORWARD:
                self._signal_program(number)
            elif kind == STOP and self._kill_at == NEVER:
                self._stop(number)

    def _stop(self, number: int) -> None:
        self._kill_at = min(now(), self._lease_end) + self._grace
        self._signal_program(number)
        self._signal_program(signal.SIGCONT)  # a stopped program could not handle the warning

    def _signal_program(self, number: int) -> None:
        if self._is_inner and self._statuses[self._child] is None:  # unreaped, so the ID is valid
            with suppress(OSError):
                os.kill(self._child, number)


def _execute(program: list[str], parent: int, group: int, source: int, target: int) -> int:
    """Replace this process with the program, or return an exit status if that fails."""
    try:
        _call_libc("prctl", _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:  # the parent exited before prctl took effect
            return _EXIT_NOT_EXECUTABLE
        os.setpgid(0, group)
        os.dup2(source, target)
        os.set_inheritable(target, True)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        os.execvp(program[0], program)
    except OSError as error:
        os.write(2, os.fsencode(f"{program[0]}: {error.strerror}\n"))
        return _EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else _EXIT_NOT_EXECUTABLE


def _rename() -> None:
    """Replace the process name and the command line, which pkill(1) and killall(1) match."""
    import ctypes

    with open("/proc/self/comm", "wb") as file:
        file.write(PROCESS_NAME)
    with open("/proc/self/stat", "rb") as file:
        start, end = map(int, file.read().rpartition(b")")[2].split()[45:47])  # arg_start, arg_end
    if start:  # some sandboxes do not reveal the addresses
        ctypes.memmove(start, PROCESS_NAME.ljust(end - start, b"\0"), end - start)


def main() -> None:
    """Start both guardians and the program. See `unisono.sam.driver` for the arguments."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # it may arrive between fork and exec
    supervisor, outer, inner, source, target, group, lease_end, grace = map(int, sys.argv[1:9])
    for descriptor in (supervisor, outer, inner, source):
        os.set_inheritable(descriptor, False)
    with suppress(OSError):  # /proc may be read-only
        _rename()
    become_subreaper()
    outer_pidfd = _call_libc("syscall", _SYS_PIDFD_OPEN, os.getpid(), 0)
    if child := os.fork():
        os.close(inner)
        os.close(source)
        with suppress(OSError):  # leave the session too, which a group leader cannot do
            os.setpgid(child, child)
            os.setpgid(0, child)
            os.setsid()
        _Guardian(outer, lease_end, grace, is_inner=False).guard(child, [supervisor])
        return
    os.close(outer)
    os.setpgid(0, 0)
    become_subreaper()
    guardian, parent = _Guardian(inner, lease_end, grace, is_inner=True), os.getpid()
    if guardian.may_start():
        if not (child := os.fork()):
            os._exit(_execute(sys.argv[9:], parent, group, source, target))
        os.close(source)
        guardian.guard(child, [supervisor, outer_pidfd])


if __name__ == "__main__":
    main()
    os._exit(0)  # the supervisor is waiting, and there is nothing to clean up
