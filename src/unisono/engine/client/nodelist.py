"""Look-up of node names and addresses in a running daemon.

See corosync_cfg_get_node_addrs in lib/cfg.c, and the nodelist keys in cmap_keys(7).
"""

import socket

from unisono._base.ids import default_host_name
from unisono.engine.client.cmap_client import CmapClient
from unisono.engine.client.service import Service
from unisono.engine.wire.ipc import cfg


def node_addresses(service: Service, node: int) -> list[str]:
    """Ask the CFG service for the addresses of a node, in link order.

    Raises:
        ClusterError: If the request fails, for example because the node is unknown.
    """

    def decode(reply: memoryview) -> tuple[int, cfg.NodeAddrsReply]:
        decoded = cfg.decode_get_node_addrs_reply(reply)
        return decoded.error, decoded

    reply = service.query(cfg.encode_get_node_addrs(node), decode)
    return [socket.inet_ntop(reply.family, address) for address in reply.addresses]


def node_name(keys: CmapClient, node: int) -> str | None:
    """Return the name of a node in the nodelist, or None if it has no name."""
    for key in keys.keys("nodelist.node."):
        if key.endswith(".nodeid") and keys.number(key) == node:
            return keys.text(key.removesuffix("nodeid") + "name")
    return None


def host_name(keys: CmapClient, node: int) -> str:
    """Return the name by which fencing, the pair and AIS know a node."""
    return node_name(keys, node) or default_host_name(node)
