"""Stores that were created while their nodes were clusters of one, and then meet."""

import shutil
from pathlib import Path

import pytest

from unisono import Dict, Unavailable
from unisono.testing import Cluster


def create_store(directory: Path, node: int) -> None:
    """Leave `node` the data directory of a single voter, which holds that number."""
    cluster = Cluster(1, seed=node)

    async def main() -> None:
        cluster.start_members(data_dir=directory / "alone")
        async with cluster.connect(1) as client:
            await (await client.open("config", Dict)).set("origin", node)
        await cluster.stop_member(1)

    cluster.run(main())
    (directory / "alone" / "node1").rename(directory / f"node{node}")


async def assert_refuses(cluster: Cluster, node: int) -> None:
    async with cluster.connect(node, timeout=30) as client:
        with pytest.raises(Unavailable, match="one voter, but the cluster has 3 nodes"):
            await (await client.open("config", Dict)).set("origin", 0)
        with pytest.raises(Unavailable, match="one voter"):
            await client.lock("job").acquire(timeout=30)


async def read_origin(cluster: Cluster, node: int) -> object:
    async with cluster.connect(node, timeout=60) as client:
        return await (await client.open("config", Dict)).get("origin")


@pytest.mark.long
def test_stores_of_single_nodes_do_not_serve_side_by_side(tmp_path: Path) -> None:
    """Service resumes, with the data of the first, once another node has an empty directory."""
    for node in (1, 2, 3):
        create_store(tmp_path, node)
    cluster = Cluster(3)

    async def main() -> None:
        cluster.start_members(data_dir=tmp_path)
        for node in cluster.nodes:
            await assert_refuses(cluster, node)
        for node in (2, 3):
            await cluster.stop_member(node)
            shutil.rmtree(tmp_path / f"node{node}")
        cluster.start_members(2)
        assert [await read_origin(cluster, node) for node in (1, 2)] == [1, 1]

    cluster.run(main())


def test_single_voter_serves_if_the_operator_has_chosen_it(tmp_path: Path) -> None:
    create_store(tmp_path, 1)
    cluster = Cluster(3)

    async def main() -> None:
        cluster.start_members(1, data_dir=tmp_path, voters=1)
        assert await read_origin(cluster, 1) == 1

    cluster.run(main())
