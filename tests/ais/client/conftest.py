"""Programs of three users on two nodes."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.ais.client.cluster import Cluster

USERS = {"alice": (1, 1001), "alice-2": (2, 1001), "bob": (2, 1002), "root": (1, 0)}
"""Node and user by name of the directory to connect to."""


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(1, 2)
    for name, (node, uid) in USERS.items():
        await cluster.serve(tmp_path / name, node, uid)
    yield cluster
    await cluster.close()
