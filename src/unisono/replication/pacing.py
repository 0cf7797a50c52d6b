"""Time slicing for long computations on the event loop, which may also be running the ring."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, TypeVar

T = TypeVar("T")

SLICE_SECONDS: Final = 0.005
"""How long a computation may keep the loop before it yields, apart from its last step."""
STEPS_PER_SLICE_MAX: Final = 64
"""A limit that also applies in simulations, whose clock stands still during a computation."""


async def run_in_slices(steps: Iterable[object]) -> None:
    """Exhaust `steps`, and let the event loop run other work between them."""
    now = asyncio.get_running_loop().time
    deadline, count = now() + SLICE_SECONDS, 0
    for _ in steps:
        count += 1
        if count == STEPS_PER_SLICE_MAX or now() >= deadline:
            await asyncio.sleep(0)
            deadline, count = now() + SLICE_SECONDS, 0


def call_in_slices(function: Callable[[T], object], items: Iterable[T]) -> None:
    """Call `function` with the first few items now, and with the rest in later loop iterations."""
    _call_slice(function, [*items], 0)


def _call_slice(function: Callable[[T], object], items: list[T], start: int) -> None:
    if (end := start + STEPS_PER_SLICE_MAX) < len(items):
        asyncio.get_running_loop().call_soon(_call_slice, function, items, end)
    for item in items[start:end]:
        function(item)
