"""What was confirmed is there afterwards, whoever was killed."""

import asyncio
from pathlib import Path
from random import Random

import pytest

import unisono
from unisono.replicated import Dict
from unisono.replicated._aio import object_file
from unisono.testing import Cluster, Process

pytestmark = pytest.mark.usefixtures("copies_in_pieces")
SHORT = 2
LONG = pytest.param(1, 10, marks=pytest.mark.long)
PAUSE_SECONDS = 0.05


class Writers:
    """A program on each machine that writes all the time; what was confirmed is in `done`."""

    def __init__(self, c: Cluster, directory: Path | None) -> None:
        self.c = c
        self.directory = directory
        self.done: set[str] = set()
        self.copies: dict[int, Dict] = {}

    async def run(self, instance: Process) -> None:
        file = None if self.directory is None else self.directory / f"{instance.node}.db"
        async with unisono.connect(instance, reconnect=True) as node:
            copy = await node.replicated("carts", Dict, file=file)
            self.copies[instance.node] = copy
            number = 0
            while True:
                number += 1
                keys = [f"{instance} {number} {each}" for each in range(3)]
                await asyncio.gather(*(copy.set(key, number) for key in keys))
                self.done.update(keys)
                await asyncio.sleep(PAUSE_SECONDS)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            self.copies.pop(node, None)
            self.c.start(node)
            self.c.spawn(node, self.run)

    async def check(self) -> int:
        """Wait until all copies are there; whether each has all that was confirmed before."""
        while len(self.copies) < len(self.c.nodes):
            await asyncio.sleep(0.01)
        done = self.done.copy()
        for copy in self.copies.values():
            assert done <= (await copy.latest()).keys()
        return len(done)


def kill_minorities(seed: int, rounds: int) -> int:
    """How many writes there were."""
    random = Random(f"{seed}/survival")
    c = Cluster(random.choice((3, 3, 5)), seed=seed)
    writers = Writers(c, None)

    async def main() -> int:
        writers.start(*c.nodes)
        await writers.check()
        for _ in range(rounds):
            await asyncio.sleep(random.random() * 0.3)
            minority = random.sample(c.nodes, (len(c.nodes) - 1) // 2)
            for node in minority:
                c.power_off(node)
            await asyncio.sleep(random.choice((0, 0.01, 3)))
            writers.start(*minority)
            await writers.check()
        return await writers.check()

    return c.run(main(), hours=0.05)


def kill_all(seed: int, rounds: int, directory: Path) -> int:
    """How many writes there were."""
    random = Random(f"{seed}/survival")
    c = Cluster(3, seed=seed)
    writers = Writers(c, directory)

    async def main() -> int:
        writers.start(*c.nodes)
        await writers.check()
        for _ in range(rounds):
            await asyncio.sleep(random.random() * 0.3)
            for node in random.sample(c.nodes, len(c.nodes)):
                c.power_off(node)
                await asyncio.sleep(random.choice((0, 0, 0.001, 0.01)))
            first, second, third = random.sample(c.nodes, len(c.nodes))
            writers.start(first, second)
            await asyncio.sleep(random.choice((0, 0.1, 0.5)))  # two can go on without the third
            writers.start(third)
            await writers.check()
        return await writers.check()

    return c.run(main(), hours=0.05)


@pytest.mark.parametrize(("seed", "rounds"), [(0, SHORT), LONG])
def test_writes_when_minorities_are_killed_then_all_that_was_confirmed_stays(
    seed: int, rounds: int
) -> None:
    assert kill_minorities(seed, rounds) > 10 * rounds


@pytest.mark.parametrize(("seed", "rounds"), [(0, SHORT), LONG])
def test_writes_when_all_lose_power_then_their_files_have_all_that_was_confirmed(
    seed: int, rounds: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_file, "LOG_BYTES_MIN", 10_000)
    monkeypatch.setattr(object_file, "RECORDS_PER_STEP", 1)
    assert kill_all(seed, rounds, tmp_path) > 10 * rounds
