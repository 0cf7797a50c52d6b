"""The keys that identify messages in the trace."""

from functools import lru_cache
from hashlib import blake2b
from typing import Final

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
