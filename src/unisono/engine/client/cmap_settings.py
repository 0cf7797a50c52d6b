"""The cluster's settings, as a daemon that speaks only libqb reports them."""

import re
from pathlib import Path
from typing import Final

from unisono._base.errors import UsageError
from unisono.engine.client.cmap_client import CmapClient
from unisono.engine.client.nodelist import host_name

_NODE_KEY: Final = re.compile(r"nodelist\.node\.(\d+)\.")


def count_configured_nodes(instance: Path | None) -> int:
    """Return the length of the node list, or else the expected votes. The call blocks.

    The size of the current ring would not do: each partition would start a cluster of its own.
    """
    with CmapClient(None if instance is None else str(instance)) as cmap:
        entries = {found[1] for key in cmap.keys("nodelist.") if (found := _NODE_KEY.match(key))}
        count = len(entries) or cmap.number("quorum.expected_votes")
    if not count:
        raise UsageError(
            "the daemon has no node list: pass the number of members as `voters` or --size"
        )
    return count


def read_node_addresses(instance: str | None) -> dict[int, list[str]]:
    """Return the ring addresses of each node in the node list, by node ID. The call blocks."""
    with CmapClient(instance) as cmap:
        addresses: dict[int, list[str]] = {}
        for key in list(cmap.keys("nodelist.")):
            if (found := _NODE_KEY.match(key)) and key.endswith("_addr"):
                node, address = cmap.number(f"{found[0]}nodeid"), cmap.text(key)
                if node and address:
                    addresses.setdefault(node, []).append(address)
        return addresses


def read_host_names(instance: Path | None) -> dict[int, str]:
    """Return the name of each node in the node list, by node ID. The call blocks."""
    with CmapClient(None if instance is None else str(instance)) as cmap:
        keys = [key for key in cmap.keys("nodelist.node.") if key.endswith(".nodeid")]
        return {node: host_name(cmap, node) for node in map(cmap.number, keys) if node}


def read_failure_detection_ms(instance: Path | None) -> int:
    """Return the token timeout plus the consensus timeout, or 0 if unknown. The call blocks."""
    with CmapClient(None if instance is None else str(instance)) as cmap:
        return sum(
            cmap.number(f"runtime.config.totem.{key}") or 0 for key in ("token", "consensus")
        )


def read_failover_timeout_ms(instance: Path | None) -> int:
    """Return the failover timeout that is in force, or 0 if there is none. The call blocks."""
    with CmapClient(None if instance is None else str(instance)) as cmap:
        return cmap.number("runtime.config.totem.failover_timeout") or 0
