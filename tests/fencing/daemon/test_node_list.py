"""Tests of reading the ring addresses at which a lost host is probed."""

from ipaddress import ip_address
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.cli.conftest import instance
from unisono._base.errors import ClusterError
from unisono.engine.client.cmap_client import ListedNode
from unisono.fencing.daemon import host_group
from unisono.fencing.daemon.host_group import read_addresses

__all__ = ["instance"]


@pytest.mark.long
async def test_name_comes_with_the_address_that_the_daemon_resolved(instance: Path) -> None:
    listed = [ListedNode(1, "", ("host1.invalid",))]
    with patch.object(host_group, "read_node_list", return_value=listed):
        name, address = await read_addresses(1, str(instance))
    assert name == "host1.invalid"
    assert ip_address(address).is_loopback
    assert await read_addresses(1, str(instance)) == [address]
    assert await read_addresses(2, str(instance)) == []


async def test_missing_daemon_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match="Cannot connect"):
        await read_addresses(1, str(tmp_path))


async def test_lack_of_threads_is_a_cluster_error(tmp_path: Path) -> None:
    with patch("asyncio.to_thread", side_effect=RuntimeError("can't start new thread")):
        with pytest.raises(ClusterError, match="can't start new thread"):
            await read_addresses(1, str(tmp_path))
