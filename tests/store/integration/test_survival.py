"""Check that committed writes survive crashes and power failures."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from unisono import Dict
from unisono.testing import Cluster, Process

pytestmark = pytest.mark.usefixtures("small_chunks")
PAUSE_SECONDS = 0.05


class Writers:
    """One continuous writer per node. `done` holds the committed keys."""

    def __init__(self, cluster: Cluster, directory: Path | None) -> None:
        self.cluster = cluster
        self.directory = directory
        self.done: set[str] = set()
        self.replicas: dict[int, Dict] = {}

    async def run(self, instance: Process) -> None:
        data_dir = None if self.directory is None else self.directory / str(instance.node)
        async with instance.member(data_dir=data_dir, timeout=None) as node:
            await node.ready()
            copy = await node.open("carts", Dict)
            self.replicas[instance.node] = copy
            number = 0
            while True:
                number += 1
                keys = [f"{instance} {number} {each}" for each in range(3)]
                await asyncio.gather(*(copy.set(key, number) for key in keys))
                self.done.update(keys)
                await asyncio.sleep(PAUSE_SECONDS)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            self.replicas.pop(node, None)
            self.cluster.start(node)
            self.cluster.spawn(node, self.run)

    async def check(self) -> int:
        """Assert that every replica has all committed keys, and return their number."""
        while len(self.replicas) < len(self.cluster.nodes):
            await asyncio.sleep(0.01)
        done = self.done.copy()
        for copy in self.replicas.values():
            assert done <= {key async for key, _ in copy.items()}
        return len(done)


def kill_minorities(seed: int, rounds: int) -> int:
    """Repeatedly power off a minority, and return the number of committed writes."""
    random = Random(f"{seed}/survival")
    cluster = Cluster(random.choice((3, 3, 5)), seed=seed)
    writers = Writers(cluster, None)

    async def main() -> int:
        writers.start(*cluster.nodes)
        await writers.check()
        for _ in range(rounds):
            await asyncio.sleep(random.random() * 0.3)
            minority = random.sample(cluster.nodes, (len(cluster.nodes) - 1) // 2)
            for node in minority:
                cluster.power_off(node)
            await asyncio.sleep(random.choice((0, 0.01, 3)))
            writers.start(*minority)
            await writers.check()
        return await writers.check()

    return cluster.run(main(), hours=0.05)


def kill_all(seed: int, rounds: int, directory: Path) -> int:
    """Repeatedly power off all nodes, and return the number of committed writes."""
    random = Random(f"{seed}/survival")
    cluster = Cluster(3, seed=seed)
    writers = Writers(cluster, directory)

    async def main() -> int:
        writers.start(*cluster.nodes)
        await writers.check()
        for _ in range(rounds):
            await asyncio.sleep(random.random() * 0.3)
            for node in random.sample(cluster.nodes, len(cluster.nodes)):
                cluster.power_off(node)
                await asyncio.sleep(random.choice((0, 0, 0.001, 0.01)))
            first, second, third = random.sample(cluster.nodes, len(cluster.nodes))
            writers.start(first, second)
            await asyncio.sleep(random.choice((0, 0.1, 0.5)))  # two are a majority
            writers.start(third)
            await writers.check()
        return await writers.check()

    return cluster.run(main(), hours=0.05)


def test_committed_writes_survive_minority_crashes() -> None:
    assert kill_minorities(0, rounds=1) > 10


@pytest.mark.long
def test_committed_writes_survive_total_power_failure(tmp_path: Path) -> None:
    assert kill_all(0, 1, tmp_path) > 10
