"""The crash dumper process, which writes a dump on request or when the daemon dies.

It receives the commands `end` and `dump` over a socket. It responds to `dump` with `made NAME` and
then `rendered NAME`, or with `failed REASON`. It watches the daemon through a pidfd, and writes a
dump and exits if the daemon exits without sending `end`. Corosync instead writes its dump from
inside the crashing process (corosync_segv_handler in exec/main.c).

The dumper of unisonod also has the history, and writes saves (see `SaveWriter`). It responds to
`save LOSS_TIME` with `saved [NAME]` or `unsaved REASON`. It saves without being asked if the daemon
dies, or falls silent after its first `alive`.

The libqb version of a dump is written after the native one and never replaces it. The process holds
only the null device, the recorders, the socket, the pidfd and the dump directory open. It imports
everything at the start, because an upgrade may replace the modules while it runs.
"""

import errno
import os
import select
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from unisono._base.errors import WireError
from unisono.blackbox.dump import (
    CELL_BYTES,
    DIED,
    PRIORITIES,
    REQUESTED,
    RING_HEADER_BYTES,
    TEXT_CELLS_MAX,
    Entry,
    decode_dump,
    decode_fault_report,
    decode_header,
    encode_dump,
    format_crash,
    format_record,
    format_records,
    next_cell_number,
    read_newest,
)
from unisono.blackbox.dump_directory import (
    SUBDIRECTORY,
    Save,
    SaveKind,
    incarnation_of,
    list_saves,
    prune_dumps,
    remove_temporary_files,
    select_retained,
    write_dump,
    write_file,
    write_libqb_copy,
)
from unisono.blackbox.libqb import encode_libqb
from unisono.blackbox.limits import (
    BLACKBOX_FOR_LIBQB_BYTES_MAX,
    BLACKBOX_INCIDENT_SECONDS,
    BLACKBOX_SAVE_BYTES_MAX,
    BLACKBOX_STALL_SECONDS,
    FAULT_REPORT_BYTES,
)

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
SAVE_TRACE_CELLS: Final = 1_000
"""The number of cells that are taken from the main recorder."""
FREE_BYTES_MIN: Final = 256 * 1024
"""The space that a save leaves for the daemon's state files."""
_UNUSABLE_BYTES_MAX: Final = 16 * 1024 * 1024
"""The free space that ext4 withholds even from root."""
_INCIDENT_NS: Final = BLACKBOX_INCIDENT_SECONDS * 1_000_000_000
_DIRECTORY_MODE: Final = 0o755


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


def _open_saves() -> "SaveWriter | None":
    if not os.path.sameopenfile(RING, HISTORY):
        with suppress(WireError):
            return SaveWriter(RING, HISTORY, DIRECTORY)
    os.close(HISTORY)
    return None


def _serve(ring_bytes: int, renderer: "Renderer", saves: "SaveWriter | None") -> bool:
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


def _handle_dump_request(ring_bytes: int, renderer: "Renderer") -> None:
    try:
        ring = _read_consistent(ring_bytes)
        name, dump = _write(REQUESTED, ring, _clocks())
    except OSError as error:
        _respond(RESPONSE_FAILED + str(error.strerror))
    else:
        _respond(RESPONSE_WRITTEN + name)
        renderer.start(name, dump)


def _handle_save_request(saves: "SaveWriter", loss_at: int) -> None:
    try:
        save = saves.save(loss_at)
    except OSError as error:
        _respond(RESPONSE_UNSAVED + str(error.strerror))
    except WireError as error:
        _respond(RESPONSE_UNSAVED + str(error))
    else:
        _respond(RESPONSE_SAVED + (save.name if save.kind is SaveKind.ONSET else ""))


def _handle_stall(saves: "SaveWriter") -> None:
    text = "The daemon has stopped responding: it is paused, blocked or starved of CPU"
    with suppress(OSError, WireError):  # if the daemon resumes, it requests a save of its own
        saves.save(time.monotonic_ns(), [remark("warning", text)])


def _handle_death(ring: bytes, clocks: tuple[int, int], saves: "SaveWriter | None") -> None:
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


def _respond(text: str) -> None:
    with suppress(OSError):
        os.write(SOCKET, text.encode()[:MESSAGE_BYTES_MAX])


def _clocks() -> tuple[int, int]:
    return time.monotonic_ns(), time.time_ns()


# -- Writing dumps ---------------------------------------------------------------------------------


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


# -- Writing saves ---------------------------------------------------------------------------------


class SaveWriter:
    """The writer of one daemon's saves, given descriptors of its recorders and state directory.

    A save holds the history from a minute before the loss, followed by the newest records of the
    main recorder. It races against a fencing, so its cost must not depend on the size of that
    recorder.
    """

    def __init__(self, ring: int, history: int, state_dir: int) -> None:
        self._read_ring = partial(os.pread, ring)
        self._read_history = partial(os.pread, history)
        self._state_dir = state_dir
        header = decode_header(self._read_history(RING_HEADER_BYTES, 0))
        self._process = header.boot_id.hex(), incarnation_of(header.pid, header.start_ticks)
        self._history_cells = header.cells
        self._incident_end = 0

    def save(self, loss_at: int, trailer: Sequence[Entry] = ()) -> Save:
        """Durably write a save for the loss at the monotonic time `loss_at`, and prune older ones.

        Raises:
            OSError: If it cannot be written. No save is removed in that case.
            WireError: If the header of a recorder has been overwritten.
        """
        if not trailer and time.monotonic_ns() >= loss_at + _INCIDENT_NS:
            trailer = [remark("notice", "Still running a minute later; nothing further is saved")]
        unix_ms = (trailer[-1].when_ns if trailer else time.time_ns()) // 1_000_000
        entries = [*self._read_entries(loss_at - _INCIDENT_NS), *trailer]
        while len(data := encode_libqb(entries)) > BLACKBOX_SAVE_BYTES_MAX:
            del entries[: len(entries) // 4]
        kind = SaveKind.UPDATE if loss_at < self._incident_end else SaveKind.ONSET
        save = self._store(data, unix_ms, kind)
        self._incident_end = max(self._incident_end, loss_at + _INCIDENT_NS)
        return save

    def mark_stopped(self) -> None:
        """Record an orderly exit in the name of the daemon's last save, if there is one."""
        with suppress(OSError), self._open_directory() as directory:
            for save in [item for item in list_saves(directory) if self._is_ours(item)][-1:]:
                name = save._replace(kind=SaveKind.STOPPED).name
                os.rename(save.name, name, src_dir_fd=directory, dst_dir_fd=directory)

    def _is_ours(self, save: Save) -> bool:
        return save.process == self._process

    def _read_entries(self, since: int) -> list[Entry]:
        # An event is written to the main recorder first, so this split duplicates none.
        trace = read_newest(self._read_ring, SAVE_TRACE_CELLS, since)
        history = read_newest(self._read_history, self._history_cells, since)
        if trace:
            history = [record for record in history if record.monotonic_ns < trace[0].monotonic_ns]
        offset = time.time_ns() - time.monotonic_ns()
        return [format_record(item, max(0, item.monotonic_ns + offset)) for item in history + trace]

    def _store(self, data: bytes, unix_ms: int, kind: SaveKind) -> Save:
        if not _has_space(self._state_dir, len(data) + FREE_BYTES_MIN):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        with suppress(FileExistsError):
            os.mkdir(SUBDIRECTORY, _DIRECTORY_MODE, dir_fd=self._state_dir)
        with self._open_directory() as directory:
            saves = list_saves(directory)
            save = Save(saves[-1].number + 1 if saves else 1, unix_ms, *self._process, kind)
            try:
                write_file(directory, save.name, data)
                os.fsync(self._state_dir)
            except OSError:
                with suppress(OSError):  # or else each retry after a failed sync would add a file
                    os.unlink(save.name, dir_fd=directory)
                raise
            for outdated in set(saves).difference(select_retained([*saves, save])):
                with suppress(OSError):
                    os.unlink(outdated.name, dir_fd=directory)
            remove_temporary_files(directory)
        return save

    @contextmanager
    def _open_directory(self) -> Iterator[int]:
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
        directory = os.open(SUBDIRECTORY, flags, dir_fd=self._state_dir)
        try:
            yield directory
        finally:
            os.close(directory)


def remark(priority: str, text: str) -> Entry:
    """Return an entry in which the dumper states what it has just observed."""
    return Entry(time.time_ns(), PRIORITIES.index(priority), "dumper", 0, 0, text)


def _has_space(directory: int, size: int) -> bool:
    space = os.statvfs(directory)
    available = space.f_bavail * space.f_frsize
    if os.geteuid() == 0:
        available = max(available, space.f_bfree * space.f_frsize - _UNUSABLE_BYTES_MAX)
    return available >= size or not space.f_blocks  # not every file system reports a size
