"""Random bytes from the kernel: getrandom(2).

Interface:   `random_bytes`; `source` is another one where machines are simulated.
"""

import os
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

source: Final[ContextVar[Callable[[int], bytes]]] = ContextVar(
    "unisono_entropy", default=os.urandom
)


def random_bytes(count: int) -> bytes:
    """So many."""
    return source.get()(count)
