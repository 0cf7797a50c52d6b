"""Decoding of Unisono's dump files, whose layout is defined in dump_file.py.

Corruption loses only the affected block of cells; the other blocks are still decoded.
"""

from zlib import crc32

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono.blackbox.limits import FAULT_REPORT_BYTES
from unisono.blackbox.wire.dump_file import (
    BLOCK_BYTES,
    CELL_BYTES,
    CRC_LAYOUT,
    DIED,
    MAGIC,
    PREAMBLE_BYTES,
    PREAMBLE_LAYOUT,
    REQUESTED,
    VERSION,
)
from unisono.blackbox.wire.entry import DamageReport
from unisono.blackbox.wire.fault_report import decode_fault_report, fatal_signal
from unisono.blackbox.wire.ring import (
    HEADER_BYTES,
    BlackboxRecord,
    RingHeader,
    decode_cells,
    decode_header,
)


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


def is_dump(data: bytes) -> bool:
    """Return True if `data` starts with the magic bytes of a Unisono dump."""
    return data.startswith(MAGIC)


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
    header = decode_header(data[PREAMBLE_BYTES : PREAMBLE_BYTES + HEADER_BYTES])
    damage = DamageReport()
    start = PREAMBLE_BYTES + HEADER_BYTES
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
