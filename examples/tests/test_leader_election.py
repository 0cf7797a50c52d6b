"""Test the unmodified leader_election.py on a simulated cluster with crashes and partitions.

pytest -p unisono.testing.plugin --cluster-seeds 20 examples/tests
"""

import asyncio
from collections.abc import Callable

import pytest

from examples import leader_election
from unisono.testing import Cluster


def leaders(capsys: pytest.CaptureFixture[str]) -> list[str]:
    """Return the members that have announced their leadership since the previous call."""
    lines = capsys.readouterr().out.splitlines()
    return [line.split()[0] for line in lines if line.endswith("leads (that is me)")]


def test_next_candidate_leads_after_leader_fails(
    cluster: Callable[..., Cluster], capsys: pytest.CaptureFixture[str]
) -> None:
    c = cluster(3)

    async def main() -> None:
        first = c.spawn(2, leader_election.main)
        await asyncio.sleep(1)
        second = c.spawn(3, leader_election.main)
        await asyncio.sleep(1)
        third = c.spawn(1, leader_election.main)
        await asyncio.sleep(1)
        assert leaders(capsys) == [str(first)]

        c.power_off(2)
        await asyncio.sleep(20)  # virtual time; detection takes a token timeout
        assert leaders(capsys) == [str(second)]

        second.kill()
        await asyncio.sleep(1)  # the local daemon detects the exit immediately
        assert leaders(capsys) == [str(third)]

    c.run(main())


def test_each_partition_elects_a_leader(
    cluster: Callable[..., Cluster], capsys: pytest.CaptureFixture[str]
) -> None:
    c = cluster(3)

    async def main() -> None:
        candidates = {}
        for node in c.nodes:
            candidates[node] = c.spawn(node, leader_election.main)
            await asyncio.sleep(1)
        assert leaders(capsys) == [str(candidates[1])]

        c.partition([1], [2, 3])
        await asyncio.sleep(20)
        assert leaders(capsys) == [str(candidates[2])]

        c.heal()
        await asyncio.sleep(20)
        assert leaders(capsys) == []  # the side with the lowest member keeps its leader

        candidates[1].kill()
        await asyncio.sleep(1)
        assert leaders(capsys) == [str(candidates[2])]

    c.run(main())
