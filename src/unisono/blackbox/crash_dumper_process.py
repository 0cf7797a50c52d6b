"""The crash dumper process, which writes a dump on request or when the daemon dies.

It receives the commands `end` and `dump` over a socket. It responds to `dump` with `made NAME` and
then `rendered NAME`, or with `failed REASON`. It watches the daemon through a pidfd, and writes a
dump and exits if the daemon exits without sending `end`. Corosync instead writes its dump from
inside the crashing process (corosync_segv_handler in exec/main.c).

The dumper of unisonod also has the history, and writes saves (see save_writer.py). It responds to
`save LOSS_TIME` with `saved [NAME]` or `unsaved REASON`. It saves without being asked if the daemon
dies, or falls silent after its first `alive`.

The libqb version of a dump is written after the native one and never replaces it. The process holds
only the null device, the recorders, the socket, the pidfd and the dump directory open. It imports
everything at the start, because an upgrade may replace the modules while it runs.
"""

import os
import select
import signal
import time
from contextlib import suppress
from typing import Final

from unisono._base.errors import WireError
from unisono.blackbox.dump_directory import prune_dumps, write_dump, write_libqb_copy
from unisono.blackbox.formatting import format_crash, format_records
from unisono.blackbox.limits import (
    BLACKBOX_FOR_LIBQB_BYTES_MAX,
    BLACKBOX_STALL_SECONDS,
    FAULT_REPORT_BYTES,
)
from unisono.blackbox.save_directory import SaveKind
from unisono.blackbox.save_writer import SaveWriter, remark
from unisono.blackbox.wire.dump import decode_dump
from unisono.blackbox.wire.dump_file import (
    CELL_BYTES,
    DIED,
    REQUESTED,
    RING_HEADER_BYTES,
    encode_dump,
)
from unisono.blackbox.wire.fault_report import decode_fault_report
from unisono.blackbox.wire.libqb import encode_libqb
from unisono.blackbox.wire.ring import TEXT_CELLS_MAX, next_cell_number

RING: Final = 3
SOCKET: Final = 4
DAEMON: Final = 5
DIRECTORY: Final = 6
HISTORY: Final = 7
"""A duplicate of RING if the daemon has no history."""
_FIRST_UNUSED_FD: Final = 8
COMMAND_END: Final = b"end"
COMMAND_DUMP: Final = b"dump"
COMMAND_SAVE: Final = b"save "
COMMAND_ALIVE: Final = b"alive"
RESPONSE_SAVED: Final = "saved "
"""Followed by the file name if the save is the first of its incident."""
RESPONSE_UNSAVED: Final = "unsaved "
RESPONSE_WRITTEN: Final = "made "
RESPONSE_FAILED: Final = "failed "
RESPONSE_RENDERED: Final = "rendered "
"""Sent once the conversion to libqb's format has finished or was skipped."""
MESSAGE_BYTES_MAX: Final = 512
READ_ATTEMPTS_MAX: Final = 5
NICE: Final = 10
"""The priority of conversions. Saves run at 0, because they race a fencing on a busy host."""
NAME: Final = b"unisono-dumper"


def main() -> None:
    """Serve requests until the daemon exits. The parent has already set up descriptors 3 to 7."""
    os.closerange(_FIRST_UNUSED_FD, os.sysconf("SC_OPEN_MAX"))
    _lower_priority()
    ring_bytes = os.fstat(RING).st_size
    os.set_blocking(SOCKET, False)
    renderer = Renderer()
    saves = _open_saves()
    has_died = _serve(ring_bytes, renderer, saves)
    death_time = _clocks()  # read first, to be as close as possible to the time of death
    renderer.stop()
    if has_died:
        _handle_death(_read(ring_bytes), death_time, saves)
    elif saves:
        saves.mark_stopped()


def _open_saves() -> SaveWriter | None:
    if not os.path.sameopenfile(RING, HISTORY):
        with suppress(WireError):
            return SaveWriter(RING, HISTORY, DIRECTORY)
    os.close(HISTORY)
    return None


def _handle_death(ring: bytes, clocks: tuple[int, int], saves: SaveWriter | None) -> None:
    """Write a dump and a save. The daemon is dead, so errors cannot be reported."""
    written = None
    with suppress(OSError):
        written = _write(DIED, ring, clocks)
    if saves:
        fault_report = decode_fault_report(ring[-FAULT_REPORT_BYTES:])
        with suppress(OSError, WireError):
            saves.save(clocks[0], format_crash(fault_report, clocks[1]))
    if written:
        render(*written)


def _lower_priority() -> None:
    """Leave the working directory, drop to normal priority and set the process name."""
    with suppress(OSError):
        os.chdir("/")
    with suppress(OSError):
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, 0)
    with suppress(OSError):
        comm = os.open("/proc/self/comm", os.O_WRONLY | os.O_CLOEXEC)
        os.write(comm, NAME)
        os.close(comm)


class Renderer:
    """A converter to libqb's format that forks, so that the dumper stays responsive."""

    def __init__(self) -> None:
        self._pid = 0

    def start(self, name: str, dump: bytes) -> None:
        """Start converting a dump, aborting any conversion in progress."""
        self.stop()
        with suppress(OSError):
            self._pid = os.fork()
            if self._pid == 0:
                for descriptor in (RING, DAEMON):
                    os.close(descriptor)
                render(name, dump)
                _respond(RESPONSE_RENDERED + name)
                os._exit(0)

    def stop(self) -> None:
        """Kill and reap the conversion process, if there is one."""
        if self._pid:
            os.kill(self._pid, signal.SIGKILL)  # the PID cannot be reused until it is reaped
            os.waitpid(self._pid, 0)
            self._pid = 0


def render(name: str, dump: bytes) -> None:
    """Write a libqb version next to the dump. Oversized dumps and errors are ignored."""
    if len(dump) > BLACKBOX_FOR_LIBQB_BYTES_MAX:
        return
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, NICE)
    try:
        write_libqb_copy(DIRECTORY, name, encode_libqb(format_records(decode_dump(dump))))
    except Exception:  # noqa: BLE001  # best effort; the native dump already exists
        return


def _serve(ring_bytes: int, renderer: Renderer, saves: SaveWriter | None) -> bool:
    """Execute commands until the daemon exits. Return True if it exited without sending `end`."""
    poll = select.poll()
    poll.register(DAEMON, select.POLLIN)
    poll.register(SOCKET, select.POLLIN)
    timeout_ms = None
    while True:
        ready = dict(poll.poll(timeout_ms))
        # Check for commands first, since the daemon may have sent `end` just before exiting.
        command = _read_command()
        if command == COMMAND_END:
            return False
        if command == COMMAND_DUMP:
            _handle_dump_request(ring_bytes, renderer)
        elif command == COMMAND_ALIVE:
            timeout_ms = BLACKBOX_STALL_SECONDS * 1000
        elif saves and command and command.startswith(COMMAND_SAVE):
            _handle_save_request(saves, int(command.removeprefix(COMMAND_SAVE)))
        elif saves and not ready:
            timeout_ms = None
            _handle_stall(saves)
        elif DAEMON in ready:
            return True
        elif command == b"":  # the socket is closed but the daemon is alive: wait for its exit
            poll.unregister(SOCKET)
            poll.poll()
            return True


def _read_command() -> bytes | None:
    try:
        return os.read(SOCKET, MESSAGE_BYTES_MAX)
    except BlockingIOError:
        return None
    except ConnectionResetError:
        # The daemon closed the socket with a response unread. The kernel reports that once, ahead
        # of any queued command, which may be `end`.
        return _read_command()
    except OSError:
        return b""


def _handle_dump_request(ring_bytes: int, renderer: Renderer) -> None:
    try:
        ring = _read_consistent(ring_bytes)
        name, dump = _write(REQUESTED, ring, _clocks())
    except OSError as error:
        _respond(RESPONSE_FAILED + str(error.strerror))
    else:
        _respond(RESPONSE_WRITTEN + name)
        renderer.start(name, dump)


def _handle_save_request(saves: SaveWriter, loss_at: int) -> None:
    try:
        save = saves.save(loss_at)
    except OSError as error:
        _respond(RESPONSE_UNSAVED + str(error.strerror))
    except WireError as error:
        _respond(RESPONSE_UNSAVED + str(error))
    else:
        _respond(RESPONSE_SAVED + (save.name if save.kind is SaveKind.ONSET else ""))


def _handle_stall(saves: SaveWriter) -> None:
    text = "The daemon has stopped responding: it is paused, blocked or starved of CPU"
    with suppress(OSError, WireError):  # if the daemon resumes, it requests a save of its own
        saves.save(time.monotonic_ns(), [remark("warning", text)])


def _respond(text: str) -> None:
    with suppress(OSError):
        os.write(SOCKET, text.encode()[:MESSAGE_BYTES_MAX])


def _clocks() -> tuple[int, int]:
    return time.monotonic_ns(), time.time_ns()


def _write(reason: int, ring: bytes, clocks: tuple[int, int]) -> tuple[str, bytes]:
    dump = encode_dump(ring, reason, *clocks)
    name = write_dump(DIRECTORY, dump)
    prune_dumps(DIRECTORY, name)
    return name, dump


def _read(ring_bytes: int) -> bytes:
    parts = []
    offset = 0
    while offset < ring_bytes:
        part = os.pread(RING, ring_bytes - offset, offset)
        if not part:
            break
        parts.append(part)
        offset += len(part)
    return b"".join(parts)


def _read_consistent(ring_bytes: int) -> bytes:
    """Return a snapshot of a ring buffer that is in use, retrying if over a quarter is lost."""
    count = (ring_bytes - RING_HEADER_BYTES - FAULT_REPORT_BYTES) // CELL_BYTES
    best, least_lost = b"", count
    for _ in range(READ_ATTEMPTS_MAX):
        snapshot, lost = _take_snapshot(ring_bytes, count)
        if lost <= least_lost:
            best, least_lost = snapshot, lost
        if lost <= count // 4:
            break
    return best


def _take_snapshot(ring_bytes: int, count: int) -> tuple[bytes, int]:
    """Return a copy of a ring of `count` cells that has no gaps, and the number of cells lost.

    As with a seqlock, the writer's position is sampled before and after the copy. The cells between
    the two positions are zeroed, because the writer may have overtaken the reader there.
    """
    before, copy, after = (_read(ring_bytes) for _ in range(3))
    if copy == after:
        return copy, 0
    first = next_cell_number(before[RING_HEADER_BYTES:], count)
    # A record that is still being written does not show in the position yet.
    end = next_cell_number(after[RING_HEADER_BYTES:], count) + TEXT_CELLS_MAX
    lost = range(first, end)[:count]
    snapshot = bytearray(copy)
    for number in lost:
        offset = RING_HEADER_BYTES + number % count * CELL_BYTES
        snapshot[offset : offset + CELL_BYTES] = bytes(CELL_BYTES)
    return bytes(snapshot), len(lost)
