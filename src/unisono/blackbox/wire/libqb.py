"""Encoding and decoding of libqb's dump files, compatible with qb-blackbox.

The decoder accepts version 2 (with a marker and nanosecond timestamps) and its predecessor (no
marker, whole seconds), both little-endian and LP64. A corrupt entry is skipped. After a corrupt
chunk, decoding resumes at the next intact one.

See libqb's lib/log_blackbox.c and qb_rb_create_from_file in lib/ringbuffer.c.
"""

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono.blackbox.limits import (
    LIBQB_DUMP_BYTES_MAX,
    LIBQB_ENTRY_BYTES_MAX,
    LIBQB_MESSAGE_BYTES_MAX,
)
from unisono.blackbox.wire.entry import PRIORITIES, DamageReport, Entry
from unisono.blackbox.wire.printf import render

MARKER_LAYOUT: Final = Struct("<5I")
HEADER_LAYOUT: Final = Struct("<5I")
CHUNK_LAYOUT: Final = Struct("<2I")
ENTRY_LAYOUT: Final = Struct("<IIBI")
TIMESPEC_LAYOUT: Final = Struct("<2q")
TIME_LAYOUT: Final = Struct("<q")
LENGTH_LAYOUT: Final = Struct("<I")
assert MARKER_LAYOUT.size == HEADER_LAYOUT.size == 20
assert CHUNK_LAYOUT.size == 8
assert ENTRY_LAYOUT.size == 13

MARKER: Final = MARKER_LAYOUT.pack(0, 0xCCBBCCBB, 0xBBCCBBCC, 2, 0)
"""The prefix of a version 2 dump. Older dumps start with the ring size, which is never 0."""
_RING_VERSION: Final = 1
_MAGIC: Final = LENGTH_LAYOUT.pack(0xA1A1A1A1)
_MASK: Final = 0xFFFFFFFF
_WORD: Final = 4
_PAGE: Final = 4096
_RING_MARGIN_BYTES: Final = 13
"""The margin that libqb adds to a requested size before rounding it up to whole pages."""
_NANOS: Final = 1_000_000_000
_SECONDS_MAX: Final = 1 << 33
_NAME_BYTES_MAX: Final = 128
_TEXT_FORMAT: Final = b"%s\0"


def is_libqb(data: bytes) -> bool:
    """Return True if `data` starts with libqb's marker or with a valid old-style header."""
    if data.startswith(MARKER):
        return True
    if len(data) < HEADER_LAYOUT.size:
        return False
    *fields, checksum = HEADER_LAYOUT.unpack_from(data)
    return bool(fields[0] and fields[3] == _RING_VERSION and sum(fields) & _MASK == checksum)


def decode_libqb(data: bytes) -> tuple[list[Entry], DamageReport]:
    """Return a dump's entries, oldest first, and its defects. Raises WireError if unreadable."""
    if len(data) > LIBQB_DUMP_BYTES_MAX:
        raise WireError(f"dump is too large: {len(data)} bytes (maximum {LIBQB_DUMP_BYTES_MAX})")
    damage = DamageReport()
    entries = []
    has_marker = data.startswith(MARKER)
    for chunk in _chunks(_ring_contents(data, len(MARKER) if has_marker else 0), damage):
        try:
            entries.append(_decode_entry(chunk, TIMESPEC_LAYOUT if has_marker else TIME_LAYOUT))
        except WireError as defect:
            damage.add(f"entry {len(entries)}: {defect}")
    return entries, damage


def _ring_contents(data: bytes, start: int) -> bytes:
    """Return the ring buffer's contents from the read index to the write index."""
    if len(data) < start + HEADER_LAYOUT.size:
        raise WireError(
            f"truncated dump header: expected {start + HEADER_LAYOUT.size} bytes, got {len(data)}"
        )
    words, write, read, version, checksum = HEADER_LAYOUT.unpack_from(data, start)
    if version != _RING_VERSION or (words + write + read + version) & _MASK != checksum:
        raise WireError("the dump header is damaged (wrong version or checksum)")
    if not (write < words and read < words):
        raise WireError(
            f"read index {read} or write index {write} is outside the ring of {words} words"
        )
    ring = data[start + HEADER_LAYOUT.size :]
    if len(ring) != words * _WORD:
        raise WireError(f"wrong ring size: expected {words * _WORD} bytes, got {len(ring)}")
    if read <= write:
        return ring[read * _WORD : write * _WORD]
    return ring[read * _WORD :] + ring[: write * _WORD]


def _chunks(contents: bytes, damage: DamageReport) -> Iterator[bytes]:
    offset, end = 0, len(contents)
    while offset < end:
        if length := _chunk_bytes(contents, offset):
            yield contents[offset + CHUNK_LAYOUT.size : offset + CHUNK_LAYOUT.size + length]
            offset += _padded(CHUNK_LAYOUT.size + length)
            continue
        damage.add(f"no entry begins at byte {offset} of {end}")
        offset = _next_chunk(contents, offset + _WORD)


def _chunk_bytes(contents: bytes, offset: int) -> int:
    """Return the length of the chunk at `offset`, or 0 if no valid chunk starts there."""
    if (
        offset + CHUNK_LAYOUT.size > len(contents)
        or contents[offset + _WORD : offset + 2 * _WORD] != _MAGIC
    ):
        return 0
    length = int(LENGTH_LAYOUT.unpack_from(contents, offset)[0])
    fits = offset + CHUNK_LAYOUT.size + length <= len(contents)
    return length if length <= LIBQB_ENTRY_BYTES_MAX and fits else 0


def _next_chunk(contents: bytes, offset: int) -> int:
    """Return the offset of the first valid chunk at or after `offset`, or the data's length."""
    while (found := contents.find(_MAGIC, offset + _WORD)) >= 0:
        start = found - _WORD
        if start % _WORD == 0 and _chunk_bytes(contents, start):
            return start
        offset = found - _WORD + 1
    return len(contents)


def _decode_entry(chunk: bytes, time_layout: Struct) -> Entry:
    if len(chunk) < ENTRY_LAYOUT.size:
        raise WireError(
            f"truncated entry: expected at least {ENTRY_LAYOUT.size} bytes, got {len(chunk)}"
        )
    line, tag, priority, name_bytes = ENTRY_LAYOUT.unpack_from(chunk)
    time_offset = ENTRY_LAYOUT.size + name_bytes
    text_offset = time_offset + time_layout.size + LENGTH_LAYOUT.size
    if text_offset > len(chunk):
        raise WireError(f"function name of {name_bytes} bytes overruns the {len(chunk)}-byte entry")
    seconds, *nanos = time_layout.unpack_from(chunk, time_offset)
    if not (0 <= seconds < _SECONDS_MAX and all(0 <= part < _NANOS for part in nanos)):
        raise WireError(f"timestamp is out of range: {seconds} s and {sum(nanos)} ns")
    (text_bytes,) = LENGTH_LAYOUT.unpack_from(chunk, text_offset - LENGTH_LAYOUT.size)
    if text_offset + text_bytes > len(chunk):
        raise WireError(f"message of {text_bytes} bytes overruns the {len(chunk)}-byte entry")
    template, end, raw = chunk[text_offset : text_offset + text_bytes].partition(b"\0")
    if not end:
        raise WireError("format string is not NUL-terminated")
    return Entry(
        when_ns=seconds * _NANOS + sum(nanos),
        priority=min(priority, len(PRIORITIES) - 1),
        function=_text(chunk[ENTRY_LAYOUT.size : time_offset].partition(b"\0")[0]),
        line=line,
        tag=tag,
        text=render(_text(template), raw),
    )


def _text(raw: bytes) -> str:
    return raw.decode(errors="replace")


def encode_libqb(entries: Iterable[Entry]) -> bytes:
    """Encode entries as a version 2 dump, truncating text that qb-blackbox would reject."""
    contents = b"".join(map(_encode_entry, entries))
    # Leave one word free, because equal indexes denote an empty ring.
    ring_bytes = -(-(len(contents) + _RING_MARGIN_BYTES) // _PAGE) * _PAGE
    if ring_bytes > LIBQB_DUMP_BYTES_MAX:
        raise WireError(
            f"entries are too large for a dump: {len(contents)} bytes (maximum "
            f"{LIBQB_DUMP_BYTES_MAX})"
        )
    fields = (ring_bytes // _WORD, len(contents) // _WORD, 0, _RING_VERSION)
    header = HEADER_LAYOUT.pack(*fields, sum(fields) & _MASK)
    return MARKER + header + contents + bytes(ring_bytes - len(contents))


def _encode_entry(entry: Entry) -> bytes:
    function = _truncate(entry.function, _NAME_BYTES_MAX) + b"\0"
    # Pass the text as an argument to "%s", so that percent signs in it are not interpreted.
    space = LIBQB_MESSAGE_BYTES_MAX - len(_TEXT_FORMAT) - 1
    message = _TEXT_FORMAT + _truncate(entry.text, space) + b"\0"
    body = b"".join(
        (
            ENTRY_LAYOUT.pack(entry.line, entry.tag, entry.priority, len(function)),
            function,
            TIMESPEC_LAYOUT.pack(*divmod(entry.when_ns, _NANOS)),
            LENGTH_LAYOUT.pack(len(message)),
            message,
        )
    )
    chunk = LENGTH_LAYOUT.pack(len(body)) + _MAGIC + body
    return chunk + bytes(_padded(len(chunk)) - len(chunk))


def _truncate(text: str, bytes_max: int) -> bytes:
    raw = text.replace("\0", "?").encode(errors="replace")
    return raw if len(raw) <= bytes_max else raw[:bytes_max].decode(errors="ignore").encode()


def _padded(length: int) -> int:
    return -(-length // _WORD) * _WORD
