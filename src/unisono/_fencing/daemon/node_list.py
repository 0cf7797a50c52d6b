"""Reads the configured nodes of the ring, any of which may be a host that runs VMs."""

import asyncio
from typing import Any

import unisono
from unisono._base.errors import ClusterError, UsageError
from unisono._client.cmap_settings import read_node_addresses


async def read_node_ids(node: unisono.Node, instance: Any) -> frozenset[int]:
    """Return the IDs in the node list; raise ClusterError if the daemon does not respond."""
    if node.protocol == "qb":
        return frozenset(await asyncio.to_thread(read_node_addresses, instance))
    return frozenset((await node.status())["nodes"])


async def read_addresses(node_id: int, instance: str | None) -> list[str]:
    """Return the ring addresses of a node, or nothing if they cannot be read."""
    try:
        return (await asyncio.to_thread(read_node_addresses, instance)).get(node_id, [])
    except (ClusterError, UsageError):
        return []
