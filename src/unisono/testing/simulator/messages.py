"""Unique payloads for simulated applications, and the keys that identify them in the trace.

A payload starts with a serial number, followed by a pattern derived from that number.
"""

from functools import lru_cache
from hashlib import blake2b
from typing import Final

NUMBER_BYTES: Final = 8
_SIZE_SHIFT: Final = 64


def key_of(group: bytes, payload: bytes | bytearray | memoryview) -> int:
    """Return a message's trace key, which combines its size with a hash of group and content.

    The hash has 64 bits because 32-bit checksums do collide in runs of a few thousand messages.
    """
    return _key_of(group, bytes(payload))


@lru_cache(maxsize=64)  # every node and every client delivers the same message
def _key_of(group: bytes, payload: bytes) -> int:
    digest = blake2b(group + payload, digest_size=8).digest()
    return len(payload) << _SIZE_SHIFT | int.from_bytes(digest, "little")


def size_of(key: int) -> int:
    """Return the size in bytes of the message that `key` identifies."""
    return key >> _SIZE_SHIFT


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
