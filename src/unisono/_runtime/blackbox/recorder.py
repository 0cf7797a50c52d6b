"""The blackbox recorder: a ring buffer of recent events in memory that outlives the process.

The recorder never reads the shared memory and keeps the write position private. Recording never
raises or blocks. On a fatal signal no Python code can run, so faulthandler writes its report into
the space after the cells. See libqb's lib/log_blackbox.c for the original.

Never record payloads or keys: only log events and text that may appear in the log.
"""

import faulthandler
import os
import struct
import time
from collections.abc import Callable, Container
from typing import Final, NamedTuple, Protocol, TypeAlias

from unisono._base.errors import UsageError
from unisono._base.limits import BLACKBOX_CELLS_MAX
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._linux import forks
from unisono._linux.process_identity import boot_id, start_ticks
from unisono._linux.sealed_memory import SealedMemory
from unisono._runtime.blackbox.wire.dump_file import CELL_BYTES
from unisono._runtime.blackbox.wire.ring import (
    CELL_LAYOUT,
    EVENT_CELL,
    EVENT_LAYOUT,
    HEADER_BYTES,
    KIND_SKIP,
    TEXT_CELLS_MAX,
    BlackboxRecord,
    RingHeader,
    encode_header,
    encode_record,
)
from unisono._runtime.limits import BLACKBOX_CELLS, BLACKBOX_LAST_WORDS_BYTES

Listener: TypeAlias = Callable[[Log], None]
_NOWHERE: Final = memoryview(bytearray())
"""An empty buffer that makes every write fail while the recorder is closed."""


class BlackboxWriter(Protocol):
    """The fast path for recording an event."""

    def __call__(self, event: int, a: int = 0, b: int = 0, /) -> None:
        """Record a log event that has no text."""
        ...


class _RingWriter(NamedTuple):
    """Closures that share the ring buffer's write position."""

    on_log: BlackboxWriter
    shortcut: Callable[[dict[LogEvent, int], Container[LogEvent], Callable[[Log], None]], Listener]
    use: Callable[[memoryview], None]
    """Switches to a new buffer and restarts at its first cell."""
    where: Callable[[], tuple[int, int]]
    """Returns the offset and sequence number of the next cell."""
    move: Callable[[int, int], None]
    """Sets the offset and sequence number of the next cell, wrapping at the end of the buffer."""


def _make_pen(end: int, write: Callable[[BlackboxRecord], None]) -> _RingWriter:
    """Create a ring writer that falls back to `write` for events that do not fit in one cell.

    The closures and the duplicated lines are deliberate. Attribute lookups and an extra call would
    make each event 50% slower, and the daemon records one on every token visit.
    """
    pack, now, refused = EVENT_LAYOUT.pack_into, time.monotonic_ns, struct.error
    last = end - CELL_BYTES
    view, at, number = _NOWHERE, HEADER_BYTES, 0

    def on_log(event: int, a: int = 0, b: int = 0, /) -> None:
        nonlocal at, number
        try:
            pack(view, at, number, now(), b, a, event, EVENT_CELL, number)
        except refused:  # the recorder is closed, or a value is out of range
            write(BlackboxRecord(0, 0, event, a, b))
            return
        number += 1
        at = at + CELL_BYTES if at < last else HEADER_BYTES

    def shortcut(
        counts: dict[LogEvent, int], told: Container[LogEvent], tell: Callable[[Log], None]
    ) -> Listener:
        def listener(entry: Log) -> None:
            nonlocal at, number
            kind = entry.event
            counts[kind] += 1
            if entry.text or kind in told:
                tell(entry)
                return
            try:
                pack(view, at, number, now(), entry.b, entry.a, kind, EVENT_CELL, number)
            except refused:
                write(BlackboxRecord(0, 0, kind, entry.a, entry.b))
                return
            number += 1
            at = at + CELL_BYTES if at < last else HEADER_BYTES

        return listener

    def use(fresh: memoryview) -> None:
        nonlocal view, at, number
        view, at, number = fresh, HEADER_BYTES, 0

    def where() -> tuple[int, int]:
        return at, number

    def move(to: int, next_client_id: int) -> None:
        nonlocal at, number
        at, number = HEADER_BYTES if to == end else to, next_client_id

    return _RingWriter(on_log, shortcut, use, where, move)


class Blackbox:
    """A ring buffer in sealed memory. It is closed until `open`, and in forked children."""

    __slots__ = (
        "__weakref__", "_announce", "_catches", "_cells", "_end", "_memory", "_node_id", "_pen",
        "missed", "on_log",
    )  # fmt: skip

    def __init__(
        self,
        node_id: int,
        *,
        cells: int = BLACKBOX_CELLS,
        announce: Callable[[Log], None] = lambda _marked: None,
    ) -> None:
        """Create a closed recorder. `report` is called when recording fails or resumes."""
        if not TEXT_CELLS_MAX <= cells <= BLACKBOX_CELLS_MAX:
            raise UsageError(
                f"invalid blackbox size of {cells} cells: expected {TEXT_CELLS_MAX} to "
                f"{BLACKBOX_CELLS_MAX}"
            )
        self._node_id = node_id
        self._cells = cells
        self._end = HEADER_BYTES + cells * CELL_BYTES
        self._announce = announce
        self._memory: SealedMemory | None = None
        self._pen = _make_pen(self._end, self._write)
        self.on_log = self._pen.on_log
        """The fast path for recording an event that has two integer fields and no text."""
        self._catches = False
        self.missed = 0
        """The number of records dropped because the recorder was closed."""

    def open(self) -> bool:
        """Allocate the memory and start recording. On failure, report it and return False.

        Call this after daemonising, because forking closes the recorder in the child.
        """
        if self._memory is not None:
            return True
        try:
            memory = SealedMemory("unisono-blackbox", self.ring_bytes)
        except OSError as error:
            self._announce(Log(LogEvent.RECORDER_FAILED, error.errno or 0, 0, str(error.strerror)))
            return False
        memory.view[:HEADER_BYTES] = encode_header(self._header())
        self._memory = memory
        self._pen.use(memory.view)
        forks.watch(self)  # parent and child would overwrite each other's records
        if self.missed:
            self._announce(Log(LogEvent.RECORDER_RESUMED, self.missed, 0, ""))
        return True

    def catch_fatal_signals(self) -> None:
        """Make fatal signals such as SIGSEGV write their name and a traceback after the cells.

        This redirects the process-wide fault handler until `close`. Forked children are not
        affected.
        """
        if self._memory is None:
            return
        # The size is sealed, so an oversized report fails to write instead of blocking.
        os.lseek(self._memory.descriptor, self._end, os.SEEK_SET)
        faulthandler.enable(self._memory.descriptor, all_threads=False)
        self._catches = True

    def disown(self) -> None:
        """Stop recording in a forked child, which shares the memory with its parent."""
        self.close()

    def close(self) -> None:
        """Stop recording. The crash dumper keeps its own reference to the memory."""
        if self._catches:  # before the descriptor number can be reused
            faulthandler.disable()
            self._catches = False
        self._pen.use(_NOWHERE)
        memory, self._memory = self._memory, None
        if memory is not None:
            memory.close()

    @property
    def descriptor(self) -> int:
        """The descriptor of the shared memory, for the crash dumper, or -1 if closed."""
        return -1 if self._memory is None else self._memory.descriptor

    @property
    def ring_bytes(self) -> int:
        """The total size of the header, the cells and the fault report area."""
        return self._end + BLACKBOX_LAST_WORDS_BYTES

    def shortcut(
        self, counts: dict[LogEvent, int], told: Container[LogEvent], tell: Callable[[Log], None]
    ) -> Listener:
        """Return a listener that counts and records an event in a single call.

        Events that have text or are in `logged` are counted and then passed to `slow_path`.
        """
        return self._pen.shortcut(counts, told, tell)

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
        if self._memory is None:
            self.missed += 1
            return
        now = time.monotonic_ns()
        at, number = self._pen.where()
        data = encode_record(number, now, record)
        if at + len(data) > self._end:
            at, number = self._skip_to_start(at, number, now)
            data = encode_record(number, now, record)
        view = self._memory.view
        # Write the first cell last, so that it is only valid once the whole record is there.
        view[at : at + CELL_BYTES] = _EMPTY_CELL
        view[at + CELL_BYTES : at + len(data)] = data[CELL_BYTES:]
        view[at : at + CELL_BYTES] = data[:CELL_BYTES]
        self._pen.move(at + len(data), number + len(data) // CELL_BYTES)

    def _skip_to_start(self, at: int, number: int, now: int) -> tuple[int, int]:
        """Mark the rest of the buffer as skipped, and return the next offset and number."""
        assert self._memory is not None
        left = (self._end - at) // CELL_BYTES
        fields = (number, now, 0, 0, 0, KIND_SKIP, left, number)
        CELL_LAYOUT.pack_into(self._memory.view, at, *fields)
        return HEADER_BYTES, number + left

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


_EMPTY_CELL: Final = bytes(CELL_BYTES)
