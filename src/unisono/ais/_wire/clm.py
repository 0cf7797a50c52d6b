"""CLM, the cluster membership service: which nodes are there.

Interface:   requests, then results and notices; flags and changes have the numbers of AIS.
"""

from enum import IntEnum
from typing import Final, NamedTuple

LOCAL_NODE: Final = 0xFFFF_FFFF
"""In a question: the node of the program."""
UNKNOWN_TIME: Final = -(1 << 63)
"""SA_TIME_UNKNOWN."""
ANY_NUMBER: Final = -1


class Track(IntEnum):
    """What a program wants to hear."""

    CURRENT = 1
    """The members now."""
    CHANGES = 2
    """All members at each change, and those that left."""
    CHANGES_ONLY = 4
    """Only what changed."""
    LOCAL = 8
    """Only about the program's own node."""


class Change(IntEnum):
    """What a view says about a node."""

    NO_CHANGE = 1
    JOINED = 2
    LEFT = 3
    RECONFIGURED = 4


class TrackCluster(NamedTuple):
    """Result: `ClusterView`; without CURRENT it is empty. It replaces what was wanted before."""

    flags: int
    has_callback: bool = True
    """Whether the program can be told of changes."""
    nodes_max: int = ANY_NUMBER
    """Space for the result."""


class StopTracking(NamedTuple):
    """No more notices."""


class AskNode(NamedTuple):
    """Result: `ClusterNode`."""

    node: int = LOCAL_NODE
    timeout: int = 1


# -- results and notices ---------------------------------------------------------------------------


class ClusterNode(NamedTuple):
    """One node."""

    node: int
    name: bytes
    addresses: tuple[bytes, ...]
    """As text."""
    is_member: bool
    booted: int
    """Wall-clock time; `UNKNOWN_TIME` until the node has said it."""
    initial_view: int
    """Number of the view in which it came."""


class ViewNode(NamedTuple):
    """A node in a view."""

    node: ClusterNode
    change: Change


class ClusterView(NamedTuple):
    """Result of `TrackCluster`, and notice of a change."""

    number: int
    """Grows with each change of the membership."""
    nodes: tuple[ViewNode, ...]
    members: int
    """How many there are; those that left do not count."""


MESSAGES: Final = (TrackCluster, StopTracking, AskNode, ClusterNode, ClusterView)
"""In the order of their numbers; new ones come last."""
