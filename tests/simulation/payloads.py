"""Unique payloads for simulated applications.

A payload starts with a serial number, followed by a pattern derived from that number.
"""

from typing import Final

NUMBER_BYTES: Final = 8


class PayloadGenerator:
    """A generator of unique payloads."""

    __slots__ = ("_next",)

    def __init__(self) -> None:
        self._next: dict[int, int] = {}

    def generate(self, size: int) -> bytes:
        """Return a new payload of `size` bytes, or a longer one if that size is exhausted."""
        width = min(size, NUMBER_BYTES)
        while True:
            number = self._next.get(width, 0)
            if number < 1 << (8 * width):
                break
            width += 1
        self._next[width] = number + 1
        head = number.to_bytes(width, "little")
        rest = max(size, width) - width
        if not rest:
            return head
        pattern = (number * 0x9E3779B97F4A7C15 & (1 << 64) - 1).to_bytes(8, "little")
        return head + (pattern * (rest // 8 + 1))[:rest]
