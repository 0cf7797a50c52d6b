"""Objects with `writes="always"`, whose commands are in flight when a partition begins."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import permutations
from pathlib import Path
from random import Random
from typing import Any, Self

import pytest

from unisono import Counter, Dict, Replicated, Set, command
from unisono.testing import Cluster, Process


class Journal(Replicated):
    """Counts how often each command has run in one replica's history."""

    def __init__(self) -> None:
        self.runs: dict[str, int] = {}

    @command
    def note(self, name: str) -> str:
        self.runs[name] = self.runs.get(name, 0) + 1
        return name

    def merge(self, other: Self) -> None:
        for name, count in other.runs.items():
            self.runs[name] = max(count, self.runs.get(name, 0))


def run(sim: Cluster, scenario: Callable[[Any], Awaitable[None]], data: Path | None = None) -> None:
    """Pass each node's Counter, Set, Dict and Journal to `scenario`."""
    kinds: list[Any] = [Counter, Set, Dict, Journal]
    replicas: dict[int, list[Any]] = {}

    async def serve(process: Process) -> None:
        options = {} if data is None else {"data_dir": data / str(process.node)}
        async with process.member(**options) as member:
            opened = [await member.mirror(x.__name__, x, writes="always") for x in kinds]
            replicas[process.node] = opened
            await asyncio.sleep(1_000)

    async def main() -> None:
        for node in sim.nodes:
            sim.spawn(node, serve)
        await asyncio.sleep(2)
        await scenario(replicas)

    sim.run(main(), hours=0.1)


async def write(objects: list[Any], name: str) -> None:
    counter, tags, items, journal = objects
    calls = counter.add(), tags.add("shared"), tags.add(name), items.update({name: 1, 0: name})
    assert (await asyncio.gather(journal.note(name), *calls))[0] == name


async def delete(objects: list[Any], name: str) -> None:
    await asyncio.gather(objects[1].discard(name), objects[2].delete(name))


async def check(replicas: dict[int, list[Any]], written: set[str], deleted: set[str]) -> None:
    for objects in replicas.values():
        counter, tags, items, journal = [await each.latest() for each in objects]
        assert (counter.value, journal.runs) == (len(written), dict.fromkeys(written, 1))
        assert {*tags} == {"shared", *written} - deleted
        assert {*items} == {0, *written} - deleted
    assert len({objects[2][0] for objects in replicas.values()}) == 1


@pytest.mark.long
@pytest.mark.parametrize("backups", [*permutations((2, 3))])
def test_commands_that_run_on_both_sides_count_once(backups: tuple[int, int]) -> None:
    """The primary logs two backups' commands, but they never learn of that and repeat them."""
    sim = Cluster(3)

    async def scenario(replicas: dict[int, list[Any]]) -> None:
        calls = []
        for node in backups:
            sim.cut(1, node)
        for node in backups:
            calls.append(asyncio.create_task(write(replicas[node], f"by {node}")))
            await asyncio.sleep(0.01)
        sim.partition([1], [2, 3])
        await asyncio.gather(*calls, replicas[1][0].add(0))
        assert replicas[1][0].value == 2, "node 1 is not the primary"
        await delete(replicas[1], "by 2")
        await delete(replicas[3], "by 3")
        sim.heal()
        await asyncio.sleep(5)
        # Node 2's write completed on its own side of the partition, so it wins over the deletion.
        await check(replicas, {"by 2", "by 3"}, {"by 3"})

    run(sim, scenario)


@pytest.mark.long
@pytest.mark.parametrize("seed", [1])
def test_random_partitions_lose_and_repeat_nothing(seed: int, tmp_path: Path) -> None:
    sim, random = Cluster(3 + seed % 3, seed=seed), Random(seed)
    written, deleted = set[str](), set[str]()

    async def work(objects: list[Any], name: str) -> None:
        await asyncio.sleep(random.uniform(0, 0.004))
        await write(objects, name)
        written.add(name)
        if random.random() < 0.5:
            await delete(objects, name)
            deleted.add(name)

    async def scenario(replicas: dict[int, list[Any]]) -> None:
        calls = []
        for step in range(3):
            calls += [asyncio.create_task(work(x, f"{step}/{n}")) for n, x in replicas.items()]
            nodes = random.sample(sim.nodes, len(sim.nodes))
            size = random.randrange(1, len(nodes))
            for target in nodes[size:]:
                sim.cut(nodes[0], target)
            await asyncio.sleep(random.uniform(0, 0.006))
            sim.heal()
            sim.partition(nodes[:size], nodes[size:])
            await asyncio.sleep(random.uniform(1, 5))
            if random.random() < 0.5:
                sim.heal()
                await asyncio.sleep(random.uniform(0, 3))
        sim.heal()
        await asyncio.gather(*calls)
        await asyncio.sleep(8)
        await check(replicas, written, deleted)

    run(sim, scenario, tmp_path if seed % 2 else None)
