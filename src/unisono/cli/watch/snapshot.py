"""The data that the live views display. None means that a value is unknown."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, TypeAlias

from unisono.cli.events import Event
from unisono.cli.watch.store_panel import StorePanel

if TYPE_CHECKING:
    from unisono.engine.status import TimeSeries

Level: TypeAlias = Literal["good", "warn", "bad"]


@dataclass(frozen=True, slots=True)
class Measurement:
    """A measured value, and how worrying it is."""

    value: float
    level: Level


@dataclass(frozen=True, slots=True)
class Link:
    """One node's measurements of its link to `node`. A link that is not up has none."""

    node: int
    number: int
    state: str
    """`up`, `down`, or `one way` if packets arrive but outgoing packets go unanswered."""
    is_active: bool
    """Whether the link carries the traffic."""
    latency_ms: Measurement | None = None
    loss_percent: Measurement | None = None
    mtu: Measurement | None = None


@dataclass(frozen=True, slots=True)
class Report:
    """What a node reports about itself: its row of the link matrix."""

    links: tuple[Link, ...]
    paused_ms: Measurement | None
    """The sum of its pauses during the last minute."""
    stale_seconds: int | None
    """The age of the report, if the node has stopped sending new ones."""


@dataclass(frozen=True, slots=True)
class Node:
    """A node that is configured, a member of the ring, or both."""

    node_id: int
    name: str
    is_local: bool
    state: str
    """`member`, `suspect`, `excluded` or `not a member`."""
    cause: str
    """The reason for a state other than `member`, if known."""
    addresses: tuple[str, ...]
    links: tuple[Link, ...]
    """The local node's links to this node."""
    report: Report | None
    release: str = ""
    """What a member runs."""


@dataclass(frozen=True, slots=True)
class Group:
    """A process group with `size` members, of which `processes` lists the first as `node:pid`."""

    name: str
    size: int
    processes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Daemon:
    """A summary of the daemon's latest status response."""

    node_id: int
    name: str
    cluster: str
    version: str
    uptime_seconds: float
    state: str
    ring: str
    quorate: bool
    quorum_reason: str
    votes_needed: int | None
    transport: str
    measures_links: bool
    nodes: tuple[Node, ...]
    groups: tuple[Group, ...] | None
    groups_total: int
    warnings: tuple[str, ...]
    series: TimeSeries | None
    ring_level: int | None = None


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Everything that a live view displays at one point in time."""

    time: float
    """The time of the last update, in seconds since the Unix epoch."""
    error: str
    """The reason why `daemon` is None, or an empty string if the daemon is responding."""
    daemon: Daemon | None
    rates: dict[str, float] | None
    """Rates per second, or None until there are two responses to compare."""
    events: tuple[Event, ...]
    """Recent events, newest first."""
    store: StorePanel | None = None
    """None if there is no member."""
    has_ring: bool = True
    """False if only a member is observed, and it has not reported on its ring."""
