"""The layout of a dump file: a preamble, a copy of the ring buffer, and checksums.

This is version 1, little-endian. Each block of 128 cells has its own CRC32, so corruption loses
only that block. libqb's qb_log_blackbox_write_to_file writes no checksums.

Keep the imports minimal: the crash dumper loads this module and then idles for months.
"""

from struct import Struct
from typing import Final
from zlib import crc32

MAGIC: Final = b"UNIDMP\r\n"
VERSION: Final = 1
PREAMBLE_LAYOUT: Final = Struct("<8sIIqqI")
"""Magic, version, reason, monotonic and real time (ns), and a CRC32 of the preceding fields. The
times are those of the dump request, or of the moment when the crash was detected.
"""
assert PREAMBLE_LAYOUT.size == 36
PREAMBLE_BYTES: Final = 40
RING_HEADER_BYTES: Final = 80
"""Size of the ring buffer's header, padded so that the cells start at a multiple of 8."""
CELL_BYTES: Final = 40
BLOCK_CELLS: Final = 128
BLOCK_BYTES: Final = BLOCK_CELLS * CELL_BYTES
CRC_LAYOUT: Final = Struct("<I")

DIED: Final = 1
"""Dump reason: the process exited without notifying its crash dumper."""
REQUESTED: Final = 2
"""Dump reason: the dump was requested while the process was running."""


def encode_dump(ring: bytes, reason: int, monotonic_ns: int, realtime_ns: int) -> bytes:
    """Return a dump file for the raw contents of a ring buffer, without validating them."""
    fields = PREAMBLE_LAYOUT.pack(MAGIC, VERSION, reason, monotonic_ns, realtime_ns, 0)
    fields = fields[: -CRC_LAYOUT.size]
    preamble = (fields + CRC_LAYOUT.pack(crc32(fields))).ljust(PREAMBLE_BYTES, b"\0")
    view = memoryview(ring)
    checksums = (
        CRC_LAYOUT.pack(crc32(view[offset : offset + BLOCK_BYTES]))
        for offset in range(RING_HEADER_BYTES, len(ring), BLOCK_BYTES)
    )
    return b"".join((preamble, ring, *checksums))
