"""Mutations of valid messages that know about MessagePack, JSON, numbers in text, and words."""

import json
import re
from contextlib import suppress
from random import Random
from typing import Any, Final

from msgspec import DecodeError, msgpack

INTEGERS: Final = (
    *range(-1, 18), 127, 128, 255, 256, 2**15, 2**16, 2**31 - 1, 2**31, 2**32 - 1, 2**32,
    2**63 - 2, 2**63 - 1, 2**64 - 1, -(2**31), -(2**63),
)  # fmt: skip
VALUES: Final[tuple[Any, ...]] = (
    None, True, False, 0.5, -1.0, 1e308, float("inf"), float("nan"), "", "\0", "é\n\x1b[2J",
    "x" * 2_000, b"", b"\xff", bytes(2_000), [], [[]], [None] * 100, {}, {"": {}},
)  # fmt: skip
NUMERALS: Final = (b"", b"-1", b"0x1", b"1e999", b"1, 2", b"1.", b"\xb2", b"9" * 20, b"9" * 5_000)
"""Python refuses to convert the last one to an integer."""
SNIPPETS: Final = (b"\0", b"\xff", b"\r\n", b"%s{0}", b"\\ud800", b"[" * 3_000, b"\x91" * 3_000)


def mutate(message: bytes, body_offset: int, random: Random) -> bytes:
    """Return `message` with one change. Its MessagePack or JSON, if any, starts at the offset."""
    head, body = message[:body_offset], message[body_offset:]
    if random.random() < 0.6:
        with suppress(DecodeError, ValueError, TypeError, RecursionError):
            if body.startswith(b"{"):
                return head + json.dumps(_mutate_value(json.loads(body), random)).encode()
            return head + msgpack.encode(_mutate_value(msgpack.decode(body), random))
        if message.isascii() and (numerals := [*re.finditer(rb"\d+", message)]):
            start, end = random.choice(numerals).span()
            return message[:start] + random.choice(NUMERALS) + message[end:]
    return _mutate_bytes(message, random)


def _mutate_value(value: Any, random: Random) -> Any:
    if isinstance(value, list | dict) and value and random.random() < 0.9:
        value = value.copy()
        key = random.choice([*value] if isinstance(value, dict) else range(len(value)))
        if random.random() < 0.1:
            del value[key]
        else:
            value[key] = _mutate_value(value[key], random)
        return value
    if isinstance(value, bytes) and random.random() < 0.8:  # it may be encoded itself
        return mutate(value, 0, random)
    if isinstance(value, list) and random.random() < 0.5:
        return value * random.choice((2, 70))
    keeps_type = type(value) is int and random.random() < 0.7
    return random.choice(INTEGERS if keeps_type else (*VALUES, *INTEGERS[-8:]))


def _mutate_bytes(message: bytes, random: Random) -> bytes:
    data = bytearray(message)
    # Most formats keep their numbers near the start, however long their padded names are.
    at = random.randint(0, min(len(data), random.choice((8, 40, len(data)))))
    match random.randrange(6):
        case 0:
            return message[:at]
        case 1:
            data[at:at] = random.choice(SNIPPETS)
        case 2:
            data[at : at + 1] = random.randbytes(1)
        case 3:
            data[at:] = random.randbytes(len(data) - at + random.choice((0, 1, 300)))
        case _:
            size = random.choice((1, 2, 4, 4, 8))
            at -= at % size
            data[at : at + size] = (random.choice(INTEGERS) % 256**size).to_bytes(size, "little")
    return bytes(data)
