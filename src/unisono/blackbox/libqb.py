"""Encoding and decoding of libqb's dump files, compatible with qb-blackbox.

The decoder accepts version 2 (with a marker and nanosecond timestamps) and its predecessor (no
marker, whole seconds), both little-endian and LP64. A corrupt entry is skipped. After a corrupt
chunk, decoding resumes at the next intact one. An entry stores a printf format and its raw
arguments, which `render_printf` turns into text.

See libqb's lib/log_blackbox.c, qb_rb_create_from_file in lib/ringbuffer.c, and
qb_vsnprintf_serialize and qb_vsnprintf_deserialize in lib/log_format.c.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from struct import error as StructError
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono.blackbox.dump import PRIORITIES, DamageReport, Entry, truncate
from unisono.blackbox.limits import (
    LIBQB_DUMP_BYTES_MAX,
    LIBQB_ENTRY_BYTES_MAX,
    LIBQB_MESSAGE_BYTES_MAX,
    PRINTF_WIDTH_MAX,
)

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
_CONVERSION: Final = re.compile(
    r"%(?P<flags>[-+ #0'I]*)(?P<width>\*|\d+)?(?:\.(?P<precision>\*|\d*))?"
    r"(?P<size>hh|h|ll|l|z|t|j|L|q)?(?P<kind>[a-zA-Z%])"
)
_STORED: Final = re.compile(r"%(?P<shape>[-+ #'I.*0-9lztj]*)(?P<kind>.?)")
"""A conversion specification as libqb parses it when storing arguments."""
_INT: Final = Struct("<I")
_LONG: Final = Struct("<Q")
_DOUBLE: Final = Struct("<d")
_LONG_SIZES: Final = frozenset("lztj")
_DIGITS_OF_WIDTH_MAX: Final = 9
_INT_BITS: Final = 32
_LONG_BITS: Final = 64
Argument: TypeAlias = int | float | str | bytes
"""A stored argument. Integers are unsigned, and a single character is `bytes`."""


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
        text=render_printf(_text(template), raw),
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
    return truncate(text.replace("\0", "?"), bytes_max)


def _padded(length: int) -> int:
    return -(-length // _WORD) * _WORD


# -- Formats and their arguments -------------------------------------------------------------------


class _Long(int):
    """An integer of which libqb stored all 64 bits."""


class MissingArgument(Exception):
    """libqb stored no usable argument for a conversion."""


def render_printf(template: str, raw: bytes) -> str:
    """Format `template` with the arguments in `raw`. Raises WireError if they are truncated.

    libqb skips conversions that it does not know, such as `%hu`, without skipping their arguments.
    It also mistakes the second character of `%%` for the start of another conversion and stores an
    argument for it. The arguments are therefore first read the way libqb wrote them, and then
    matched to the actual conversions. From the first one that has no usable argument, all are left
    unchanged, because the remaining values may belong to other conversions.
    """
    values = iter(list(_stored_arguments(template, raw)))

    def convert(match: re.Match[str]) -> str:
        nonlocal values
        try:
            return _convert(match, values)
        except MissingArgument:
            values = iter(())
            return match.group()

    return _CONVERSION.sub(convert, template)


def _stored_arguments(template: str, raw: bytes) -> Iterator[Argument]:
    """Yield the arguments in the order that libqb stored them. Raises WireError if truncated."""
    offset = position = 0
    while match := _STORED.search(template, position):
        spec, kind = match["shape"], match["kind"]
        position = match.end()
        for _ in range(spec.count("*")):
            yield _unpack_number(_INT, raw, offset)
            offset += _INT.size
        if kind == "%":
            position -= 1  # libqb bug: the second percent sign is scanned again
            offset += 1
        elif kind == "s":
            end = raw.find(b"\0", offset)
            if end < 0:
                raise WireError("string argument is not NUL-terminated")
            yield raw[offset:end].decode(errors="replace")
            offset = end + 1
        elif kind == "c":
            yield raw[offset : offset + 1]
            offset += 1
        elif kind in _FORMATTERS:
            layout = _argument_layout(spec, kind)
            yield _unpack_number(layout, raw, offset)
            offset += layout.size
    if offset > len(raw):
        raise WireError(f"truncated arguments: the format needs {offset} bytes, got {len(raw)}")


def _argument_layout(spec: str, kind: str) -> Struct:
    if kind in "eEfFgGaA":
        return _DOUBLE
    return _LONG if kind == "p" or _LONG_SIZES.intersection(spec) else _INT


def _unpack_number(layout: Struct, raw: bytes, offset: int) -> Argument:
    try:
        (value,) = layout.unpack_from(raw, offset)
    except StructError:
        raise WireError(
            f"truncated arguments: the format needs at least {offset + layout.size} bytes, got "
            f"{len(raw)}"
        )
    return float(value) if layout is _DOUBLE else _Long(value) if layout is _LONG else int(value)


def _convert(match: re.Match[str], values: Iterator[Argument]) -> str:
    size, kind = match["size"] or "", match["kind"]
    if kind == "%":
        return "%"
    width = _parse_width(match["width"], values)
    precision = _parse_width(match["precision"], values)
    if kind == "m":  # takes no argument, and errno is not stored
        return match.group()
    formatter = _FORMATTERS.get(kind)
    if formatter is None or size in {"h", "hh", "L", "q"} or (size and kind in "cs"):
        raise MissingArgument
    flags = re.sub("['I]", "", match["flags"])
    if width is not None and width < 0:  # in printf(3), a negative width implies the - flag
        flags, width = flags + "-", -width
    if precision is not None and precision < 0:
        precision = None
    value = next(values, None)
    if value is None or (type(value) is int and (size or kind == "p")):  # or only half of it
        raise MissingArgument
    spec = flags + ("" if width is None else str(width))
    return formatter(value, spec, precision, kind, _LONG_BITS if size else _INT_BITS)


def _parse_width(text: str | None, values: Iterator[Argument]) -> int | None:
    """Parse a width or precision and clamp it. `*` consumes the next argument."""
    if text is None:
        return None
    if text == "*":
        value = _signed(_as_int(next(values, None)), _INT_BITS)
    elif len(text) > _DIGITS_OF_WIDTH_MAX:
        value = PRINTF_WIDTH_MAX
    else:
        value = int(text or "0")
    return max(-PRINTF_WIDTH_MAX, min(value, PRINTF_WIDTH_MAX))


def _as_int(value: Argument | None) -> int:
    if not isinstance(value, int):
        raise MissingArgument
    return value


def _signed(value: int, bits: int) -> int:
    return value - (1 << bits) if value >> (bits - 1) & 1 else value


def _format_integer(
    argument: Argument, spec: str, precision: int | None, kind: str, bits: int
) -> str:
    value = _as_int(argument) & ((1 << bits) - 1)
    if kind in "diu":
        value, kind = (value if kind == "u" else _signed(value, bits)), "d"
    if "#" in spec and (kind == "o" or value == 0):
        return _format_alternate(spec.replace("#", ""), value, kind)
    return ("%" + spec + _precision_spec(precision) + kind) % value


def _format_alternate(spec: str, value: int, kind: str) -> str:
    """Apply C's `#` flag where Python differs: octal has the prefix 0, and zero has no prefix."""
    digits = "0" if value == 0 else "0" + format(value, kind)
    return ("%" + spec.replace("0", "", 1) + "s") % digits


def _format_float(
    argument: Argument, spec: str, precision: int | None, kind: str, _bits: int
) -> str:
    if not isinstance(argument, float):
        raise MissingArgument
    if kind in "aA":
        text = re.sub(r"\.?0*p", "p", argument.hex())
        return ("%" + spec.strip("#0+ ") + "s") % (text.upper() if kind == "A" else text)
    return ("%" + spec + _precision_spec(precision) + kind) % argument


def _format_string(
    argument: Argument, spec: str, precision: int | None, _kind: str, _bits: int
) -> str:
    if not isinstance(argument, str):
        raise MissingArgument
    return ("%" + spec + _precision_spec(precision) + "s") % argument


def _format_character(
    argument: Argument, spec: str, _precision: int | None, _kind: str, _bits: int
) -> str:
    if not isinstance(argument, bytes):
        raise MissingArgument
    return ("%" + spec + "s") % argument.decode("latin-1")


def _format_pointer(
    argument: Argument, spec: str, _precision: int | None, _kind: str, _bits: int
) -> str:
    value = _as_int(argument)
    return ("%" + spec.replace("#", "") + "s") % (f"{value:#x}" if value else "(nil)")


def _precision_spec(precision: int | None) -> str:
    return "" if precision is None else f".{precision}"


_Formatter = Callable[[Argument, str, int | None, str, int], str]
_FORMATTERS: Final[dict[str, _Formatter]] = {
    **dict.fromkeys("diouxX", _format_integer),
    **dict.fromkeys("eEfFgGaA", _format_float),
    "s": _format_string,
    "c": _format_character,
    "p": _format_pointer,
}
