"""Plain values as JSON, for the tools and for exports. `from_json` reverses `to_json` exactly.

What JSON cannot express becomes a *tag*: an object with one key from `_READERS`. A dict that looks
like a tag is written as `$items`, so that no value is mistaken for another.
"""

import json
import re
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from math import isfinite
from typing import Any, Final
from uuid import UUID

from unisono._base.limits import MIB

JSON_BYTES_MAX: Final = 32 * MIB
"""More than the JSON of any value that fits into a request, so a reader need not keep more."""
DECIMAL_BITS_MAX: Final = 2_048
"""The size of the largest integer that Python converts to decimal digits under any setting."""
_INSIDE_PAIR: Final = re.compile("(?<=[\ud800-\udbff])(?=[\udc00-\udfff])")
"""Matches between two surrogates that a reader of JSON would join into one character."""
_DURATION: Final = re.compile(r"(?:(-?\d+) days?, )?(\d+):(\d\d):(\d\d(?:\.\d{1,6})?)")


def to_json(value: Any) -> str:
    """Encode a plain value as one line of printable ASCII."""
    return json.dumps(add_tags(value))


def add_tags(value: Any) -> Any:
    """Return a plain value in the types of JSON."""
    match value:
        case str():
            is_exact = value.isascii() or not _INSIDE_PAIR.search(value)
            return value if is_exact else {"$text": _INSIDE_PAIR.split(value)}
        case int():
            return value if value.bit_length() <= DECIMAL_BITS_MAX else {"$hex": hex(value)}
        case dict() if is_object(value):
            return {key: add_tags(each) for key, each in value.items()}
        case dict():
            return {"$items": [[add_tags(key), add_tags(each)] for key, each in value.items()]}
        case list():
            return [*map(add_tags, value)]
        case None:
            return None
        case float():
            return value if isfinite(value) else {"$float": repr(value)}
        case bytes():
            return {"$base64": b64encode(value).decode()}
        case tuple():
            return {"$tuple": [*map(add_tags, value)]}
        case _:
            text = value.isoformat() if isinstance(value, date | time) else str(value)
            return {f"${type(value).__name__.lower()}": text}


def is_object(value: dict[Any, Any]) -> bool:
    """Return True if a dict can be written as an object of JSON, rather than as `$items`."""
    if len(value) == 1 and next(iter(value)) in _READERS:
        return False
    return all(map(is_object_key, value))


def is_object_key(key: object) -> bool:
    """Return True if an object of JSON can have a key beside others."""
    return type(key) is str and (key.isascii() or not _INSIDE_PAIR.search(key))


def from_json(text: str) -> Any:
    """Decode a plain value. Raises ValueError if `text` is malformed or ambiguous."""
    try:
        return _decode(text)
    except RecursionError:
        raise ValueError("the value is nested too deeply") from None


def _read_object(pairs: list[tuple[str, Any]]) -> Any:
    if len(pairs) != 1 or pairs[0][0] not in _READERS:
        return _to_dict(pairs)
    ((tag, content),) = pairs
    kind, read = _READERS[tag]
    try:
        if type(content) is kind:
            return read(content)
    except (ValueError, TypeError, ArithmeticError):
        pass
    raise ValueError(
        f"{content!r:.80} is not a valid {tag}; for a dict with that key, write "
        f'{{"$items": [["{tag}", ...]]}}'
    )


def _to_dict(pairs: list[Any]) -> dict[Any, Any]:
    if len(items := dict(pairs)) < len(pairs):
        ((key, _),) = Counter(key for key, _ in pairs).most_common(1)
        raise ValueError(f"the key {key!r:.80} is repeated")
    return items


def _read_items(pairs: list[Any]) -> dict[Any, Any]:
    if any(type(each) is not list for each in pairs):  # `dict` would split a string
        raise TypeError
    return _to_dict(pairs)


def _read_duration(text: str) -> timedelta:
    if not (match := _DURATION.fullmatch(text)):
        raise ValueError(text)
    days, hours, minutes = (int(each or 0) for each in match.groups()[:3])
    return timedelta(days, float(match[4]), hours=hours, minutes=minutes)


def _read_float(text: str) -> float:
    if not isfinite(number := float(text)):
        raise ValueError(f"the number {text:.80} is too large for a float")
    return number


_READERS: Final[dict[str, tuple[type, Callable[[Any], Any]]]] = {
    "$base64": (str, lambda text: b64decode(text, validate=True)),
    "$date": (str, date.fromisoformat),
    "$datetime": (str, datetime.fromisoformat),
    "$decimal": (str, Decimal),
    "$float": (str, float),
    "$hex": (str, lambda text: int(text, 16)),
    "$items": (list, _read_items),
    "$text": (list, "".join),
    "$time": (str, time.fromisoformat),
    "$timedelta": (str, _read_duration),
    "$tuple": (list, tuple),
    "$uuid": (str, UUID),
}
_decode: Final = json.JSONDecoder(object_pairs_hook=_read_object, parse_float=_read_float).decode
