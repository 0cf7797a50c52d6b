"""Messages of the cluster membership service (CLM).

Flag and change values match the AIS specification.
"""

from enum import IntEnum
from typing import Final, NamedTuple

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

    flags: int
    has_callback: bool = True
    """Whether the client can receive change notifications."""
    nodes_max: int = ANY_NUMBER
    """The maximum number of nodes that the client accepts in the result."""


class StopTracking(NamedTuple):
    """A request to stop membership notifications."""


class GetNode(NamedTuple):
    """A request for the description of one node. The result is `ClusterNode`."""

    node: int = LOCAL_NODE
    timeout: int = 1


# -- Results and notifications ---------------------------------------------------------------------


class ClusterNode(NamedTuple):
    """A cluster node, with its ID, name, addresses and membership status."""

    node: int
    name: bytes
    addresses: tuple[bytes, ...]
    """The node's network addresses in text form."""
    is_member: bool
    booted: int
    """The node's start time in nanoseconds since the epoch, or -2**63 until it reports one."""
    initial_view: int
    """The number of the view in which the node joined."""


class ViewNode(NamedTuple):
    """A node and the change in its membership since the previous view."""

    node: ClusterNode
    change: Change


class ClusterView(NamedTuple):
    """A view of the cluster membership.

    Each item of `nodes` has a `node` (a `ClusterNode`) and a `change` (a `Change`).
    """

    number: int
    """The view number, which increases with each membership change."""
    nodes: tuple[ViewNode, ...]
    members: int
    """The number of current members, not counting nodes that have left."""


MESSAGES: Final = (TrackCluster, StopTracking, GetNode, ClusterNode, ClusterView)
"""The message types in numbering order. Append new types at the end."""
