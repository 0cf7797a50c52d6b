"""Reads the configured nodes of the ring, any of which may be a host that runs VMs."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, TypeVar

from unisono._base.errors import ClusterError, CsError
from unisono._base.inline_calls import run_inline
from unisono.engine.client.aio.node import Node
from unisono.engine.client.cmap_client import (
    CmapClient,
    node_addresses,
    node_name,
    read_node_addresses,
)
from unisono.engine.client.service import Service, ServiceError

_Result = TypeVar("_Result")


async def read_voters(node: Node, instance: Any) -> tuple[frozenset[int], bool]:
    """Return the IDs in the node list, and whether there may be a quorum device.

    Assuming a device costs nothing with Corosync, which keeps its quorum while a ring is forming.

    Raises:
        ClusterError: If the daemon does not respond.
    """
    if node.protocol == "qb":
        return frozenset(await _in_thread(read_node_addresses, instance)), True
    status = await node.status()
    return frozenset(status["nodes"]), "quorum_device" in status


async def read_names(nodes: Iterable[int], instance: Any) -> dict[int, str]:
    """Return each node's name in the node list, or ""; raise ClusterError if that fails."""

    def read() -> dict[int, str]:
        with CmapClient(instance) as keys:
            return {node: node_name(keys, node) or "" for node in nodes}

    return {} if run_inline.get() else await _in_thread(read)  # simulations have no CMAP


async def read_addresses(node_id: int, instance: str | None) -> list[str]:
    """Return a node's ring addresses; raise ClusterError if the daemon does not respond."""
    return await _in_thread(_read_addresses, node_id, instance)


def _read_addresses(node_id: int, instance: str | None) -> list[str]:
    """Combine the node list's entries with the addresses that the daemon has resolved them to.

    A name alone is useless while the name server is down, and it may have run on the lost host.
    The daemon's reply alone is incomplete, because it holds only one address family.
    """
    addresses = read_node_addresses(instance).get(node_id, [])
    with Service("cfg", instance) as cfg, suppress(ServiceError):  # it has no address for the node
        addresses += node_addresses(cfg, node_id)
    return list(dict.fromkeys(addresses))


async def _in_thread(function: Callable[..., _Result], *arguments: object) -> _Result:
    try:
        return await asyncio.to_thread(function, *arguments)
    except RuntimeError as error:  # no thread can start
        raise ClusterError(CsError.NO_RESOURCES, f"cannot read the node list: {error}") from error
