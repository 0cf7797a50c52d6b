"""Picture: what is shown of a cluster at one moment; None stands for what is not known."""

from dataclasses import dataclass
from typing import Final

MEMBER: Final = "member"
MISSING: Final = "not a member"


@dataclass(frozen=True, slots=True)
class Link:
    """A link from this node to another one."""

    number: int
    state: str
    """`up`, `down`, or `one way`: packets come over it and ours are not answered."""
    latency_ms: float | None


@dataclass(frozen=True, slots=True)
class Node:
    """A configured node, or a member that the configuration does not name."""

    node_id: int
    is_local: bool
    is_member: bool
    addresses: tuple[str, ...]
    links: tuple[Link, ...] | None
    """None for the local node, and with a transport that does not measure them."""
    note: str
    """Why there are no links, if that is known."""


@dataclass(frozen=True, slots=True)
class Group:
    """A process group; `processes` are the first of `size`, each as node:pid."""

    name: str
    size: int
    processes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Event:
    """A change that was seen at `time`, in seconds since 1970."""

    time: float
    kind: str
    """`members`, `quorum`, `link` or `daemon`."""
    is_good: bool | None
    """None for what is neither good nor bad."""
    text: str


@dataclass(frozen=True, slots=True)
class Daemon:
    """What the last reply said."""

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
class Picture:
    """Everything that is shown."""

    time: float
    """When it was made, in seconds since 1970."""
    since: float
    """When watching began: what happened before is not known."""
    trouble: str
    """Why the daemon is not known, empty when it is."""
    daemon: Daemon | None
    rates: dict[str, float] | None
    """Per second; None until there are two replies to compare."""
    events: tuple[Event, ...]
    """The latest first."""
