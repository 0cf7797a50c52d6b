"""Requests, events and effects exchanged between the services, the ring and the transport.

All three layers import this module, so none has to import another. Its messages and configurations
correspond to totempg_groups_* in Corosync's exec/totempg.h, with the semantics of section 4 of "The
Totem Single-Ring Ordering and Membership Protocol".
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import NamedTuple, TypeAlias

from unisono._base.event import event
from unisono._base.ids import Buffer, ClientId, NodeId, RingId
from unisono.engine.quorum import Electorate


class Guarantee(IntEnum):
    """The delivery guarantee of a multicast.

    AGREED delivers in total order. SAFE also waits until every member has received the message.
    """

    AGREED = 0
    SAFE = 1


class ConfigurationKind(Enum):
    """The type of a configuration. A transitional one precedes each regular one."""

    TRANSITIONAL = "transitional"
    REGULAR = "regular"


class SubmitResult(Enum):
    """The outcome of submitting a request: accepted, or rejected because the queue is full."""

    ACCEPTED = "accepted"
    FULL = "full"


# -- Requests from the services to the ordering layer ----------------------------------------------


@event
class Multicast:
    """A request to send `payload` to all members of the process group `group`.

    `client` is the local client on whose behalf the message is sent, or 0 for the daemon's own
    messages. One client's messages stay in order, but may be overtaken by those of another.
    """

    group: bytes
    payload: Buffer
    guarantee: Guarantee = Guarantee.AGREED
    client: int = 0


@event
class SyncFinished:
    """Notification that the services have synchronised on `ring` and normal traffic may resume.

    `all_unisono` is True if all members are known to run Unisono. `level` is the highest ring
    level that they all support, or 0. Every member computes the same values.
    """

    all_unisono: bool
    ring: RingId
    level: int = 0


@event
class Leave:
    """A request to leave the ring gracefully. `Left` signals completion."""


@event
class ReformRing:
    """An administrator's request to form a new ring from all reachable nodes."""


@event
class NodeDown:
    """A request to form a ring without `node`, which seems to have exited.

    As an effect, it tells the transport that a node has announced its exit.
    """

    node: NodeId


@event
class Exclude:
    """A request to keep `nodes` out of all rings from now on. It replaces the previous one."""

    nodes: frozenset[NodeId]
    standby: Mapping[NodeId, frozenset[NodeId]] = field(default_factory=dict)
    """Working nodes to wait for whenever the others have no majority in `electorate`.

    Each comes with the nodes that it cannot share a ring with.
    """
    electorate: Electorate | None = None
    pending: frozenset[NodeId] = frozenset()
    """The nodes to fail if the consensus timeout expires, instead of all that have not agreed."""
    failover_ns: int = 0
    """The failover timeout to propose for new rings, or 0 for Corosync's timers."""
    distrusted: frozenset[NodeId] = frozenset()
    """The nodes whose failed lists must not be adopted, because the fault is probably their own."""


@event
class LeaseReceived:
    """A lease message from `node`, which need not be a member."""

    node: NodeId
    payload: bytes


# -- Events from the ordering layer to the services ------------------------------------------------


@event
class Delivered:
    """A message delivered in total order. `ring` and `seq` identify its last packet."""

    origin: NodeId
    group: bytes
    payload: memoryview
    ring: RingId
    seq: int


@event
class ConfigurationChanged:
    """A configuration change. `ring` is the new regular ring, even for a transitional one."""

    kind: ConfigurationKind
    ring: RingId
    members: tuple[NodeId, ...]
    left: tuple[NodeId, ...]
    joined: tuple[NodeId, ...]


@event
class LeaseChanged:
    """Notification that this node has lost or regained the lease that it needs to report quorum."""

    is_held: bool | None
    """None while a daemon that has resumed after a long pause is asking its peers."""


@event
class LeasesRefused:
    """Notification, also for the transport, of whether a member insists on Corosync's timers."""

    is_refused: bool


# -- Effects that the drivers execute --------------------------------------------------------------


@event
class RingInstalled:
    """Notification for the transport that a regular configuration has been installed."""

    ring: RingId
    members: tuple[NodeId, ...]
    is_synced: bool = False
    """Set in a second notification, which a large or quiet ring sends after synchronisation."""
    is_quiet: bool = False
    """Set in that notification if the ring's level lets the token replace pings."""


@event
class StoreVote:
    """Notification for the transport of whether this node's member of the store can vote."""

    quorum: int
    """The number of voters that the store needs, or 0 if the member cannot be one of them."""
    is_guest: bool = False
    """Whether the ring is a daemon's, and so has other users than the store."""


@event
class DeadlineMissed:
    """Notification for the transport that a delivery deadline has passed without progress."""

    deadline_ns: int
    stalled_ns: int
    """The sum of the deadlines that have passed since the last progress."""


@event
class SendLease:
    """A request to send a lease message outside the ring. A late token sends one to all (0)."""

    node: NodeId
    payload: bytes


@event
class SendTo:
    """A request to unicast a datagram, such as the token, to `target`."""

    target: NodeId
    datagram: bytes


@event
class SendAll:
    """A request to send datagrams, in order, to all configured nodes except the local one."""

    datagrams: list[bytes]


@event
class StoreRingSeq:
    """A request to persist a ring sequence reservation in the background, and then confirm it."""

    seq: int


@event
class Left:
    """Notification that the state machine has left the ring and will send nothing more."""


@event
class Discard:
    """A request to drop the datagrams that the sockets queued while the process was paused."""


# -- Events from the services to the authkey rotation, in delivery order ---------------------------


@event
class KeyringView:
    """Notification that a regular configuration has been installed."""

    members: tuple[NodeId, ...]


@event
class KeyringDelivered:
    """A key rotation message delivered by the ring. `wire.service.keyring` decodes its `body`."""

    origin: NodeId
    body: bytes


@event
class KeyringRequested:
    """An authorised local client's request to list or change the authkeys.

    The fields mirror the stream protocol's KEYRING frame. The repr omits `argument`, which may be a
    key.
    """

    client: ClientId
    request: int
    verb: int
    is_forced: bool
    timeout_ms: int
    argument: bytes

    def __repr__(self) -> str:
        return f"KeyringRequested({self.client}, {self.verb}, {len(self.argument)} bytes)"


# -- Link states, as every transport reports them to the CFG and CMAP services ---------------------


@dataclass(slots=True)
class Latency:
    """The round-trip times of a link's heartbeats. All are 0 until there is a sample."""

    samples: int = 0
    shortest_ns: int = 0
    mean_ns: int = 0
    """The moving average over `knet_ping_precision` samples, as libknet defines it."""
    longest_ns: int = 0

    def add(self, round_trip_ns: int, samples_max: int) -> None:
        """Account for one more round trip."""
        if round_trip_ns < self.shortest_ns or not self.samples:
            self.shortest_ns = round_trip_ns
        self.longest_ns = max(self.longest_ns, round_trip_ns)
        self.samples = min(self.samples + 1, samples_max)
        self.mean_ns += (round_trip_ns - self.mean_ns) // self.samples


class LinkState(NamedTuple):
    """The state of one link to a peer."""

    is_up: bool
    mtu_bytes: int
    """The largest message that fits into one packet."""
    changes: int = 0
    """How often heartbeats have brought the link up or down. It starts as down."""
    latency: Latency | None = None
    """None if the transport has no heartbeats."""


LinkStates: TypeAlias = Mapping[NodeId, Mapping[int, LinkState]]
"""The links by peer and link number."""
