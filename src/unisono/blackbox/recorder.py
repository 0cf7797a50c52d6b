"""The blackbox recorder: a ring buffer of recent events in memory that outlives the process.

The recorder never reads the shared memory and keeps the write position private. Recording never
raises or blocks. On a fatal signal no Python code can run, so faulthandler writes its report into
the space after the cells. See libqb's lib/log_blackbox.c for the original.

A busy ring overwrites the main recorder within seconds. `History`, a second, small recorder for the
events that explain an outage, omits routine events and rate-limits each of the others, so that it
still covers the last minute.

Never record payloads or keys: only log events and text that may appear in the log.
"""

from __future__ import annotations

import faulthandler
import fcntl
import mmap
import os
import struct
import time
from collections.abc import Callable, Container
from typing import Final, NamedTuple, Protocol, TypeAlias

from unisono._base.errors import UsageError
from unisono._base.ids import SECOND
from unisono._base.limits import BLACKBOX_CELLS_MAX
from unisono._base.log_events import LOG_MESSAGES, Level, Log, LogEvent
from unisono._os import forks
from unisono._os.linux.syscalls import (
    F_ADD_SEALS,
    F_SEAL_GROW,
    F_SEAL_SEAL,
    F_SEAL_SHRINK,
    MFD_ALLOW_SEALING,
    MFD_CLOEXEC,
    memfd_create,
)
from unisono._os.process_identity import boot_id, start_ticks
from unisono.blackbox.dump import (
    CELL_BYTES,
    CELL_LAYOUT,
    EVENT_CELL,
    EVENT_LAYOUT,
    KIND_SKIP,
    RING_HEADER_BYTES,
    TEXT_CELLS_MAX,
    BlackboxRecord,
    RingHeader,
    encode_header,
    encode_record,
)
from unisono.blackbox.limits import BLACKBOX_CELLS, FAULT_REPORT_BYTES

SEALS: Final = F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL
HISTORY_CELLS: Final = 8_192
HISTORY_BURST_MAX: Final = 64
"""The number of events of one kind after which only one per second is recorded."""
NOTABLE_EVENTS: Final = frozenset(
    (
        *(event for event, message in LOG_MESSAGES.items() if message.level >= Level.INFO),
        LogEvent.CONSENSUS_TIMEOUT,
        LogEvent.NODE_KILLED,
        LogEvent.NODE_LEAVING,
        LogEvent.PEER_GONE,
        LogEvent.STATE_ENTERED,
        LogEvent.TIMER_LATE,
    )
)
"""The events that belong in the history, whatever the log level is."""
_EMPTY_CELL: Final = bytes(CELL_BYTES)
_CLOSED_BUFFER: Final = memoryview(bytearray())
"""An empty buffer that makes every write fail while the recorder is closed."""
Listener: TypeAlias = Callable[[Log], None]


class Blackbox:
    """A ring buffer in sealed memory. It is closed until `open`, and in forked children."""

    __slots__ = (
        "__weakref__", "_cells", "_end", "_memory", "_node_id", "_owns_fault_handler", "_report",
        "_view", "_writer", "missed", "on_log",
    )  # fmt: skip

    def __init__(
        self,
        node_id: int,
        *,
        cells: int = BLACKBOX_CELLS,
        report: Callable[[Log], None] = lambda _entry: None,
    ) -> None:
        """Create a closed recorder. `report` is called when recording fails or resumes."""
        if not TEXT_CELLS_MAX <= cells <= BLACKBOX_CELLS_MAX:
            raise UsageError(
                f"invalid blackbox size of {cells} cells: expected {TEXT_CELLS_MAX} to "
                f"{BLACKBOX_CELLS_MAX}"
            )
        self._node_id = node_id
        self._cells = cells
        self._end = RING_HEADER_BYTES + cells * CELL_BYTES
        self._report = report
        self._memory: SealedMemory | None = None
        self._view: memoryview | None = None
        self._writer = _make_ring_writer(self._end, self._write)
        self.on_log = self._writer.on_log
        """The fast path for recording an event that has two integer fields and no text."""
        self._owns_fault_handler = False
        self.missed = 0
        """The number of records dropped because the recorder was closed."""

    def open(self) -> bool:
        """Allocate the memory and start recording. On failure, report it and return False.

        Call this after daemonising, because forking closes the recorder in the child.
        """
        forks.check()
        if self._memory is not None:
            return True
        try:
            memory = SealedMemory("unisono-blackbox", self.ring_bytes)
        except OSError as error:
            self._report(Log(LogEvent.RECORDER_FAILED, error.errno or 0, 0, str(error.strerror)))
            return False
        self._memory = memory
        self.record_into(memory.view)
        forks.watch(self)  # parent and child would overwrite each other's records
        if self.missed:
            self._report(Log(LogEvent.RECORDER_RESUMED, self.missed, 0, ""))
        return True

    def record_into(self, view: memoryview) -> None:
        """Start recording in `ring_bytes` of the caller's memory, which needs no `open`."""
        view[:RING_HEADER_BYTES] = encode_header(self._header())
        self._writer.reset(view)
        self._view = view

    def catch_fatal_signals(self) -> None:
        """Make fatal signals such as SIGSEGV write their name and a traceback after the cells.

        This redirects the process-wide fault handler until `close`, or in a forked child until
        `disown`. A child of C code that crashes before its first `forks.check` still writes here:
        the handler runs no Python code, and Linux cannot close a descriptor on fork.
        """
        forks.check()
        if self._memory is None:
            return
        # The size is sealed, so an oversized report fails to write instead of blocking.
        os.lseek(self._memory.descriptor, self._end, os.SEEK_SET)
        faulthandler.enable(self._memory.descriptor, all_threads=False)
        self._owns_fault_handler = True

    def disown(self) -> None:
        """Stop recording in a forked child, which shares the memory with its parent."""
        self.close()

    def close(self) -> None:
        """Stop recording. The crash dumper keeps its own reference to the memory."""
        if self._owns_fault_handler:  # before the descriptor number can be reused
            faulthandler.disable()
            self._owns_fault_handler = False
        self._writer.reset(_CLOSED_BUFFER)
        memory, self._memory, self._view = self._memory, None, None
        if memory is not None:
            memory.close()

    @property
    def descriptor(self) -> int:
        """The descriptor of the shared memory, for the crash dumper, or -1 if closed."""
        forks.check()
        return -1 if self._memory is None else self._memory.descriptor

    @property
    def ring_bytes(self) -> int:
        """The total size of the header, the cells and the fault report area."""
        return self._end + FAULT_REPORT_BYTES

    def fast_listener(
        self,
        counts: dict[LogEvent, int],
        logged: Container[LogEvent],
        slow_path: Callable[[Log], None],
        notable: Container[LogEvent] = (),
    ) -> Listener:
        """Return a listener that counts and records an event in a single call.

        Events that have text or are in `logged` or `notable` are counted and passed to `slow_path`.
        """
        return self._writer.fast_listener(counts, logged, slow_path, notable)

    def record(self, event: int, a: int = 0, b: int = 0, text: str = "") -> None:
        """Record a log event. One with text takes several cells and is slower."""
        if text:
            self._write(BlackboxRecord(0, 0, event, a, b, text=text))
        else:
            self.on_log(event, a, b)

    def log(self, priority: int, function: str, text: str, *, line: int = 0, tag: int = 0) -> None:
        """Record a log line. `priority` is as in syslog(3), with 8 for trace."""
        self._write(BlackboxRecord(0, 0, 0, 0, 0, priority, function, line, tag, text))

    def _write(self, record: BlackboxRecord) -> None:
        forks.check()
        if self._view is None:
            self.missed += 1
            return
        now = time.monotonic_ns()
        offset, number = self._writer.position()
        data = encode_record(number, now, record)
        if offset + len(data) > self._end:
            offset, number = self._skip_to_start(offset, number, now)
            data = encode_record(number, now, record)
        view = self._view
        # Write the first cell last, so that it is only valid once the whole record is there.
        view[offset : offset + CELL_BYTES] = _EMPTY_CELL
        view[offset + CELL_BYTES : offset + len(data)] = data[CELL_BYTES:]
        view[offset : offset + CELL_BYTES] = data[:CELL_BYTES]
        self._writer.seek(offset + len(data), number + len(data) // CELL_BYTES)

    def _skip_to_start(self, offset: int, number: int, now: int) -> tuple[int, int]:
        """Mark the rest of the buffer as skipped, and return the next offset and number."""
        assert self._view is not None
        remaining = (self._end - offset) // CELL_BYTES
        fields = (number, now, 0, 0, 0, KIND_SKIP, remaining, number)
        CELL_LAYOUT.pack_into(self._view, offset, *fields)
        return RING_HEADER_BYTES, number + remaining

    def _header(self) -> RingHeader:
        pid = os.getpid()
        return RingHeader(
            cells=self._cells,
            boot_id=boot_id(),
            pid=pid,
            node_id=self._node_id & 0xFFFFFFFF,
            start_ticks=start_ticks(pid),
            monotonic_ns=time.monotonic_ns(),
            realtime_ns=time.time_ns(),
        )


class History:
    """A recorder with a token bucket for each kind of event, and one for all log lines."""

    __slots__ = ("_full_at", "recorder")

    def __init__(self, node_id: int, report: Callable[[Log], None]) -> None:
        self.recorder = Blackbox(node_id, cells=HISTORY_CELLS, report=report)
        self._full_at: dict[LogEvent | None, int] = {}

    def record(self, entry: Log) -> None:
        """Record one of `NOTABLE_EVENTS`."""
        if self._admit(entry.event):
            self.recorder.record(entry.event, entry.a, entry.b, entry.text)

    def log(self, priority: int, subsystem: str, text: str) -> None:
        """Record a log line."""
        if self._admit(None):
            self.recorder.log(priority, subsystem, text)

    def _admit(self, kind: LogEvent | None) -> bool:
        now = time.monotonic_ns()
        full_at = max(self._full_at.get(kind, now), now) + SECOND
        if full_at > now + HISTORY_BURST_MAX * SECOND:
            return False
        self._full_at[kind] = full_at
        return True


class BlackboxWriter(Protocol):
    """The fast path for recording an event."""

    def __call__(self, event: int, a: int = 0, b: int = 0, /) -> None:
        """Record a log event that has no text."""
        ...


class _RingWriter(NamedTuple):
    """Closures that share the ring buffer's write position."""

    on_log: BlackboxWriter
    fast_listener: Callable[
        [dict[LogEvent, int], Container[LogEvent], Listener, Container[LogEvent]], Listener
    ]
    reset: Callable[[memoryview], None]
    """Switches to a new buffer and restarts at its first cell."""
    position: Callable[[], tuple[int, int]]
    """Returns the offset and sequence number of the next cell."""
    seek: Callable[[int, int], None]
    """Sets the offset and sequence number of the next cell, wrapping at the end of the buffer."""


def _make_ring_writer(end: int, write: Callable[[BlackboxRecord], None]) -> _RingWriter:
    """Create a ring writer that falls back to `write` for events that do not fit in one cell.

    The closures and the duplicated lines are deliberate. Attribute lookups and an extra call would
    make each event 50% slower, and the daemon records one on every token visit.
    """
    pack, now, pack_error = EVENT_LAYOUT.pack_into, time.monotonic_ns, struct.error
    last, is_checked = end - CELL_BYTES, forks.IS_CHECKED
    view, offset, number = _CLOSED_BUFFER, RING_HEADER_BYTES, 0

    def on_log(event: int, a: int = 0, b: int = 0, /) -> None:
        nonlocal offset, number
        if not is_checked[0]:
            forks.check()
        try:
            pack(view, offset, number, now(), b, a, event, EVENT_CELL, number)
        except pack_error:  # the recorder is closed, or a value is out of range
            write(BlackboxRecord(0, 0, event, a, b))
            return
        number += 1
        offset = offset + CELL_BYTES if offset < last else RING_HEADER_BYTES

    def fast_listener(
        counts: dict[LogEvent, int],
        logged: Container[LogEvent],
        slow_path: Listener,
        notable: Container[LogEvent],
    ) -> Listener:
        def listener(entry: Log) -> None:
            nonlocal offset, number
            event_id = entry.event
            counts[event_id] += 1
            if entry.text or event_id in logged or event_id in notable:
                slow_path(entry)
                return
            if not is_checked[0]:
                forks.check()
            try:
                pack(view, offset, number, now(), entry.b, entry.a, event_id, EVENT_CELL, number)
            except pack_error:
                write(BlackboxRecord(0, 0, event_id, entry.a, entry.b))
                return
            number += 1
            offset = offset + CELL_BYTES if offset < last else RING_HEADER_BYTES

        return listener

    def reset(buffer: memoryview) -> None:
        nonlocal view, offset, number
        view, offset, number = buffer, RING_HEADER_BYTES, 0

    def position() -> tuple[int, int]:
        return offset, number

    def seek(next_offset: int, next_number: int) -> None:
        nonlocal offset, number
        offset, number = RING_HEADER_BYTES if next_offset == end else next_offset, next_number

    return _RingWriter(on_log, fast_listener, reset, position, seek)


class SealedMemory:
    """Anonymous shared memory that cannot be resized: a sealed memfd_create(2) file, mapped.

    Unlike libqb's files in /dev/shm, the memory has no name that could collide. All pages are
    allocated up front, so a later write cannot raise SIGBUS.
    """

    __slots__ = ("_mapping", "descriptor", "view")

    def __init__(self, label: str, size: int) -> None:
        """Allocate `size` bytes, or raise OSError. `label` appears only in /proc/PID/fd."""
        self.descriptor = memfd_create(label, MFD_CLOEXEC | MFD_ALLOW_SEALING)
        try:
            os.posix_fallocate(self.descriptor, 0, size)
            fcntl.fcntl(self.descriptor, F_ADD_SEALS, SEALS)
            self._mapping = mmap.mmap(self.descriptor, size, flags=mmap.MAP_SHARED)
        except BaseException:
            os.close(self.descriptor)
            raise
        self.view = memoryview(self._mapping)

    def close(self) -> None:
        """Unmap and close the memory. It persists while other processes have it open."""
        self.view.release()
        self._mapping.close()
        os.close(self.descriptor)
