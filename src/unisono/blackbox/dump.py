"""The formats of the recorder's ring buffer and of its dumps, both version 1 and little-endian.

The ring buffer consists of a header, 40-byte cells and an area for a fault report. Unlike in
libqb's lib/ringbuffer.c, the shared memory holds no indexes. Each cell instead stores its sequence
number in its first and last field, and cell n is at index n modulo the number of cells. A torn,
stale or misplaced cell is therefore detectable.

A dump file consists of a preamble, a copy of the ring buffer, and checksums. Each block of 128
cells has its own CRC32, so corruption loses only that block. libqb's qb_log_blackbox_write_to_file
writes no checksums; the module `libqb` handles its format, and shares `Entry` and `DamageReport`.

Decoders never trust an index or length found in a dump. They return the valid parts along with a
report of the damage, and raise WireError only if the dump is unreadable as a whole.

Keep the imports minimal: the crash dumper loads this module and then idles for months.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from functools import lru_cache
from struct import Struct
from typing import Final
from zlib import crc32

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.limits import BLACKBOX_CELLS_MAX
from unisono._base.log_events import LOG_MESSAGES, Level, LogEvent
from unisono.blackbox.limits import (
    BLACKBOX_DEFECTS_MAX,
    BLACKBOX_NAME_BYTES_MAX,
    BLACKBOX_TEXT_BYTES_MAX,
    FAULT_REPORT_BYTES,
    FAULT_REPORT_LINES_MAX,
)

VERSION: Final = 1
CRC_LAYOUT: Final = Struct("<I")
RING_MAGIC: Final = b"UNIFLT\r\n"
RING_HEADER_BYTES: Final = 80
"""Size of the ring buffer's header, padded so that the cells start at a multiple of 8."""
CELL_BYTES: Final = 40
KIND_EVENT: Final = 1
"""A single cell that holds a log event and its two integer fields."""
KIND_TEXT: Final = 2
"""A multi-cell record. The first cell holds the checksum and length of the body."""
KIND_SKIP: Final = 3
"""Padding to the end of the buffer, where a multi-cell record did not fit."""
# The trailing number is written last and is zero until then, so a process that dies mid-write
# leaves an invalid cell. This check is free, whereas a CRC would make recording 50% slower.
CELL_LAYOUT: Final = Struct("<QQQIHBBQ")
"""Sequence number, monotonic time (ns), b, a, log event, kind, cell count, sequence number."""
EVENT_LAYOUT: Final = Struct("<QQQIHHQ")
"""CELL_LAYOUT with kind and cell count merged into EVENT_CELL, to pack one argument fewer."""
EVENT_CELL: Final = KIND_EVENT | 1 << 8
CONTINUATION_LAYOUT: Final = Struct("<Q32s")
"""A continuation cell: its sequence number with CONTINUED set, and a chunk of the body. Text never
occupies the start of a cell, so it cannot be crafted to look like a record.
"""
CHUNK_BYTES: Final = 32
CONTINUED: Final = 1 << 63
HEADER_LAYOUT: Final = Struct("<8sIIII16sIIQqqI")
"""Magic, version, cell count, cell size, fault report size, boot ID, PID, node ID, process start
time (ticks since boot), monotonic and real time (ns), and a CRC32 of the preceding fields.
"""
RECORD_LAYOUT: Final = Struct("<16s16sIIBB")
"""The fields a and b (signed, 128 bits), line, tag, priority and length of the function name. The
name and the text follow.
"""
assert CELL_LAYOUT.size == EVENT_LAYOUT.size == CONTINUATION_LAYOUT.size == CELL_BYTES
assert HEADER_LAYOUT.size == 76
assert RECORD_LAYOUT.size == 42
_WIDE_BYTES: Final = 16
_WIDE_MAX: Final = (1 << 127) - 1
TEXT_CELLS_MAX: Final = 1 + -(
    -(RECORD_LAYOUT.size + BLACKBOX_NAME_BYTES_MAX + BLACKBOX_TEXT_BYTES_MAX) // CHUNK_BYTES
)
"""The number of cells that the largest record occupies."""
assert TEXT_CELLS_MAX < 256
EVENT_PRIORITY: Final = 255
"""The priority value that marks a record as a log event, whose level comes from LOG_MESSAGES."""
DUMP_MAGIC: Final = b"UNIDMP\r\n"
PREAMBLE_LAYOUT: Final = Struct("<8sIIqqI")
"""Magic, version, reason, monotonic and real time (ns), and a CRC32 of the preceding fields. The
times are those of the dump request, or of the moment when the crash was detected.
"""
assert PREAMBLE_LAYOUT.size == 36
PREAMBLE_BYTES: Final = 40
BLOCK_CELLS: Final = 128
BLOCK_BYTES: Final = BLOCK_CELLS * CELL_BYTES
DIED: Final = 1
"""Dump reason: the process exited without notifying its crash dumper."""
REQUESTED: Final = 2
"""Dump reason: the dump was requested while the process was running."""
PRIORITIES: Final = (
    "emerg", "alert", "crit", "error", "warning", "notice", "info", "debug", "trace",
)  # fmt: skip
"""libqb's priority names, indexed by priority."""
TRACE: Final = 8
CRIT: Final = 2
PRIORITY_OF_LEVEL: Final = {
    Level.CRIT: 2,
    Level.ERROR: 3,
    Level.WARNING: 4,
    Level.NOTICE: 5,
    Level.INFO: 6,
    Level.DEBUG: 7,
    Level.TRACE: TRACE,
}
"""The syslog(3) priority of each log level, with trace below debug."""
FATAL_SIGNAL: Final = "fatal_signal"
ENDED: Final = "ended"
NO_SIGNAL_MESSAGE: Final = (
    "Process died without a recorded signal (probably SIGKILL or out of memory)"
)
_EVENTS_PER_TAG: Final = 100
_EVENTS: Final = {int(event): event for event in LogEvent}
_FAULT_PREFIX: Final = "Fatal Python error: "
_FAULT_SIGNALS: Final = {
    "Segmentation fault": "SIGSEGV",
    "Bus error": "SIGBUS",
    "Aborted": "SIGABRT",
    "Illegal instruction": "SIGILL",
    "Floating point exception": "SIGFPE",
    "Floating-point exception": "SIGFPE",  # the spelling in newer Pythons
}
_Cell = tuple[int, int, int, int, int, int, int, int]


@event
class RingHeader:
    """The size of a ring buffer, the process that owns it, and reference times for its clock."""

    cells: int
    boot_id: bytes
    pid: int
    node_id: int
    start_ticks: int
    monotonic_ns: int
    realtime_ns: int


@event
class BlackboxRecord:
    """A log event or log line in the ring buffer. Only log lines have a priority and function."""

    number: int
    monotonic_ns: int
    event: int
    a: int
    b: int
    priority: int = EVENT_PRIORITY
    function: str = ""
    line: int = 0
    tag: int = 0
    text: str = ""


@event
class Entry:
    """One line of a dump. `when_ns` is Unix time; `priority` is as in syslog(3), 8 for trace.

    It mirrors struct qb_log_callsite in libqb's include/qb/qblog.h.
    """

    when_ns: int
    priority: int
    function: str
    line: int
    tag: int
    text: str


class DamageReport:
    """The defects found in a dump. The first few are described and the rest only counted."""

    __slots__ = ("defects", "omitted")

    def __init__(self) -> None:
        self.defects: list[str] = []
        self.omitted = 0

    def add(self, defect: str) -> None:
        """Record a defect."""
        if len(self.defects) < BLACKBOX_DEFECTS_MAX:
            self.defects.append(defect)
        else:
            self.omitted += 1

    def __bool__(self) -> bool:
        return bool(self.defects)

    def lines(self) -> list[str]:
        """Return one line per defect, followed by the number of omitted ones, if any."""
        more = [f"and {self.omitted} more"] if self.omitted else []
        return [*self.defects, *more]


# -- Dump files ------------------------------------------------------------------------------------


@event
class Dump:
    """The decoded contents of a dump file."""

    header: RingHeader
    reason: int
    monotonic_ns: int
    realtime_ns: int
    records: list[BlackboxRecord]
    fault_report: list[str]
    damage: DamageReport

    @property
    def signal(self) -> str:
        """The name of the signal that killed the process, or "" if none was recorded."""
        return fatal_signal(self.fault_report)

    def when_ns(self, record: BlackboxRecord) -> int:
        """Return a record's wall-clock time, using the clock offset at the time of the dump."""
        return record.monotonic_ns - self.monotonic_ns + self.realtime_ns


def encode_dump(ring: bytes, reason: int, monotonic_ns: int, realtime_ns: int) -> bytes:
    """Return a dump file for the raw contents of a ring buffer, without validating them."""
    fields = PREAMBLE_LAYOUT.pack(DUMP_MAGIC, VERSION, reason, monotonic_ns, realtime_ns, 0)
    fields = fields[: -CRC_LAYOUT.size]
    preamble = (fields + CRC_LAYOUT.pack(crc32(fields))).ljust(PREAMBLE_BYTES, b"\0")
    view = memoryview(ring)
    checksums = (
        CRC_LAYOUT.pack(crc32(view[offset : offset + BLOCK_BYTES]))
        for offset in range(RING_HEADER_BYTES, len(ring), BLOCK_BYTES)
    )
    return b"".join((preamble, ring, *checksums))


def is_dump(data: bytes) -> bool:
    """Return True if `data` starts with the magic bytes of a Unisono dump."""
    return data.startswith(DUMP_MAGIC)


def decode_dump(data: bytes) -> Dump:
    """Decode the valid parts of a dump. Raises WireError if its 120 header bytes are invalid."""
    if len(data) < PREAMBLE_BYTES or not is_dump(data):
        raise WireError("not a blackbox dump: the header is missing or has the wrong magic bytes")
    _, version, reason, monotonic_ns, realtime_ns, crc = PREAMBLE_LAYOUT.unpack_from(data)
    if crc32(data[: PREAMBLE_LAYOUT.size - CRC_LAYOUT.size]) != crc:
        raise WireError("the dump header is damaged (checksum mismatch)")
    if version != VERSION or reason not in {DIED, REQUESTED}:
        raise WireError(
            f"unsupported dump version {version} or reason {reason}: expected version {VERSION} "
            f"and reason {DIED} or {REQUESTED}"
        )
    header = decode_header(data[PREAMBLE_BYTES : PREAMBLE_BYTES + RING_HEADER_BYTES])
    damage = DamageReport()
    start = PREAMBLE_BYTES + RING_HEADER_BYTES
    cells_bytes = header.cells * CELL_BYTES
    content = _verify_blocks(data[start:], cells_bytes + FAULT_REPORT_BYTES, damage)
    records = decode_cells(content[:cells_bytes], header.cells, damage)
    fault_report = decode_fault_report(content[cells_bytes:])
    return Dump(header, reason, monotonic_ns, realtime_ns, records, fault_report, damage)


def _verify_blocks(data: bytes, content_bytes: int, damage: DamageReport) -> bytes:
    """Return the cells and the fault report, with blocks that fail their checksum zeroed."""
    blocks = -(-content_bytes // BLOCK_BYTES)
    expected = content_bytes + blocks * CRC_LAYOUT.size
    if len(data) != expected:
        damage.add(f"expected {expected} bytes of content and checksums, got {len(data)}")
    content = bytearray(data[:content_bytes].ljust(content_bytes, b"\0"))
    for block in range(blocks):
        start = block * BLOCK_BYTES
        end = min(start + BLOCK_BYTES, content_bytes)
        crc_offset = content_bytes + block * CRC_LAYOUT.size
        if data[crc_offset : crc_offset + CRC_LAYOUT.size] != CRC_LAYOUT.pack(
            crc32(content[start:end])
        ):
            damage.add(f"block {block} of {blocks} is damaged")
            content[start:end] = bytes(end - start)
    return bytes(content)


# -- The ring buffer -------------------------------------------------------------------------------


def encode_header(header: RingHeader) -> bytes:
    """Encode the ring buffer header, padded to RING_HEADER_BYTES."""
    fields = (
        RING_MAGIC, VERSION, header.cells, CELL_BYTES, FAULT_REPORT_BYTES,
        header.boot_id, header.pid, header.node_id,
        header.start_ticks, header.monotonic_ns, header.realtime_ns,
    )  # fmt: skip
    body = HEADER_LAYOUT.pack(*fields, 0)[: -CRC_LAYOUT.size]
    return (body + CRC_LAYOUT.pack(crc32(body))).ljust(RING_HEADER_BYTES, b"\0")


def decode_header(data: bytes) -> RingHeader:
    """Decode the ring buffer header. Raises WireError if it is damaged or unsupported."""
    if len(data) < RING_HEADER_BYTES or not data.startswith(RING_MAGIC):
        raise WireError("not a blackbox ring: the header is missing or has the wrong magic bytes")
    _, version, cells, cell_bytes, report_bytes, *rest, crc = HEADER_LAYOUT.unpack_from(data)
    if crc32(data[: HEADER_LAYOUT.size - CRC_LAYOUT.size]) != crc:
        raise WireError("the ring header is damaged (checksum mismatch)")
    if (version, cell_bytes) != (VERSION, CELL_BYTES):
        raise WireError(
            f"unsupported ring version {version} with {cell_bytes}-byte cells: expected "
            f"version {VERSION} with {CELL_BYTES}-byte cells"
        )
    if report_bytes != FAULT_REPORT_BYTES:
        raise WireError(
            f"unsupported fault report size {report_bytes}: expected {FAULT_REPORT_BYTES} bytes"
        )
    if not TEXT_CELLS_MAX <= cells <= BLACKBOX_CELLS_MAX:
        raise WireError(
            f"invalid ring size of {cells} cells: expected {TEXT_CELLS_MAX} to {BLACKBOX_CELLS_MAX}"
        )
    return RingHeader(cells, *rest)


def encode_record(number: int, monotonic_ns: int, record: BlackboxRecord) -> bytes:
    """Encode a multi-cell record that starts at cell `number`, truncating oversized text."""
    function = truncate(record.function, BLACKBOX_NAME_BYTES_MAX)
    body = (
        RECORD_LAYOUT.pack(
            _encode_int128(record.a),
            _encode_int128(record.b),
            record.line & 0xFFFFFFFF,
            record.tag & 0xFFFFFFFF,
            record.priority & 0xFF,
            len(function),
        )
        + function
        + truncate(record.text, BLACKBOX_TEXT_BYTES_MAX)
    )
    cells = 1 + -(-len(body) // CHUNK_BYTES)
    crc = _record_crc(number, monotonic_ns, record.event, body)
    head = CELL_LAYOUT.pack(
        number, monotonic_ns, crc, len(body), record.event, KIND_TEXT, cells, number
    )
    continuations = (
        CONTINUATION_LAYOUT.pack(
            CONTINUED | number + 1 + offset // CHUNK_BYTES, body[offset : offset + CHUNK_BYTES]
        )
        for offset in range(0, len(body), CHUNK_BYTES)
    )
    return head + b"".join(continuations)


def _record_crc(number: int, monotonic_ns: int, event: int, body: bytes) -> int:
    return crc32(body, crc32(b"%d %d %d" % (number, monotonic_ns, event)))


def _encode_int128(value: int) -> bytes:
    bounded = max(-_WIDE_MAX, min(value, _WIDE_MAX))
    return bounded.to_bytes(_WIDE_BYTES, "little", signed=True)


def truncate(text: str, bytes_max: int) -> bytes:
    """Encode as many whole characters as fit."""
    raw = text.encode(errors="replace")
    return raw if len(raw) <= bytes_max else raw[:bytes_max].decode(errors="ignore").encode()


def next_cell_number(cells: bytes, count: int) -> int:
    """Return the sequence number that follows the newest record in a ring of `count` cells."""
    return max((cell[0] + cell[6] for cell in _first_cells(cells, count)), default=0)


def decode_cells(cells: bytes, count: int, damage: DamageReport) -> list[BlackboxRecord]:
    """Return the valid records in a ring of `count` cells, oldest first. Gaps go to `damage`."""
    valid = sorted(_first_cells(cells, count))
    if not valid:
        return []
    oldest = valid[-1][0] + valid[-1][6] - count
    records: list[BlackboxRecord] = []
    expected: int | None = None
    for cell in valid:
        number, length = cell[0], cell[6]
        if number < oldest or (expected is not None and number < expected):
            continue  # left over from the previous lap, or inside a multi-cell record
        record = _decode_record(cell, cells, number % count)
        if record is None and cell[5] != KIND_SKIP:
            continue
        if expected is not None and number > expected:
            damage.add(f"{number - expected} cells are missing before record {number}")
        expected = number + length
        if record is not None:
            records.append(record)
    return records


def read_newest(
    read: Callable[[int, int], bytes], cells_max: int, since_ns: int
) -> list[BlackboxRecord]:
    """Return the records since `since_ns` in the newest cells of a ring that may be in use.

    `read(size, offset)` returns part of the ring. The cells of the current lap precede all others,
    so a binary search finds the write position. A record that is being written is left out.
    """
    count = decode_header(read(RING_HEADER_BYTES, 0)).cells

    def read_cells(index: int, length: int) -> bytes:
        return read(length * CELL_BYTES, RING_HEADER_BYTES + index * CELL_BYTES)

    def lap_at(index: int) -> int:
        number: int = CELL_LAYOUT.unpack(read_cells(index, 1))[0] & ~CONTINUED
        return number // count if number % count == index else -1

    # The first cell is blank while a record is written there, which leaves the previous lap.
    lap = max(lap_at(0), lap_at(1))
    end = bisect_left(range(count), True, 1, key=lambda index: lap_at(index) < lap)
    length = min(cells_max, count)
    wrapped = max(0, length - end)
    cells = read_cells(count - wrapped, wrapped) + read_cells(
        max(0, end - length), length - wrapped
    )
    first = lap * count + end - length
    records = (
        _decode_record(cell, cells, index)
        for index, cell in enumerate(CELL_LAYOUT.iter_unpack(cells))
        if cell[0] == cell[7] == first + index and cell[1] >= since_ns
    )
    return [record for record in records if record is not None]


def _first_cells(cells: bytes, count: int) -> Iterator[_Cell]:
    """Return the cells that are a valid start of a record."""
    return (
        cell
        for index, cell in enumerate(CELL_LAYOUT.iter_unpack(cells[: count * CELL_BYTES]))
        if cell[0] == cell[7] < CONTINUED
        and cell[0] % count == index
        and _is_well_formed(cell, count)
    )


def _is_well_formed(cell: _Cell, count: int) -> bool:
    kind, length = cell[5], cell[6]
    if not 1 <= length <= count - cell[0] % count:
        return False
    return length == 1 if kind == KIND_EVENT else kind in {KIND_TEXT, KIND_SKIP}


def _decode_record(cell: _Cell, cells: bytes, index: int) -> BlackboxRecord | None:
    number, monotonic_ns, b, a, event, kind, length, _ = cell
    if kind == KIND_EVENT:
        return BlackboxRecord(number, monotonic_ns, event, a, b)
    if kind != KIND_TEXT or not RECORD_LAYOUT.size <= a <= (length - 1) * CHUNK_BYTES:
        return None
    first = index + 1
    starts = range(first * CELL_BYTES, (first + length - 1) * CELL_BYTES, CELL_BYTES)
    body = b"".join(
        cells[offset + CELL_BYTES - CHUNK_BYTES : offset + CELL_BYTES] for offset in starts
    )[:a]
    if len(body) != a or _record_crc(number, monotonic_ns, event, body) != b:
        return None
    wide_a, wide_b, line, tag, priority, name_bytes = RECORD_LAYOUT.unpack_from(body)
    name_end = RECORD_LAYOUT.size + name_bytes
    return BlackboxRecord(
        number, monotonic_ns, event,
        int.from_bytes(wide_a, "little", signed=True),
        int.from_bytes(wide_b, "little", signed=True),
        priority,
        body[RECORD_LAYOUT.size : name_end].decode(errors="replace"),
        line, tag,
        body[name_end:].decode(errors="replace"),
    )  # fmt: skip


def decode_fault_report(area: bytes) -> list[str]:
    """Return the non-blank lines of the fault report, up to a fixed maximum.

    faulthandler writes the report after the cells on a fatal signal. The report is ASCII text
    padded with zeros. It contains file and function names but never values. Corosync only logs the
    signal number (corosync_segv_handler in exec/main.c).
    """
    text = area.partition(b"\0")[0].decode("ascii", errors="replace")
    return [line for line in text.split("\n") if line.strip()][:FAULT_REPORT_LINES_MAX]


def fatal_signal(lines: list[str]) -> str:
    """Return the name of the signal in a fault report, or "" if it is not recognised."""
    first = lines[0] if lines else ""
    return (
        _FAULT_SIGNALS.get(first.removeprefix(_FAULT_PREFIX), "")
        if first.startswith(_FAULT_PREFIX)
        else ""
    )


# -- Entries for a human reader --------------------------------------------------------------------


def format_records(dump: Dump) -> list[Entry]:
    """Return a readable entry for each record, oldest first, followed by the cause of any crash.

    Events use the same text as in the log, or show their raw fields if they have no log message. A
    crash dump ends with the fault report, or with a note that there was none.
    """
    entries = [format_record(record, dump.when_ns(record)) for record in dump.records]
    if dump.reason == DIED:
        entries += format_crash(dump.fault_report, dump.realtime_ns)
    return entries


def format_crash(fault_report: list[str], when_ns: int) -> list[Entry]:
    """Return entries describing the crash, timestamped when the dumper detected it."""
    if not fault_report:
        return [Entry(when_ns, CRIT, ENDED, 0, 0, NO_SIGNAL_MESSAGE)]
    return [Entry(when_ns, CRIT, FATAL_SIGNAL, 0, 0, items) for items in fault_report]


def format_record(record: BlackboxRecord, when_ns: int) -> Entry:
    """Return the entry for a record that was made at the Unix time `when_ns`."""
    if record.priority != EVENT_PRIORITY:
        priority = min(record.priority, len(PRIORITIES) - 1)
        return Entry(when_ns, priority, record.function, record.line, record.tag, record.text)
    number, a, b = record.event, record.a, record.b
    name, priority, template, omitted = _describe_event(number)
    if template is None:
        text = f"a={a} b={b}{' ' if record.text else ''}{record.text}"
    else:
        text = template.format(a=a, b=b, text=record.text)
        # The fields that the message omits may help with debugging.
        if items := [f"{field}={value}" for field in omitted if (value := getattr(record, field))]:
            text += f" ({' '.join(items)})"
    return Entry(when_ns, priority, name, number, number // _EVENTS_PER_TAG, text)


@lru_cache(len(_EVENTS))
def _describe_event(number: int) -> tuple[str, int, str | None, list[str]]:
    """Return an event's name and priority, its message if any, and the fields that this omits."""
    if (event := _EVENTS.get(number)) is None:
        return f"mark_{number}", TRACE, None, []
    if (line := LOG_MESSAGES.get(event)) is None:
        return event.name.lower(), TRACE, None, []
    omitted = [field for field in ("a", "b", "text") if f"{{{field}" not in line.text]
    return event.name.lower(), PRIORITY_OF_LEVEL.get(line.level, TRACE), line.text, omitted
