"""Decoding of Unisono's dump files, whose layout is defined in dump_file.py.

Corruption loses only the affected block of cells; the other blocks are still decoded.
"""

from zlib import crc32

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._runtime.blackbox.wire.dump_file import (
    ABOUT_BYTES,
    ABOUT_LAYOUT,
    BLOCK_BYTES,
    CELL_BYTES,
    CRC_LAYOUT,
    DIED,
    MAGIC,
    REQUESTED,
    VERSION,
)
from unisono._runtime.blackbox.wire.entry import Damage
from unisono._runtime.blackbox.wire.last_words import decode_last_words, fatal_signal
from unisono._runtime.blackbox.wire.ring import (
    HEADER_BYTES,
    BlackboxRecord,
    RingHeader,
    decode_cells,
    decode_header,
)
from unisono._runtime.limits import BLACKBOX_LAST_WORDS_BYTES


@event
class Dump:
    """The decoded contents of a dump file."""

    header: RingHeader
    why: int
    monotonic_ns: int
    realtime_ns: int
    records: list[BlackboxRecord]
    last_words: list[str]
    damage: Damage

    @property
    def signal(self) -> str:
        """The name of the signal that killed the process, or "" if none was recorded."""
        return fatal_signal(self.last_words)

    def when_ns(self, record: BlackboxRecord) -> int:
        """Return a record's wall-clock time, using the clock offset at the time of the dump."""
        return record.monotonic_ns - self.monotonic_ns + self.realtime_ns


def is_dump(data: bytes) -> bool:
    """Return True if `data` starts with the magic bytes of a Unisono dump."""
    return data.startswith(MAGIC)


def decode_dump(data: bytes) -> Dump:
    """Decode the valid parts of a dump. Raises WireError if its 120 header bytes are invalid."""
    if len(data) < ABOUT_BYTES or not is_dump(data):
        raise WireError("not a blackbox dump: the header is missing or has the wrong magic bytes")
    _, version, why, monotonic_ns, realtime_ns, crc = ABOUT_LAYOUT.unpack_from(data)
    if crc32(data[: ABOUT_LAYOUT.size - CRC_LAYOUT.size]) != crc:
        raise WireError("the dump header is damaged (checksum mismatch)")
    if version != VERSION or why not in {DIED, REQUESTED}:
        raise WireError(
            f"unsupported dump version {version} or reason {why}: expected version {VERSION} "
            f"and reason {DIED} or {REQUESTED}"
        )
    header = decode_header(data[ABOUT_BYTES : ABOUT_BYTES + HEADER_BYTES])
    damage = Damage()
    start = ABOUT_BYTES + HEADER_BYTES
    cells_bytes = header.cells * CELL_BYTES
    content = _checked(data[start:], cells_bytes + BLACKBOX_LAST_WORDS_BYTES, damage)
    records = decode_cells(content[:cells_bytes], header.cells, damage)
    last_words = decode_last_words(content[cells_bytes:])
    return Dump(header, why, monotonic_ns, realtime_ns, records, last_words, damage)


def _checked(data: bytes, content_bytes: int, damage: Damage) -> bytes:
    """Return the cells and the fault report, with blocks that fail their checksum zeroed."""
    blocks = -(-content_bytes // BLOCK_BYTES)
    wanted = content_bytes + blocks * CRC_LAYOUT.size
    if len(data) != wanted:
        damage.note(f"expected {wanted} bytes of content and checksums, got {len(data)}")
    content = bytearray(data[:content_bytes].ljust(content_bytes, b"\0"))
    for block in range(blocks):
        start = block * BLOCK_BYTES
        end = min(start + BLOCK_BYTES, content_bytes)
        sum_at = content_bytes + block * CRC_LAYOUT.size
        if data[sum_at : sum_at + CRC_LAYOUT.size] != CRC_LAYOUT.pack(crc32(content[start:end])):
            damage.note(f"block {block} of {blocks} is damaged")
            content[start:end] = bytes(end - start)
    return bytes(content)
