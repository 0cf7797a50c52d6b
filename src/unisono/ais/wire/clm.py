"""Messages of the cluster membership service (CLM).

Flag and change values match the AIS specification.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from unisono.ais.wire.records import Int, Items

LOCAL_NODE: Final = 0xFFFF_FFFF
"""The node ID that stands for the client's own node in a request."""
UNKNOWN_TIME: Final = -(1 << 63)
"""The value of SA_TIME_UNKNOWN."""
ANY_NUMBER: Final = -1


class Track(IntEnum):
    """Flags that select which membership information a client receives."""

    CURRENT = 1
    """Return the current members."""
    CHANGES = 2
    """On each change, report all members and the nodes that left."""
    CHANGES_ONLY = 4
    """On each change, report only the nodes that changed."""
    LOCAL = 8
    """Report only the client's own node."""


class Change(IntEnum):
    """How a node's membership changed since the previous view."""

    NO_CHANGE = 1
    JOINED = 2
    LEFT = 3
    RECONFIGURED = 4


class TrackCluster(NamedTuple):
    """A request to start tracking the membership, replacing any earlier tracking flags.

    The result is a `ClusterView`, which lists no nodes unless CURRENT is set.
    """

    flags: Int
    has_callback: bool = True
    """Whether the client can receive change notifications."""
    nodes_max: Int = ANY_NUMBER
    """The maximum number of nodes that the client accepts in the result."""


class StopTracking(NamedTuple):
    """A request to stop membership notifications."""


class GetNode(NamedTuple):
    """A request for the description of one node. The result is `ClusterNode`."""

    node: Int = LOCAL_NODE
    timeout: Int = 1


# -- Results and notifications ---------------------------------------------------------------------


class ClusterNode(NamedTuple):
    """A cluster node, with its ID, name, addresses and membership status."""

    node: Int
    name: bytes
    addresses: Items[bytes]
    """The node's network addresses in text form."""
    is_member: bool
    booted: Int
    """The node's start time in nanoseconds since the epoch, or -2**63 until it reports one."""
    initial_view: Int
    """The number of the view in which the node joined."""


class ViewNode(NamedTuple):
    """A node and the change in its membership since the previous view."""

    node: ClusterNode
    change: Change


class ClusterView(NamedTuple):
    """A view of the cluster membership.

    Each item of `nodes` has a `node` (a `ClusterNode`) and a `change` (a `Change`).
    """

    number: Int
    """The view number, which increases with each membership change."""
    nodes: Items[ViewNode]
    members: Int
    """The number of current members, not counting nodes that have left."""


MESSAGES: Final = (TrackCluster, StopTracking, GetNode, ClusterNode, ClusterView)
"""The message types in numbering order. Append new types at the end."""
