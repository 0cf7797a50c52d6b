"""The data that the live views display. None means that a value is unknown."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Link:
    """A link from the local node to a peer."""

    number: int
    state: str
    """`up`, `down`, or `one way` if packets arrive but outgoing packets go unanswered."""
    latency_ms: float | None


@dataclass(frozen=True, slots=True)
class Node:
    """A node that is configured, a member of the ring, or both."""

    node_id: int
    is_local: bool
    is_member: bool
    addresses: tuple[str, ...]
    links: tuple[Link, ...] | None
    """The links to this node, or None if it is local or the transport does not monitor links."""
    note: str
    """The reason why there are no links, if known."""


@dataclass(frozen=True, slots=True)
class Group:
    """A process group with `size` members, of which `processes` lists the first as `node:pid`."""

    name: str
    size: int
    processes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Event:
    """A change in the cluster, observed at `time` (seconds since the Unix epoch)."""

    time: float
    kind: str
    """The category: `members`, `quorum`, `link` or `daemon`."""
    is_good: bool | None
    """True for a recovery, False for a failure, and None for a neutral event."""
    text: str


@dataclass(frozen=True, slots=True)
class Daemon:
    """A summary of the daemon's latest status response."""

    node_id: int
    cluster: str
    version: str
    uptime_seconds: float
    state: str
    ring: str
    quorate: bool
    quorum_reason: str
    votes_needed: int | None
    transport: str
    nodes: tuple[Node, ...]
    groups: tuple[Group, ...]
    groups_total: int
    warnings: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Everything that a live view displays at one point in time."""

    time: float
    """The time of the last update, in seconds since the Unix epoch."""
    since: float
    """The time at which watching started. Earlier events are unknown."""
    error: str
    """The reason why `daemon` is None, or an empty string if the daemon is responding."""
    daemon: Daemon | None
    rates: dict[str, float] | None
    """Rates per second, or None until there are two responses to compare."""
    events: tuple[Event, ...]
    """Recent events, newest first."""
