"""The context that all peers of one node share: its identity, its keys and its session table.

The owner supplies the randomness: the kernel's in a daemon, a seeded generator in the simulator.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from unisono._base.crypto import ClusterKeys
from unisono._base.ids import SECOND, NodeId
from unisono.engine.limits import stretch
from unisono.engine.net.ust.authkeys import Keyring
from unisono.engine.net.ust.noise import StaticKeys
from unisono.engine.net.ust.sender_keys import Cipher
from unisono.engine.net.ust.session import Session
from unisono.engine.wire.announcement import THIS_NODE, Announcement

_PROLOGUE: Final = b"unisono/ust1"
RETRY_NS_MAX: Final = 15 * SECOND
"""The longest interval between handshakes, however large the cluster is."""
Entropy = Callable[[int], bytes]
"""A function that returns the given number of fresh random bytes."""


def no_wall_clock() -> int:
    """Return 0, for a node that does not report its wall clock time to peers."""
    return 0


@dataclass(slots=True)
class Context:
    """The identity, keys and sessions that all peers of one node share."""

    me: NodeId
    cluster: str
    keyring: Keyring
    cipher: Cipher
    entropy: Entropy
    boot: bytes
    """16 random bytes that identify this incarnation of the daemon."""
    config_version: int = 0
    accepts_unlisted: bool = False
    """Whether to report unlisted nodes that have the authkey, and addresses shared by peers."""
    wall_ms: Callable[[], int] = no_wall_clock
    """Returns milliseconds since the Unix epoch; used only to report clock skew."""
    static_keys: dict[NodeId, StaticKeys] = field(default_factory=dict)
    """The static keys for each peer at security level 2; empty at level 1."""
    sessions: dict[int, tuple[NodeId, Session]] = field(default_factory=dict)
    """The sessions that can receive packets, by local session index."""
    announcement: Announcement = THIS_NODE
    node_count: int = 0
    """The size of the cluster; set by the transport."""

    def stretch(self, interval_ns: int) -> int:
        """Return an interval between handshakes that is adapted to the size of the cluster."""
        return min(stretch(interval_ns, self.node_count), RETRY_NS_MAX)

    def new_index(self) -> int:
        """Return an unused 32-bit session index, chosen at random so that it reveals nothing."""
        while True:
            index = int.from_bytes(self.entropy(4), "big")
            if index and index not in self.sessions:
                return index

    def prologue(self, keys: ClusterKeys, initiator: NodeId, responder: NodeId) -> bytes:
        """Return the Noise prologue, which binds a handshake to the cluster, nodes and key."""
        ends = initiator.to_bytes(4, "big") + responder.to_bytes(4, "big")
        return _PROLOGUE + b"\0" + self.cluster.encode() + b"\0" + ends + keys.kid
