"""The scheduler recipe and the scheduler example across deployments, in virtual time."""

import ast
import asyncio
import runpy
from collections.abc import Awaitable, Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

import unisono
from tests.store.recipes import page
from tests.system.examples.program import EXAMPLES
from unisono.testing import Cluster

Schedule = Callable[[str, float, object, Callable[[], None]], Awaitable[None]]
YEAR = 365 * 86_400


async def run_recipe(name: str, period: float, clock: object, report: Callable[[], None]) -> None:
    def run(_tick: float) -> None:
        report()
        raise ValueError("the task fails")

    run.__name__, names = name, dict[str, Any](time=clock)
    code = page.to_asyncio(page.BLOCKING)
    await eval(compile(code, page.PAGE, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)  # noqa: S307  # trusted input
    async with names["cluster"]:
        await names["schedule"](run, period)


async def run_example(name: str, period: float, clock: object, report: Callable[[], None]) -> None:
    async def run(_command: list[str]) -> None:
        report()

    schedule = runpy.run_path(str(EXAMPLES / "job_scheduler.py"))["schedule"]
    schedule.__globals__.update(time=clock, run=run)
    async with unisono.connect() as cluster:
        await schedule(cluster, [name], period)


@pytest.mark.long
@pytest.mark.parametrize("schedule", [run_recipe, run_example])
def test_schedule_survives_deployments(schedule: Schedule, monkeypatch: pytest.MonkeyPatch) -> None:
    async def deploy(name: str, period: float, *skews: float) -> None:
        """Run a host with each clock for 12 seconds."""
        runs: list[float] = []

        def start(skew: float) -> Awaitable[None]:
            clock = SimpleNamespace(time=lambda: 50 * YEAR + skew + sim.now, sleep=asyncio.sleep)
            return schedule(name, period, clock, lambda: runs.append(sim.now))

        with suppress(TimeoutError):
            async with asyncio.timeout(12):
                await asyncio.gather(*map(start, skews))
        assert abs(len(runs) - 12 / period) <= 1, (name, period, skews, runs)

    async def main() -> None:
        sim.start_members()
        for period, *skews in (1, 0, 0), (3, 0, 0), (2, YEAR), (2, 0), (1, -YEAR, 0, YEAR):
            await asyncio.gather(deploy("report", period, *skews), deploy("backup", 4, 0))
        await asyncio.sleep(1)

    sim = Cluster(1)
    monkeypatch.setenv("UNISONO_URL", sim.url)
    sim.run(main())
