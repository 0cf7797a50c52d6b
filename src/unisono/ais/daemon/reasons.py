"""The explanations that clients (bytes) and operators (text) get when service is interrupted."""

from typing import Final

NO_QUORUM: Final = b"this node has no quorum; the request was not executed"
TOO_FEW_DAEMONS: Final = (
    b"too few daemons are available for a quorum; the request was not executed "
    b"(see `unisono ais status`)"
)
NO_STATE: Final = (
    b"the replicas are not in sync yet; the request was not executed (see `unisono ais status`)"
)
RING_LOST: Final = b"the local ring daemon was lost; the request was not executed"
STALLED: Final = (
    b"writes have stalled (the ring daemon or disks hang, or this replica is lagging); "
    b"the request was not executed"
)
NO_STORAGE: Final = b"this node cannot write to its state directory; the request was not executed"
WRONG_STATE: Final = (
    b"the cluster's state is not the one that ais.state_id names, so data may have been lost; "
    b"the request was not executed"
)
LOST: Final = b"this node was partitioned; the cluster has released the client's resources"
DIVERGED: Final = b"the replica on this node has diverged and is being replaced"
DIVERGED_REPEATEDLY: Final = (
    "the replica on this node has diverged repeatedly: check that all nodes run the same "
    "version, and test this host's memory"
)
FIRST_START: Final = (
    "No daemon that is present has any data, and an absent one might. If this is the first start "
    "and you cannot wait, set ais.nodes to the number of daemons that are running"
)
FEWER_NODES: Final = "To continue with the daemons that are running, set ais.nodes to their number"
NEW_STATE: Final = (
    "No daemon has any data, so the cluster starts with an empty state. Unless this is its first "
    "start, all earlier objects are lost: stop the daemons and restore a backup"
)
