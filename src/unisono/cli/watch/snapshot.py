"""The data that the live views display, and how it is derived from the daemon's status.

A `History` records successive status responses and offers the current `Snapshot`, in which None
means that a value is unknown. Missing keys in a response are tolerated, because the daemon may run
a different version. This module does no I/O; the caller supplies the time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, TypeAlias

from unisono.cli.events import Event, is_stale, read_events
from unisono.cli.health import (
    Names,
    describe_health,
    describe_own_exclusion,
    format_rejection,
    is_unhealthy,
    rates,
    release_name,
)
from unisono.cli.watch.store_panel import StorePanel
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import GroupMember, MatrixCell, MatrixRow, Status, TimeSeries

EVENTS_MAX: Final = 200
"""Number of recent events that `unisono view` and `unisono status --watch` keep."""
GROUPS_MAX: Final = 100
"""Maximum number of groups, and of processes per group, that the live views list."""
RATE_WINDOW_SAMPLES: Final = 5
"""Number of responses over which rates are averaged, to smooth them."""
# The values from which a measurement is rated `warn` and `bad`. From the second one on, the daemon
# records an incident.
LATENCY_MS: Final = (25, 100)
LOSS_PERCENT: Final = (2, 5)
PAUSED_MS: Final = (100, 1_000)
NOT_POLLED_YET: Final = "waiting for the first response"
ALWAYS_SHOWN: Final = {
    "messages cpg": "CPG messages delivered",
    "messages batches": "message blocks delivered",
    "ring messages sent": "ring messages sent",
    "ring messages received": "ring messages received",
    "ring retransmitted": "ring messages retransmitted",
    "ring token visits": "token visits",
    "transport bytes sent": "bytes sent",
    "transport bytes received": "bytes received",
}
"""Display labels of the rates that are shown even when they are zero."""
NEVER_SHOWN: Final = frozenset(
    {"transport reads", "transport received", "transport sent", "transport batches sent"}
)
"""Packet I/O counters that are hidden because the byte rates convey the same information."""
Level: TypeAlias = Literal["good", "warn", "bad"]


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
class Report:
    """What a node reports about itself: its row of the link matrix."""

    links: tuple[Link, ...]
    paused_ms: Measurement | None
    """The sum of its pauses during the last minute."""
    stale_seconds: int | None
    """The age of the report, if the node has stopped sending new ones."""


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
class Measurement:
    """A measured value, and how worrying it is."""

    value: float
    level: Level


# -- successive responses --------------------------------------------------------------------------


class Timestamp(NamedTuple):
    """A point in time on both the wall clock and the monotonic clock."""

    wall: float
    """Seconds since the Unix epoch, for display."""
    monotonic: float
    """Seconds on the monotonic clock, for rates."""


class _Sample(NamedTuple):
    monotonic: float
    status: Status


class History:
    """The recent status responses of one daemon, and the times when it gave none.

    Events come from the daemon's incident history. This class adds only what the daemon cannot
    know: that it did not respond, and what it had reported before it restarted.
    """

    __slots__ = (
        "_daemon", "_earlier", "_error", "_events", "_last", "_now", "_outage", "_samples",
        "has_ring", "store",
    )  # fmt: skip

    def __init__(self, now: Timestamp) -> None:
        self.store: StorePanel | None = None
        self.has_ring = True
        self._now = now
        self._error = NOT_POLLED_YET
        self._daemon: Daemon | None = None
        self._last: Status | None = None
        """The latest response, which is kept during an outage."""
        self._samples: deque[_Sample] = deque(maxlen=RATE_WINDOW_SAMPLES)
        """Consecutive responses from one incarnation of the daemon."""
        self._events: list[Event] = []
        """The events in the latest response."""
        self._earlier: deque[Event] = deque(maxlen=EVENTS_MAX)
        """Past outages, and what earlier incarnations of the daemon observed."""
        self._outage: Event | None = None

    def record_status(self, status: Status, now: Timestamp) -> None:
        """Record a status response."""
        if self._last is not None and _is_restarted(self._last, status):
            self._samples.clear()
            self._earlier.extend(map(_unconfirmed, reversed(_own_events(self._last))))
        if self._outage is not None:
            self._earlier.append(replace(self._outage, end=now.wall, is_ongoing=False))
        self._now, self._error, self._outage, self._last = now, "", None, status
        self._daemon, self._events = summarize_status(status), read_events(status)
        self._samples.append(_Sample(now.monotonic, status))

    def record_error(self, reason: str, now: Timestamp, source: str = "daemon") -> None:
        """Record a failed attempt to query the ring's status."""
        if self._outage is None:
            text = f"no response from the {source}: {reason}"
            self._outage = Event("outage", True, None, text, now.wall, now.wall, None, True)
            self._events = list(map(_unconfirmed, self._events))
        self._now, self._error, self._daemon = now, reason, None
        self._samples.clear()

    @property
    def snapshot(self) -> Snapshot:
        """The current state of the cluster, as far as it is known."""
        events = [*filter(None, [self._outage]), *self._events, *self._earlier]
        events.sort(key=_importance, reverse=True)
        kept = events[:EVENTS_MAX]
        recent = tuple(sorted(kept, key=lambda event: event.time, reverse=True))
        return Snapshot(
            self._now.wall,
            self._error,
            self._daemon,
            self._rates(),
            recent,
            self.store,
            self.has_ring,
        )

    def _rates(self) -> dict[str, float] | None:
        if len(self._samples) < 2:
            return None
        first, last = self._samples[0], self._samples[-1]
        measured = rates(first.status, last.status, last.monotonic - first.monotonic)
        fixed_rates = {text: measured.pop(name, 0.0) for name, text in ALWAYS_SHOWN.items()}
        return fixed_rates | {
            name: rate for name, rate in measured.items() if name not in NEVER_SHOWN
        }


def _importance(event: Event) -> tuple[bool, bool, float]:
    """Rank events so that neither later ones nor a busy host's short pauses displace a fault."""
    return event.is_ongoing, event.kind != Kind.SHORT_PAUSE, event.time


def _is_restarted(before: Status, after: Status) -> bool:
    old, new = before.get("daemon", {}), after.get("daemon", {})
    is_younger = new.get("uptime_seconds", 0) < old.get("uptime_seconds", 0)
    return is_younger or old.get("pid") != new.get("pid")  # in a container, the PID may repeat


def _own_events(status: Status) -> list[Event]:
    """Return what the daemon itself observed. Its peers report the rest again after a restart."""
    if "diagnosis" not in status:
        return []
    diagnosis = status["diagnosis"].copy()
    local = status.get("node_id")
    diagnosis["incidents"] = [item for item in diagnosis["incidents"] if item["reporter"] == local]
    diagnosis["observations"] = []
    return read_events({**status, "diagnosis": diagnosis})


def _unconfirmed(event: Event) -> Event:
    """Return an event without the claim that it is still going on."""
    return replace(event, is_ongoing=False)


# -- one response ----------------------------------------------------------------------------------


def summarize_status(status: Status) -> Daemon:
    """Extract the displayed fields from a status response."""
    daemon = status.get("daemon", {})
    transport = daemon.get("transport", {})
    groups = status.get("groups", {})
    listed = tuple(_group(name, groups[name]) for name in sorted(groups)[:GROUPS_MAX])
    return Daemon(
        node_id=status.get("node_id", 0),
        name=Names(status).short(status.get("node_id", 0)),
        cluster=daemon.get("cluster_name") or "",
        version=daemon.get("version", ""),
        uptime_seconds=daemon.get("uptime_seconds", 0.0),
        state=daemon.get("state", ""),
        ring=daemon.get("ring") or _format_ring(status),
        quorate=bool(status.get("quorate")),
        quorum_reason=_quorum_reason(status),
        votes_needed=status["votes"]["quorum"] if "votes" in status else None,
        transport=transport.get("kind", ""),
        measures_links="peers" in transport,
        nodes=tuple(_nodes(status)),
        groups=listed if "groups" in status else None,
        groups_total=len(groups) + status.get("groups_left_out", 0),
        warnings=tuple(_warnings(status)),
        series=status["diagnosis"]["series"] if "diagnosis" in status else None,
        ring_level=status.get("ring_level"),
    )


def _format_ring(status: Status) -> str:
    ring = status.get("ring")
    return f"{ring['rep']}.{ring['seq']:x}" if ring else ""


def _quorum_reason(status: Status) -> str:
    reason = status.get("quorum_shortage") or status.get("quorum_reason")
    if reason:
        return reason
    return "" if status.get("votes") else "no quorum provider is configured"


def _group(name: str, processes: list[GroupMember]) -> Group:
    listed = processes[:GROUPS_MAX]
    return Group(
        name, len(processes), tuple(f"{member['node']}:{member['pid']}" for member in listed)
    )


def _nodes(status: Status) -> Iterator[Node]:
    names, reports, local = Names(status), read_reports(status), status.get("node_id", 0)
    addresses = status.get("daemon", {}).get("nodelist", {})
    local_links = reports[local].links if local in reports else ()
    releases = {item["node"]: release_name(item) for item in status.get("releases", ())}
    for node in sorted({*status.get("nodes", ()), *status.get("members", ())}):
        state, cause = _state(status, node)
        yield Node(
            node_id=node,
            name=names.short(node),
            is_local=node == local,
            state=state,
            cause=cause,
            addresses=tuple(addresses.get(str(node), ())),
            links=tuple(link for link in local_links if link.node == node),
            report=reports.get(node),
            release=releases.get(node, ""),
        )


def _state(status: Status, node: int) -> tuple[str, str]:
    """Return a node's state and the reason for it."""
    own_exclusion = describe_own_exclusion(status)
    if node == status.get("node_id") and own_exclusion:
        return "excluded", own_exclusion
    is_member = node in status.get("members", ())
    transport = status.get("daemon", {}).get("transport", {})
    if not own_exclusion:  # an excluded node's verdicts on the others have no effect
        for health in transport.get("health", ()):
            if health["node"] == node and is_unhealthy(health):
                is_outside = health["state"] == "suspect" and not is_member
                return "not a member" if is_outside else health["state"], describe_health(health)
    if is_member:
        return "member", ""
    for peer in transport.get("peers", ()):
        if peer["node"] == node and not any(link["up"] for link in peer["links"]):
            return "not a member", "its daemon has exited" if peer.get("gone") else "no connection"
    return "not a member", "not in this node's ring" if own_exclusion else ""


def _warnings(status: Status) -> Iterator[str]:
    """Yield warnings about conditions that need attention even if the cluster is working."""
    daemon = status.get("daemon", {})
    if cause := describe_own_exclusion(status):
        yield f"the other nodes have excluded this node: {cause}"
    if count := daemon.get("clients_lagging"):
        yield f"local clients that delay their groups by reading too slowly: {count}"
    if error := daemon.get("ring_seq_trouble"):
        yield error
    yield from map(format_rejection, daemon.get("transport", {}).get("complaints", ()))
    if "diagnosis" in status and status["diagnosis"]["is_truncated"]:
        yield "the daemon's report was too large, so some incidents or links are missing"


# -- the link matrix -------------------------------------------------------------------------------


def read_reports(status: Status) -> dict[int, Report]:
    """Return the row of each node that has reported, by node ID."""
    rows = status["diagnosis"]["matrix"] if "diagnosis" in status else []
    widest = _widest_paths([cell for row in rows for cell in row["links"]])
    return {row["node"]: _report(row, widest, is_stale(row, status)) for row in rows}


def _widest_paths(cells: list[MatrixCell]) -> dict[int, int]:
    """Return the largest path MTU for each link number. Different networks may well differ."""
    widest: dict[int, int] = {}
    for cell in cells:
        if cell["state"] == "up":
            widest[cell["link"]] = max(cell["mtu"], widest.get(cell["link"], 0))
    return widest


def _report(row: MatrixRow, widest: dict[int, int], stale: bool) -> Report:
    return Report(
        links=tuple(_link(cell, widest) for cell in row["links"]),
        paused_ms=_grade(row["paused_ms"], PAUSED_MS),
        stale_seconds=row["age_ms"] // 1_000 if stale else None,
    )


def _link(cell: MatrixCell, widest: dict[int, int]) -> Link:
    node, number, mtu = cell["node"], cell["link"], cell["mtu"]
    if cell["state"] != "up":
        return Link(node, number, cell["state"].replace("_", " "), is_active=False)
    latency_us, loss = cell["latency_us"], cell["loss_percent"]
    return Link(
        node,
        number,
        "up",
        cell["active"],
        latency_ms=_grade(latency_us / 1_000, LATENCY_MS) if latency_us else None,
        loss_percent=_grade(loss, LOSS_PERCENT) if loss >= 0 else None,
        mtu=Measurement(mtu, "warn" if mtu < widest[number] else "good") if mtu else None,
    )


def _grade(value: float, thresholds: tuple[int, int]) -> Measurement:
    warn, bad = thresholds
    return Measurement(value, "bad" if value >= bad else "warn" if value >= warn else "good")
