"""Events: what the secure transport takes and does besides what every transport does.

Interface:   requests for `SecureTransport.submit`, effects from `SecureTransport.drain`; those of
             all transports are in links.events.
"""

from typing import TypeAlias

from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono._engine.net.links.events import CommonEffect, CommonRequest
from unisono._engine.net.ust.wire.records import Peers, Record, Rotate

# -- requests -----------------------------------------------------------------------------------


@event
class Tell:
    """Send this record to the node in its session; without a session it is dropped."""

    node: NodeId
    record: Record


@event
class KeysChanged:
    """The keyring of the context was changed: greet with the active key from now on."""


Request: TypeAlias = CommonRequest | Tell | KeysChanged

# -- effects ------------------------------------------------------------------------------------


@event
class LeftOut:
    """The node is heard, but not by all with whom this one forms a ring: its frames are dropped."""

    node: NodeId


@event
class SessionEstablished:
    """A new session with the node is in use; its handshake was made with the authkey `kid`."""

    node: NodeId
    kid: bytes
    is_new_life: bool
    """Whether the peer's daemon was started since the last session."""


@event
class KeyReceived:
    """A peer tells of an authkey, in its session."""

    node: NodeId
    record: Rotate


@event
class PeersReceived:
    """A peer tells whom else it hears, in its session."""

    node: NodeId
    record: Peers


@event
class StrangerGreeted:
    """A node that is not in the configuration greets, and has the authkey."""

    node: NodeId
    source: str
    """Its address with the port."""


Effect: TypeAlias = (
    CommonEffect | LeftOut | SessionEstablished | KeyReceived | PeersReceived | StrangerGreeted
)
