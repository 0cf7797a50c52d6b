"""Random values for any type that a record can contain."""

from enum import IntEnum
from functools import cache
from random import Random
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

from unisono.ais.wire.objects import END

NUMBER_BYTES = 2
"""The size of a message's type prefix."""
NUMBERS = (0, 1, 2, 3, 4, 5, 7, 8, 15, 100, 1001, 1002, 10**9, END, -1, -END)


@cache
def _hints(kind: Any) -> dict[str, Any]:
    return get_type_hints(kind)


def sample(kind: Any, random: Random, /, **fields: Any) -> Any:
    """Return a random value. `fields` lists the choices for named fields at any depth."""
    if kind is bytes:
        return random.choice(
            (b"", b"a", b"b", b"user/1001/x", random.randbytes(random.randrange(9)))
        )
    if kind is bool:
        return random.random() < 0.5
    if isinstance(kind, type) and issubclass(kind, IntEnum):
        return random.choice(list(kind))
    if isinstance(kind, type) and issubclass(kind, int):
        return random.choice(NUMBERS)
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (Union, UnionType):
        inner = next(argument for argument in arguments if argument is not NoneType)
        return sample(inner, random, **fields) if random.random() < 0.5 else None
    count = random.choice((0, 0, 1, 2, 3))
    if origin is dict:
        pairs = [
            [sample(argument, random, **fields) for argument in arguments] for _ in range(count)
        ]
        return dict(pairs)
    if origin in (tuple, list):
        return origin(sample(arguments[0], random, **fields) for _ in range(count))
    names = getattr(kind, "_fields", None) or kind.__match_args__
    hints = _hints(kind)
    return kind(
        *(
            random.choice(fields[name]) if name in fields else sample(hints[name], random, **fields)
            for name in names
        )
    )


def mutated(message: bytes, random: Random) -> bytes:
    """Return the message with random bytes changed, removed or inserted after its prefix."""
    body = bytearray(message)
    for _ in range(random.choice((0, 1, 1, 2, 5))):
        at = random.randrange(NUMBER_BYTES, len(body) + 1)
        body[at : at + random.randrange(3)] = random.choice(
            (random.randbytes(1), bytes(1), b"\xff", b"", bytes(8), b"\xff" * 8)
        )
    return bytes(body)
