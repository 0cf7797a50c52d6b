"""Nodes as the daemon lists them: their names and their addresses.

Corosync:    lib/cfg.c (corosync_cfg_get_node_addrs); man page cmap_keys(7), nodelist.*.
"""

import socket

from unisono._base.wire.ipc import cfg
from unisono._client.key_map import KeyMap
from unisono._client.service import Service


def node_addresses(service: Service, node: int) -> list[str]:
    """The addresses of a node, in the order of its links; `service` is cfg. ClusterError."""

    def decode(reply: memoryview) -> tuple[int, cfg.NodeAddrsReply]:
        decoded = cfg.decode_get_node_addrs_reply(reply)
        return decoded.error, decoded

    reply = service.ask(cfg.encode_get_node_addrs(node), decode)
    return [socket.inet_ntop(reply.family, address) for address in reply.addresses]


def node_name(keys: KeyMap, node: int) -> str | None:
    """What the nodelist calls a node, if anything. ClusterError."""
    for key in keys.keys("nodelist.node."):
        if key.endswith(".nodeid") and keys.number(key) == node:
            return keys.text(key.removesuffix("nodeid") + "name")
    return None
