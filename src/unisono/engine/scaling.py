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
    """Return `interval`, lengthened for a cluster of this size.

    Each extra node adds half of it at first, which keeps a node's packet rate constant. The share
    rises to three halves, because the packets of a larger cluster also take longer to process.
    """
    extra = extra_nodes(node_count)
    return interval + interval * extra * min(32 + extra, 96) // 64
