"""Observe the calls that a piece of code makes, without those of the garbage collector.

A collection runs the finalizers of whatever earlier tests have left behind. They would add to a
count, or receive an injected exception, depending on which tests ran in the same process before.
"""

import cProfile
import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def collector_paused() -> Iterator[None]:
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def counting_calls() -> Iterator[Callable[[], int]]:
    """Yield a function that returns the number of calls in the block, once that has ended."""
    with collector_paused(), cProfile.Profile() as profile:
        yield lambda: sum(each.callcount for each in profile.getstats())
