"""Dates, times, UUIDs and decimals as MessagePack extension types.

Each value has one encoding, and no other is accepted, so that replicas on different versions of
Python agree on what is valid. A time zone is reduced to its UTC offset: zone rules differ between
hosts, and a zone's name would make the decoder open a file.
"""

from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from struct import Struct
from struct import error as StructError
from typing import Any, Final
from uuid import UUID

from unisono._base.errors import UsageError

_DURATION: Final = Struct(">iII")


def _encode_iso(value: date | time) -> bytes:
    return value.isoformat().encode()


def _encode_duration(value: timedelta) -> bytes:
    return _DURATION.pack(value.days, value.seconds, value.microseconds)


def _encode_decimal(value: Decimal) -> bytes:
    if value.is_snan():
        raise UsageError("a signalling NaN cannot be replicated, because comparing it raises")
    return str(value).upper().encode()  # the case of the exponent depends on the context


_FORMATS: Final[dict[type, tuple[int, Callable[[Any], bytes], Callable[[bytes], Any]]]] = {
    datetime: (4, _encode_iso, lambda data: datetime.fromisoformat(data.decode())),
    date: (5, _encode_iso, lambda data: date.fromisoformat(data.decode())),
    time: (6, _encode_iso, lambda data: time.fromisoformat(data.decode())),
    timedelta: (7, _encode_duration, lambda data: timedelta(*_DURATION.unpack(data))),
    UUID: (8, lambda value: value.bytes, lambda data: UUID(bytes=data)),
    Decimal: (9, _encode_decimal, lambda data: Decimal(data.decode())),
}
_BY_CODE: Final = {code: (write, read) for code, write, read in _FORMATS.values()}

RICH_SCALARS: Final = frozenset(_FORMATS)


def encode_scalar(value: Any) -> tuple[int, bytes]:
    """Return the extension code and data of a value whose type is in RICH_SCALARS."""
    code, write, _ = _FORMATS[type(value)]
    return code, write(value)


def decode_scalar(code: int, data: bytes) -> Any:
    """Return the value of an extension. Raises ValueError if it is unknown or malformed."""
    if code not in _BY_CODE:
        raise ValueError(f"unknown extension type {code}")
    write, read = _BY_CODE[code]
    try:
        value = read(data)
        if write(value) == data:
            return value
    except (ArithmeticError, StructError, UsageError):
        pass
    raise ValueError(f"malformed value of extension type {code}")


def copy_scalar(value: Any) -> Any:
    """Return the value as another replica would receive it."""
    return decode_scalar(*encode_scalar(value))
