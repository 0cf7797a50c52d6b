"""Long computations give the event loop back at short intervals."""

import asyncio
from collections.abc import Iterator

from unisono.replication import pacing


async def test_loop_runs_after_every_step_that_uses_up_its_slice(monkeypatch):
    monkeypatch.setattr(pacing, "SLICE_SECONDS", 0)
    events: list[str] = []

    def steps() -> Iterator[None]:
        for _ in range(3):
            events.append("step")
            asyncio.get_running_loop().call_soon(events.append, "loop")
            yield

    await pacing.run_in_slices(steps())
    assert events == ["step", "loop"] * 3
