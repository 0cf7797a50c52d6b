"""Values of every plain type, and those that a JSON encoding could confuse with each other."""

from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from math import inf, nan
from typing import Any, Final
from uuid import UUID

ODD_KEYS: Final[list[Any]] = [
    *("", "5", "é\n\u2028", "\udcff", "\ud83d\ude00", "\U0001f600", b"5", None, True, 1, 5, 0.5),
    *(2**70, inf, UUID(int=1), date(2030, 1, 2), datetime(2030, 1, 2, tzinfo=UTC), (), ("a", (1,))),
]
ODD_VALUES: Final[list[Any]] = [
    *ODD_KEYS,
    *(1.0, -0.0, 1e300, nan, -inf, -(2**4000), [], {}, [(), [1], (1,)], Decimal("1.10")),
    *(Decimal("-Infinity"), time(1, 2, 3, 4, timezone(timedelta(seconds=-30)))),
    datetime.fromisoformat("0001-01-01"),
    *(timedelta.min, timedelta.max, timedelta(1), timedelta(microseconds=-1), timedelta()),
    *({"$uuid": str(UUID(int=1))}, {"$uuid": UUID(int=1)}, {"$items": [[1, 2]]}, {"$tuple": ()}),
    *({"$ref": 1}, {"$set": {"a": 1}}, {"$hex": "0x1", "b": 2}, {"$text": {"$text": 1}}),
    *({"b": 1, "a": 2}, {1: 1, "1": 2}, {(1, 2): None}, {"\ud83d\ude00": 1, "\U0001f600": 2}),
]
