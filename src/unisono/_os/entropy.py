"""Cryptographically secure random bytes. The simulator substitutes its own `source`."""

import os
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

source: Final[ContextVar[Callable[[int], bytes]]] = ContextVar(
    "unisono_entropy", default=os.urandom
)


def random_bytes(count: int) -> bytes:
    """Return `count` random bytes from the current source."""
    return source.get()(count)
