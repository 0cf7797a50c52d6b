"""Limits on what a piece of code may allocate."""

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def allocating_less_than(size: int) -> Iterator[None]:
    """Fail if the block holds `size` new bytes at any time, however briefly."""
    tracemalloc.start()
    try:
        yield
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < size, f"allocated {peak} bytes"
