"""The keys and values that the rows store."""

from collections.abc import Iterator
from typing import Final

VALUE: Final = "x" * 100


def key(number: int) -> str:
    """Return a key that is as unordered as a session token."""
    return f"k{number * 0x9E3779B97F4A7C15 % 2**64:016x}"


def batches(count: int, size: int = 1000) -> Iterator[range]:
    return (range(start, min(start + size, count)) for start in range(0, count, size))
