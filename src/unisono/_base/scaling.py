"""The growth of protocol intervals with the size of the cluster.

A node that sends to every peer at a fixed interval has more work in a larger cluster, until it
cannot keep up and its retries add to the overload. Intervals that grow with the number of nodes
bound the load on each of them, as in RTCP (RFC 3550, section 6.2) and in SWIM's round-robin probes
(Das, Gupta and Motivala, 2002).
"""

from typing import Final

SMALL_CLUSTER_NODES: Final = 5
"""The largest cluster that uses the basic intervals."""


def extra_nodes(node_count: int) -> int:
    """Return by how many nodes a cluster exceeds a small one."""
    return max(0, node_count - SMALL_CLUSTER_NODES)


def stretch(interval: int, node_count: int) -> int:
    """Return `interval` plus half of it for each extra node.

    One packet to every peer per stretched interval makes at most four per `interval`.
    """
    return interval + interval * extra_nodes(node_count) // 2
