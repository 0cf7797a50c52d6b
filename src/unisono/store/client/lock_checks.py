"""The validation of the arguments of locks and barriers."""

from typing import Final

from unisono._base.errors import UsageError
from unisono._base.ids import to_seconds
from unisono.store import limits
from unisono.store.wire.messages import NAME_BYTES_MAX
from unisono.store.wire.values import encode_value

KIND: Final = "locks"


def check_name(name: object) -> str:
    """Return `name` as a plain string. Raises UsageError if it is not a valid name."""
    if not isinstance(name, str):
        raise UsageError(f"name must be a string, got {name!r}")
    try:
        size = len(name.encode())
    except UnicodeEncodeError:
        raise UsageError(f"name must be valid Unicode, got {name!r}") from None
    if size > NAME_BYTES_MAX:
        raise UsageError(f"name too long: {size} bytes (maximum {NAME_BYTES_MAX})")
    return str.__str__(name)


def check_count(argument: str, count: object) -> int:
    """Return a number of permits or parties. Raises UsageError if it is out of range."""
    if not (isinstance(count, int) and 1 <= count <= limits.PERMITS_MAX):
        raise UsageError(f"{argument} must be from 1 to {limits.PERMITS_MAX}, got {count!r}")
    return int(count)


def check_seconds(argument: str, value: object, *, may_be_zero: bool = True) -> float | None:
    """Return a duration or None. Raises UsageError if it is neither."""
    if value is None:
        return None
    value = to_seconds(value)
    if isinstance(value, int | float) and (value > 0 or (may_be_zero and value == 0)):
        return min(value, limits.TTL_SECONDS_MAX)
    sign = "non-negative" if may_be_zero else "positive"
    raise UsageError(f"{argument} must be a {sign} number of seconds or None, got {value!r}")


def check_value(value: object) -> bytes:
    """Encode a holder's value. Raises UsageError if that is impossible or it is too large."""
    data, size_max = encode_value(value), limits.LOCK_VALUE_BYTES_MAX
    if len(data) > size_max:
        raise UsageError(f"value too large: {len(data)} bytes (maximum {size_max})")
    return data
