"""What the parts of the secure transport share: a node's keys, its sessions and its events.

`Context` holds the node's identity, keyring and session table for all of its peers. The owner
supplies the randomness: the kernel's in a daemon, a seeded generator in the simulator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from cryptography.exceptions import InvalidTag

from unisono._base.crypto import ClusterKeys, ReplayWindow
from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import SECOND, Buffer, Nanos, NodeId
from unisono.engine.limits import stretch
from unisono.engine.net.links.events import CommonEffect, CommonRequest
from unisono.engine.net.ust.noise import Secrets, StaticKeys
from unisono.engine.net.ust.sender_keys import Cipher
from unisono.engine.net.ust.wire import (
    HEADER_BYTES,
    Header,
    PacketType,
    Payload,
    Peers,
    Record,
    Rotate,
    decode_records,
    encode_nonce,
    encode_records,
)
from unisono.engine.wire.announcement import THIS_NODE, Announcement

PAIR_WINDOW: Final = 1_024
SESSION_RENEW_NS: Final = 120 * SECOND
"""The session age at which the node with the lower ID starts a new handshake."""
SESSION_OLD_NS: Final = 180 * SECOND
"""The session age at which a warning is logged because renewal keeps failing."""
SESSION_PACKETS_MAX: Final = 1 << 20
"""The number of packets after which a session is due for renewal."""
SALT_BYTES: Final = 4
SESSION_LINGER_NS: Final = 10 * SECOND
"""How long a session still accepts packets after its successor is confirmed."""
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


@dataclass(slots=True)
class Keyring:
    """The keys for handshakes, which are initiated with `active` and accepted with any of them."""

    active: ClusterKeys
    next: ClusterKeys | None = None
    """The key being installed; all nodes accept it before any node initiates with it."""
    previous: ClusterKeys | None = None
    """The former active key, accepted until it is removed because absent nodes still use it."""
    retired: tuple[bytes, ...] = ()
    """The fingerprints of removed keys."""

    def find(self, kid: bytes) -> ClusterKeys | None:
        """Return the key with fingerprint `kid`, or None."""
        for keys in (self.active, *self.others):
            if keys.kid == kid:
                return keys
        return None

    @property
    def others(self) -> list[ClusterKeys]:
        """The keys that are accepted in addition to the active one."""
        return [keys for keys in (self.next, self.previous) if keys is not None]


class Session:
    """The local end of an encrypted session with one peer.

    It is comparable to a WireGuard keypair. Each packet is accepted only once.
    """

    __slots__ = (
        "_counter", "_me", "_receive", "_send", "_window", "clock_ahead_ms", "created_at", "index",
        "kid", "name", "peer", "read_until",
    )  # fmt: skip

    def __init__(
        self,
        me: NodeId,
        cipher: Cipher,
        index: int,
        peer: Payload,
        secrets: Secrets,
        kid: bytes,
        now: Nanos,
    ) -> None:
        """Create a session from a completed handshake.

        `index` is our session index, `peer` the peer's handshake payload, and `kid` the fingerprint
        of the authkey.
        """
        self._me = me
        self._send = cipher(secrets.send)
        self._receive = cipher(secrets.receive)
        self._window = ReplayWindow(PAIR_WINDOW)
        self._counter = 0
        self.index = index
        self.peer = peer
        self.name = secrets.hash[:8].hex()
        """A non-secret identifier for logs, identical at both ends."""
        self.created_at = now
        self.kid = kid
        self.read_until: Nanos | None = None
        """When the session expires; set once it has been replaced."""
        self.clock_ahead_ms: int | None = None
        """How far the peer's wall clock is ahead of ours, ignoring network delay."""

    @property
    def is_exhausted(self) -> bool:
        """Whether the session has reached its packet limit."""
        return self._counter >= SESSION_PACKETS_MAX

    def seal(self, records: Iterable[Record], salt: bytes) -> bytes:
        """Encrypt `records` into a PAIR packet. `salt` must be 4 fresh random bytes.

        The salt keeps nonces unique if a VM snapshot is restored and the counter repeats.
        """
        counter = self._counter
        self._counter = counter + 1
        number = int.from_bytes(salt, "big")
        header = Header(PacketType.PAIR, 0, self.peer.session, self._me, number, counter).encode()
        nonce = encode_nonce(number, counter)
        return header + self._send.encrypt(nonce, encode_records(records), header)

    def open(self, header: Header, packet: Buffer) -> list[Record]:
        """Decrypt a PAIR packet and return its records.

        Raises:
            Forged: If the packet fails authentication.
            Replayed: If the packet is a duplicate or too old.
            WireError: If the records are malformed.
        """
        view = memoryview(packet)
        nonce = encode_nonce(header.salt, header.counter)
        try:
            body = self._receive.decrypt(nonce, view[HEADER_BYTES:], view[:HEADER_BYTES])
        except InvalidTag:
            raise Forged("session packet failed authentication") from None
        if not self._window.accept(header.counter):
            raise Replayed(f"session packet with counter {header.counter} is a replay")
        return decode_records(body)


class Forged(WireError):
    """A packet failed authentication with the session's keys."""


class Replayed(WireError):
    """An authentic packet was rejected by the replay window."""


# -- Requests and effects specific to the secure transport -----------------------------------------
# `links.events` has the common ones.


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
