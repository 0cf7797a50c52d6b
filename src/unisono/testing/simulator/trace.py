"""The trace: the events of all nodes, merged in virtual-time order, with a running hash.

Records (`Booted`, `Sent`, `Delivered` and so on) are hashed, counted and passed to checkers and
printers. Facts (`TokenPassed`, `Sealed` and so on) go only to their subscribers. Checkers may rely
on nothing else.

Equal seeds produce equal hashes. The hash covers each record's `__str__`, so rewording one changes
all digests.
"""

import hashlib
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol, TypeAlias, TypeVar

from unisono._base.event import event
from unisono._base.ids import MS, NodeId

LINES_HASHED_AT_ONCE: Final = 256
LAST_RECORDS_KEPT: Final = 400
"""The number of recent records that are kept for failure reports."""
PROBE_GROUP: Final = b"probe"
BULK_GROUP: Final = b"bulk"
"""The groups of the clients that measure availability, and of those that misbehave."""


class Process(NamedTuple):
    """One incarnation of a node's daemon. A restart creates a new process."""

    node: NodeId
    incarnation: int

    def __str__(self) -> str:
        return str(self.node) if self.incarnation == 1 else f"{self.node}#{self.incarnation}"


class Ring(NamedTuple):
    """The identity of a regular configuration.

    `epoch` counts how often the representative has lost its storage. Such a node may reuse a ring
    ID, which the checkers must not treat as a violation.
    """

    rep: NodeId
    seq: int
    epoch: int

    def __str__(self) -> str:
        return f"{self.rep}.{self.seq:x}" + ("'" * self.epoch)


class Member(NamedTuple):
    """A client process in a closed process group, identified as its peers see it."""

    node: NodeId
    pid: int

    def __str__(self) -> str:
        return f"{self.node}:{self.pid}"


def _list(numbers: tuple[object, ...]) -> str:
    return ",".join(map(str, numbers)) or "-"


@event
class Booted:
    """A daemon started. `kept` is True if it found its stored ring sequence."""

    time: int
    process: Process
    ring_seq: int
    kept: bool
    settings: str = ""
    """A summary of the ring settings, in the same format as in `Reconfigured`."""
    lost_write: bool = False
    """Whether the previous incarnation died before its last reservation was durable."""

    def __str__(self) -> str:
        return f"{self.process}: boot ring_seq={self.ring_seq}" + (
            "" if self.kept else " store lost"
        )


@event
class Crashed:
    """A daemon exited, either abruptly or after a `clean` leave."""

    time: int
    process: Process
    clean: bool

    def __str__(self) -> str:
        return f"{self.process}: {'left' if self.clean else 'crash'}"


@event
class Sent:
    """The ring accepted a message for sending.

    `key` is derived from the group and content, so identical messages have the same key.
    `during_sync` tells which of the two send queues the message entered.
    """

    time: int
    process: Process
    key: int
    safe: bool
    during_sync: bool

    def __str__(self) -> str:
        return (
            f"{self.process}: send {self.key:x}"
            f"{' safe' if self.safe else ''}{' sync' if self.during_sync else ''}"
        )


@event
class Delivered:
    """The ring delivered a message. `ring` is None if this process never installed that ring."""

    time: int
    process: Process
    origin: NodeId
    key: int
    ring: Ring | None
    seq: int

    def __str__(self) -> str:
        return f"{self.process}: deliver {self.key:x} from={self.origin} at {self.ring}/{self.seq}"


@event
class Installed:
    """A configuration was installed. For a transitional one, `ring` is the next regular ring."""

    time: int
    process: Process
    regular: bool
    ring: Ring
    members: tuple[NodeId, ...]
    left: tuple[NodeId, ...]
    joined: tuple[NodeId, ...]

    def __str__(self) -> str:
        return (
            f"{self.process}: {'regular' if self.regular else 'transitional'} ring={self.ring}"
            f" members={_list(self.members)} left={_list(self.left)} joined={_list(self.joined)}"
        )


@event
class Synced:
    """The services completed their sync. `all_unisono` is True if no member runs Corosync."""

    time: int
    process: Process
    all_unisono: bool

    def __str__(self) -> str:
        return f"{self.process}: synced{' all Unisono' if self.all_unisono else ''}"


@event
class Reconfigured:
    """A process applied new ring settings."""

    time: int
    process: Process
    description: str

    def __str__(self) -> str:
        return f"{self.process}: {self.description}"


@event
class Faulted:
    """A fault was injected or repaired."""

    time: int
    description: str

    def __str__(self) -> str:
        return f"fault: {self.description}"


@event
class FaultsCleared:
    """All faults have ended and all nodes are being started. Recovery is due by `deadline`."""

    time: int
    deadline: int

    def __str__(self) -> str:
        return f"calm until {self.deadline / MS:.3f} ms"


@event
class Measured:
    """A sample of a queue's length, together with its limit."""

    time: int
    process: Process
    description: str
    value: int
    bound: int

    def __str__(self) -> str:
        return f"{self.process}: {self.description} {self.value} of {self.bound}"


@event
class Ended:
    """The run ended."""

    time: int
    datagrams: int

    def __str__(self) -> str:
        return f"end after {self.datagrams} datagrams"


@event
class ClientStarted:
    """A client started and asked to join a group. `is_stream` is False for libcpg clients."""

    time: int
    process: Process
    member: Member
    group: bytes
    is_stream: bool

    def __str__(self) -> str:
        protocol = "stream" if self.is_stream else "libcpg"
        return f"{self.process}: client {self.member} starts {protocol} for {self.group.decode()}"


@event
class ClientEnded:
    """A client exited. `died` is True if it did not leave its group first."""

    time: int
    process: Process
    member: Member
    group: bytes
    died: bool

    def __str__(self) -> str:
        return f"{self.process}: client {self.member} {'dies' if self.died else 'ends'}"


@event
class GroupSent:
    """The daemon read a client's message to its group."""

    time: int
    process: Process
    member: Member
    group: bytes
    key: int
    safe: bool

    def __str__(self) -> str:
        return f"{self.process}: client {self.member} sends {self.key:x} to {self.group.decode()}"


@event
class GroupDelivered:
    """A client received a group message."""

    time: int
    process: Process
    member: Member
    group: bytes
    sender: Member
    key: int

    def __str__(self) -> str:
        return (
            f"{self.process}: client {self.member} gets {self.key:x}"
            f" from={self.sender} in {self.group.decode()}"
        )


@event
class GroupCommitted:
    """A client learned the outcome of its safe message. `doubt` is empty if it was committed."""

    time: int
    process: Process
    member: Member
    group: bytes
    key: int
    doubt: str

    def __str__(self) -> str:
        return f"{self.process}: client {self.member} commits {self.key:x}: {self.doubt or 'done'}"


@event
class GroupViewed:
    """A client received a group view. `joined` and `left` include libcpg's reason codes."""

    time: int
    process: Process
    member: Member
    group: bytes
    members: tuple[Member, ...]
    joined: tuple[tuple[Member, int], ...]
    left: tuple[tuple[Member, int], ...]

    def __str__(self) -> str:
        joined = _list(tuple(f"{m}({r})" for m, r in self.joined))
        left = _list(tuple(f"{m}({r})" for m, r in self.left))
        return (
            f"{self.process}: client {self.member} view of {self.group.decode()}"
            f" members={_list(self.members)} joined={joined} left={left}"
        )


Record: TypeAlias = (
    Booted
    | Crashed
    | Sent
    | Delivered
    | Installed
    | Synced
    | Reconfigured
    | Faulted
    | FaultsCleared
    | Measured
    | Ended
    | ClientStarted
    | ClientEnded
    | GroupSent
    | GroupDelivered
    | GroupCommitted
    | GroupViewed
)


class TokenPassed(NamedTuple):
    """A process sent or retransmitted the token. `rtr` is the number of retransmit requests."""

    time: int
    process: Process
    ring: Ring
    token_seq: int
    seq: int
    aru: int
    rtr: int
    datagram: bytes


class McastSent(NamedTuple):
    """A process multicast message `seq` of `ring`, as an original or as a retransmission."""

    time: int
    process: Process
    ring: Ring
    seq: int
    datagram: bytes


class McastsReceived(NamedTuple):
    """A process read these multicasts of the ring that it is on or is forming.

    They are reported in batches, at the latest before the process forwards the token.
    """

    process: Process
    ring: Ring
    seqs: list[int]


class RoundSent(NamedTuple):
    """A process sent the message that completes its part of a sync round on `ring`."""

    time: int
    process: Process
    ring: Ring


class RoundDelivered(NamedTuple):
    """A process delivered the message with which `origin` completes a sync round on `ring`."""

    time: int
    process: Process
    ring: Ring
    origin: NodeId


class VotesDelivered(NamedTuple):
    """A process delivered the votes and votequorum flags of node `origin`."""

    time: int
    process: Process
    origin: NodeId
    votes: int
    expected: int
    is_quorate: bool
    """Whether the origin reports that it is quorate."""
    waits_for_all: bool
    """Whether the origin is still blocked by wait_for_all."""


class QuorumEvaluated(NamedTuple):
    """A process's vote count and quorum decision at the end of a sync."""

    time: int
    process: Process
    quorate: bool
    total: int
    expected: int
    quorum: int
    device_votes: int = 0
    """The part of `total` that the process's own quorum device casts."""


class QuorumReported(NamedTuple):
    """The quorum state that a process reports to its clients from now on."""

    time: int
    process: Process
    quorate: bool


class IdleMeasured(NamedTuple):
    """The traffic and log events of an idle cluster between `since` and `time`.

    `hold_ns` and `rest_ns` are the minimum token hold times per rotation, on a ring with Corosync
    members and on an all-Unisono ring respectively.
    """

    time: int
    since: int
    nodes: int
    datagrams: int
    log_events: int
    hold_ns: int
    rest_ns: int
    merge_ns: int


class MemoryMeasured(NamedTuple):
    """The number of objects and payload bytes retained by one component of an idle process."""

    time: int
    process: Process
    part: str
    objects: int
    payload: int
    nodes: int
    groups: int
    clients: int
    """The number of clients in the whole cluster; `groups` counts the groups they have joined."""


class MessageSent(NamedTuple):
    """A process submitted a message with this payload to the ring."""

    time: int
    process: Process
    payload: bytes


class Secret(NamedTuple):
    """Key material that must never appear on the wire, with a description."""

    process: Process
    description: str
    key: bytes


class KeysHeld(NamedTuple):
    """The fingerprints of the authkeys that a process accepts from now on."""

    time: int
    process: Process
    kids: frozenset[bytes]


class Sealed(NamedTuple):
    """A process encrypted data with this key and nonce."""

    time: int
    process: Process
    key: bytes
    nonce: bytes


class PacketSent(NamedTuple):
    """A process sent a transport packet over a link."""

    time: int
    process: Process
    target: NodeId
    link: int
    packet: bytes


class FrameSubmitted(NamedTuple):
    """The ring passed a frame to the transport for `target`, or for all nodes if it is 0."""

    time: int
    process: Process
    target: NodeId
    frame: bytes


class FrameAccepted(NamedTuple):
    """The transport passed a frame from node `origin` to the ring.

    `seal` is the key and nonce with which it was encrypted, or empty if its fragments were
    encrypted separately.
    """

    time: int
    process: Process
    origin: NodeId
    frame: bytes
    seal: bytes


class RolledBack(NamedTuple):
    """A process's transport state was restored from a snapshot."""

    time: int
    process: Process
    noticed: bool
    """Whether the process detected the rollback."""


class Gathering(NamedTuple):
    """A process has abandoned its ring, or an attempt at a new one."""

    time: int
    process: Process


class HealthKnown(NamedTuple):
    """The true state of the cluster, as it has been since the faults last changed."""

    time: int
    changed_at: int
    healthy: frozenset[NodeId]
    """The nodes that belong to every largest healthy, fully connected majority, if there is one."""
    is_viable: bool
    """Whether a majority could serve if it accepted degraded nodes and paths."""
    tolerates_stalls: bool
    """Whether a node may keep stalling the ring without being sick enough to stay out of it."""
    has_only_bad_clients: bool = False
    """Whether some clients misbehave while all nodes and paths are sound."""
    has_sick_node: bool = False
    """Whether a node is lossy or slow, so that only several missed deadlines can remove it."""


Fact: TypeAlias = (
    TokenPassed
    | McastSent
    | McastsReceived
    | RoundSent
    | RoundDelivered
    | VotesDelivered
    | QuorumEvaluated
    | QuorumReported
    | IdleMeasured
    | MemoryMeasured
    | MessageSent
    | Secret
    | KeysHeld
    | Sealed
    | PacketSent
    | FrameSubmitted
    | FrameAccepted
    | RolledBack
    | Gathering
    | HealthKnown
)
"""Events that are too frequent or too low-level to be hashed, counted or stored."""

Listener: TypeAlias = Callable[[Any], None]


class Observer(Protocol):
    """A consumer of trace events that several checkers can share."""

    def attach(self, trace: "Trace") -> None:
        """Subscribe to `trace`."""


_Observer = TypeVar("_Observer", bound=Observer)


class Trace:
    """An event log that hashes its records, keeps the latest ones and notifies listeners."""

    __slots__ = ("_hash", "_lines", "_listeners", "_observers", "_watchers", "counts", "last")

    def __init__(self) -> None:
        self.last: deque[Record] = deque(maxlen=LAST_RECORDS_KEPT)
        self.counts: dict[str, int] = {}
        self._hash = hashlib.blake2b(digest_size=16)
        self._lines: list[str] = []
        """Formatted records that have not been hashed yet."""
        self._observers: dict[type, object] = {}
        self._listeners: dict[type, list[Listener]] = {}
        self._watchers: list[Listener] = []

    def listen(self, kind: type, listener: Listener) -> None:
        """Call `listener` with every future record or fact of type `kind`."""
        self._listeners.setdefault(kind, []).append(listener)

    def watch(self, watcher: Listener) -> None:
        """Call `watcher` with every future record, before the listeners."""
        self._watchers.append(watcher)

    def observer(self, kind: type[_Observer]) -> _Observer:
        """Return the shared observer of class `kind`, creating and attaching it on first use."""
        observer = self._observers.get(kind)
        if not isinstance(observer, kind):
            observer = self._observers[kind] = kind()
            observer.attach(self)
        return observer

    def _digest(self) -> None:
        self._hash.update("".join(self._lines).encode())
        self._lines.clear()

    def subscribers(self, kind: type) -> list[Listener]:
        """Return the live list of listeners for `kind`, which also reflects later subscriptions."""
        return self._listeners.setdefault(kind, [])

    def emit(self, fact: NamedTuple) -> None:
        """Pass a `Fact`, or a checker's own event, to its listeners. Their exceptions propagate."""
        for listener in self._listeners.get(type(fact), ()):
            listener(fact)

    def add(self, record: Record) -> None:
        """Append a record and pass it to the watchers and listeners. Their exceptions propagate."""
        lines = self._lines
        lines.append(f"{record.time} {record!s}\n")
        if len(lines) >= LINES_HASHED_AT_ONCE:
            self._digest()
        self.last.append(record)
        kind = type(record)
        name = kind.__name__
        self.counts[name] = self.counts.get(name, 0) + 1
        for watcher in self._watchers:
            watcher(record)
        for listener in self._listeners.get(kind, ()):
            listener(record)

    def hexdigest(self) -> str:
        """Return the hash of all records so far."""
        self._digest()
        return self._hash.hexdigest()


def format_record(record: Record) -> str:
    """Format a record as one line, prefixed with its virtual time in milliseconds."""
    return f"{record.time / MS:12.6f}  {record}"
