#!/usr/bin/env bash
# tooz 9.2.0: adding a node to a hash ring again with a lower weight changes only the weight that the ring reports.
#
# The points of the higher weight stay on the ring, so the node keeps its share. `remove_node` deletes only the points
# of the lower weight, and the ring then goes on assigning objects to a node that it no longer lists.
cd "$(dirname "$0")"
packages=(tooz==9.2.0)
. ./python.sh
observe <<'END'
from tooz.hashring import HashRing


def share(ring, node):
    return sum(node in ring.get_nodes(b"%d" % number) for number in range(1000))


ring = HashRing(["a"])
ring.add_node("b", weight=9)
before = share(ring, "b")
ring.add_node("b", weight=1)
expect("weights after the change", ring.nodes, {"a": 1, "b": 1})
expect("the share of b is unchanged", share(ring, "b") == before > 800, True)
ring.remove_node("b")
expect("nodes after removing b", [*ring.nodes], ["a"])
expect("b still gets most objects", share(ring, "b") > 800, True)
END
