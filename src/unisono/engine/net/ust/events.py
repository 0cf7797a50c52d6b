"""The requests and effects that only the secure transport has.

`links.events` has those that it shares with knet.
"""

from typing import TypeAlias

from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono.engine.net.links.events import CommonEffect, CommonRequest
from unisono.engine.net.ust.wire import Peers, Record, Rotate


@event
class SendRecord:
    """Request to send a record to a peer. It is dropped if there is no session."""

    node: NodeId
    record: Record


@event
class KeysChanged:
    """Notification that the context's keyring has changed and new handshakes use its active key."""


Request: TypeAlias = CommonRequest | SendRecord | KeysChanged


@event
class SessionEstablished:
    """A new session with a peer is in use, authenticated with the authkey `kid`."""

    node: NodeId
    kid: bytes
    is_new_incarnation: bool
    """Whether the peer's daemon has started or restarted since the previous session."""


@event
class KeyReceived:
    """A peer has sent a chunk of an authkey over its session."""

    node: NodeId
    record: Rotate


@event
class PeersReceived:
    """A peer has sent the addresses of the other nodes that it can reach."""

    node: NodeId
    record: Peers


@event
class UnlistedHello:
    """A node that has the authkey but is not in the configuration has sent a HELLO."""

    node: NodeId
    source: str
    """The sender's address and port."""


Effect: TypeAlias = CommonEffect | SessionEstablished | KeyReceived | PeersReceived | UnlistedHello
