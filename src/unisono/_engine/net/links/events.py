"""Events: what a driver asks of a transport's machine, and what it must carry out.

Interface:   requests for `submit`, effects from `drain`, which all transports have; a transport may
             have more of its own.
Invariants:  a way is a node and a link; which address that is, the owner knows.
"""

from collections.abc import Sequence
from typing import Final, TypeAlias

from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono._base.ring_interface import Buffer, Log, SendAll, SendTo
from unisono._engine.net.links.link_config import LinkConfig

Path: TypeAlias = tuple[NodeId, int]
"""A node, and the number of the link to it."""

EVERYBODY: Final = NodeId(0)
"""As a target: every other node."""

# -- requests -----------------------------------------------------------------------------------


@event
class Begin:
    """The sockets are open: greet everybody."""


@event
class Farewell:
    """This daemon ends now, on purpose: tell everybody, then say nothing more."""


@event
class Unreachable:
    """The kernel was told that nobody listens there: a hint that anybody can forge."""

    node: NodeId
    link: int


@event
class PathLimit:
    """The interface of the link takes UDP payloads of at most so many bytes."""

    link: int
    bytes: int


@event
class Paused:
    """This process stood still, perhaps as a machine that was rolled back: use fresh keys."""


@event
class Reconfigure:
    """Other nodes, links or priorities hold from now on."""

    plan: LinkConfig


CommonRequest: TypeAlias = (
    SendTo | SendAll | Begin | Farewell | Unreachable | PathLimit | Paused | Reconfigure
)

# -- effects ------------------------------------------------------------------------------------


@event
class Transmit:
    """Send every packet, in order, over every way."""

    ways: tuple[Path, ...]
    packets: Sequence[bytes]
    """Several of one size as a DatagramBatch."""


@event
class FramesReceived:
    """Datagrams of a node, new and in order; authentic, if the transport has keys."""

    node: NodeId
    frames: list[Buffer]


@event
class PeerGone:
    """The daemon on the node has ended: it said so, or its port is closed and it is silent."""

    node: NodeId


CommonEffect: TypeAlias = Transmit | FramesReceived | PeerGone | Log
