"""Time slicing for long computations on the event loop, which may also be running the ring."""

import asyncio
from collections.abc import Iterable
from typing import Final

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
