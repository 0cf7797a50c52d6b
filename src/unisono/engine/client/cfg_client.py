"""Blocking queries of the CFG service. See corosync_cfg_get_node_addrs in Corosync's lib/cfg.c."""

import socket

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
