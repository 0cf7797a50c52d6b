"""A JSON representation of plain values, for display."""

import json
from base64 import b64encode
from datetime import date, time
from math import isfinite
from typing import Any, Final

DECIMAL_BITS_MAX: Final = 2_048
"""The size of the largest integer that Python converts to decimal digits under any setting."""


def to_json(value: Any) -> str:
    """Encode a plain value. What JSON cannot express becomes an object with one `$` key."""
    return json.dumps(_convert(value))


def _convert(value: Any) -> Any:
    match value:
        case bytes():
            return {"$base64": b64encode(value).decode()}
        case float() if not isfinite(value):
            return {"$float": repr(value)}
        case int() if value.bit_length() > DECIMAL_BITS_MAX:
            return {"$hex": hex(value)}
        case list() | tuple():
            return [*map(_convert, value)]
        case dict() if all(type(key) is str for key in value):
            return {key: _convert(each) for key, each in value.items()}
        case dict():
            return {"$items": [*map(_convert, value.items())]}
        case set() | frozenset():
            return {"$set": sorted(map(_convert, value), key=json.dumps)}
        case None | str() | int() | float():
            return value
        case _:
            text = value.isoformat() if isinstance(value, date | time) else str(value)
            return {f"${type(value).__name__.lower()}": text}
