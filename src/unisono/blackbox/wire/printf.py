"""Rendering of the printf formats and raw arguments that libqb stores in its dumps.

Arguments are little-endian and LP64; see qb_vsnprintf_serialize and qb_vsnprintf_deserialize in
libqb's lib/log_format.c.

libqb mistakes the second character of `%%` for the start of another conversion and stores an
argument for it. The arguments are therefore first read the way libqb wrote them, and then matched
to the actual conversions.
"""

import re
from collections.abc import Callable, Iterator
from struct import Struct
from struct import error as StructError
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono.blackbox.limits import PRINTF_WIDTH_MAX

_CONVERSION: Final = re.compile(
    r"%(?P<flags>[-+ #0']*)(?P<width>\*|\d+)?(?:\.(?P<precision>\*|\d*))?"
    r"(?P<size>hh|h|ll|l|z|t|j|L|q)?(?P<kind>[a-zA-Z%])"
)
_STORED: Final = re.compile(r"%(?P<shape>[-+ #'.*0-9lztj]*)(?P<kind>[diouxXeEfFgGaAcsp%])")
"""A conversion specification as libqb parses it when storing arguments."""
_INT: Final = Struct("<I")
_LONG: Final = Struct("<Q")
_DOUBLE: Final = Struct("<d")
_LONG_SIZES: Final = frozenset("lztj")
_DIGITS_OF_WIDTH_MAX: Final = 9
_INT_BITS: Final = 32
_LONG_BITS: Final = 64

Value: TypeAlias = int | float | str | bytes
"""A stored argument. Integers are unsigned, and a single character is `bytes`."""


class MissingArgument(Exception):
    """libqb stored no usable argument for a conversion."""


def _stored_arguments(template: str, raw: bytes) -> Iterator[Value]:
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
        else:
            layout = _layout(spec, kind)
            yield _unpack_number(layout, raw, offset)
            offset += layout.size
    if offset > len(raw):
        raise WireError(f"truncated arguments: the format needs {offset} bytes, got {len(raw)}")


def _layout(spec: str, kind: str) -> Struct:
    if kind in "eEfFgGaA":
        return _DOUBLE
    return _LONG if kind == "p" or _LONG_SIZES.intersection(spec) else _INT


def _unpack_number(layout: Struct, raw: bytes, offset: int) -> Value:
    try:
        (value,) = layout.unpack_from(raw, offset)
    except StructError:
        raise WireError(
            f"truncated arguments: the format needs at least {offset + layout.size} bytes, got "
            f"{len(raw)}"
        )
    return float(value) if layout is _DOUBLE else int(value)


def render(template: str, raw: bytes) -> str:
    """Format `template` with the arguments in `raw`. Raises WireError if they are truncated.

    Conversions for which libqb stored no usable argument are left unchanged.
    """
    values = iter(list(_stored_arguments(template, raw)))

    def convert(match: re.Match[str]) -> str:
        try:
            return _convert(match, values)
        except MissingArgument:
            return match.group()

    return _CONVERSION.sub(convert, template)


def _convert(match: re.Match[str], values: Iterator[Value]) -> str:
    size, kind = match["size"] or "", match["kind"]
    if kind == "%":
        return "%"
    formatter = _FORMATTERS.get(kind)
    if formatter is None or size in {"h", "hh", "L", "q"}:
        raise MissingArgument
    width = _parse_width(match["width"], values)
    precision = _parse_width(match["precision"], values)
    flags = match["flags"].replace("'", "")
    if width is not None and width < 0:  # in printf(3), a negative width implies the - flag
        flags, width = flags + "-", -width
    if precision is not None and precision < 0:
        precision = None
    value = next(values, None)
    if value is None:
        raise MissingArgument
    spec = flags + ("" if width is None else str(width))
    return formatter(value, spec, precision, kind, _LONG_BITS if size else _INT_BITS)


def _parse_width(text: str | None, values: Iterator[Value]) -> int | None:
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


def _as_int(value: Value | None) -> int:
    if not isinstance(value, int):
        raise MissingArgument
    return value


def _signed(value: int, bits: int) -> int:
    return value - (1 << bits) if value >> (bits - 1) & 1 else value


def _format_integer(argument: Value, spec: str, precision: int | None, kind: str, bits: int) -> str:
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


def _format_float(argument: Value, spec: str, precision: int | None, kind: str, _bits: int) -> str:
    if not isinstance(argument, float):
        raise MissingArgument
    if kind in "aA":
        text = re.sub(r"\.?0*p", "p", argument.hex())
        return ("%" + spec.strip("#0+ ") + "s") % (text.upper() if kind == "A" else text)
    return ("%" + spec + _precision_spec(precision) + kind) % argument


def _format_string(
    argument: Value, spec: str, precision: int | None, _kind: str, _bits: int
) -> str:
    if not isinstance(argument, str):
        raise MissingArgument
    return ("%" + spec + _precision_spec(precision) + "s") % argument


def _format_character(
    argument: Value, spec: str, _precision: int | None, _kind: str, _bits: int
) -> str:
    if not isinstance(argument, bytes):
        raise MissingArgument
    return ("%" + spec + "s") % argument.decode("latin-1")


def _format_pointer(
    argument: Value, spec: str, _precision: int | None, _kind: str, _bits: int
) -> str:
    value = _as_int(argument)
    return ("%" + spec.replace("#", "") + "s") % (f"{value:#x}" if value else "(nil)")


def _precision_spec(precision: int | None) -> str:
    return "" if precision is None else f".{precision}"


_Formatter = Callable[[Value, str, int | None, str, int], str]
_FORMATTERS: Final[dict[str, _Formatter]] = {
    **dict.fromkeys("diouxX", _format_integer),
    **dict.fromkeys("eEfFgGaA", _format_float),
    "s": _format_string,
    "c": _format_character,
    "p": _format_pointer,
}
