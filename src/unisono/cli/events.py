"""Conversion of the daemon's incident history into a list of events for people to read.

When one node fails, every other node reports it. Such reports are merged into one event, so that
the list is as short in a cluster of 32 nodes as in one of three.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from unisono._os.command import printable
from unisono.cli.health import Names, describe_isolation, format_duration, is_stale
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import IncidentStatus, RingChangeStatus, Status

MERGE_SECONDS: Final = 10.0
"""Reports that begin within this time of each other can describe the same fault."""
DURATIONS_LISTED_MAX: Final = 3
LINK_KINDS: Final = frozenset(
    (Kind.NO_CONTACT, Kind.LINK_DOWN, Kind.ONE_WAY, Kind.LATENCY, Kind.LOSS, Kind.MTU)
)


@dataclass(frozen=True, slots=True)
class Event:
    """An incident, as reported by one or more nodes. Times are Unix times."""

    kind: str
    is_warning: bool
    node: int | None
    text: str
    start: float
    time: float
    """When the latest occurrence began."""
    end: float | None
    """None if the event is ongoing, or if the nodes that could report its end are unreachable."""
    is_ongoing: bool = False
    count: int = 1
    earlier: tuple[tuple[float, float], ...] = ()
    """The start and the end of the occurrences before the latest, as far as they are known."""

    @property
    def extent(self) -> str:
        """A few words on how long the event lasted and how often it occurred."""
        if self.is_ongoing:
            extent = "ongoing"
        elif self.end is None:
            extent = "end unknown"
        else:
            lengths = [end - start for start, end in (*self.earlier, (self.time, self.end))]
            if not len(lengths) == self.count <= DURATIONS_LISTED_MAX:
                del lengths[:-1]
            listed = ", then ".join(map(format_duration, lengths))
            extent = f"lasted {listed}" if max(lengths) >= 0.1 else ""
        return ", ".join(filter(None, (extent, f"{self.count} times" if self.count > 1 else "")))


def read_events(status: Status, remembered: Iterable[IncidentStatus] = ()) -> list[Event]:
    """Return the events in a status, and those `remembered` from earlier ones, newest first."""
    diagnosis = status.get("diagnosis")
    if diagnosis is None:
        return []
    names, local = Names(status), status.get("node_id", 0)
    reachable = {row["node"] for row in diagnosis["matrix"] if not is_stale(row, status)}
    reachable.update(status.get("members", ()), [local])
    current = *diagnosis["incidents"], *diagnosis["observations"]
    ongoing = {id(x) for x in current if x["end"] is None and x["reporter"] in reachable}
    incidents = [
        incident
        for incident in (*current, *remembered)
        if incident["kind"] != Kind.NO_CONTACT or incident["end"] is None  # normal at start-up
    ]
    if describe_isolation(status):  # its verdicts would blame the peers for what may be its fault
        incidents = [each for each in incidents if not _is_excluding_peer(each, local)]
    events = [
        _merge(node, reports, names, local, is_ongoing=any(id(x) in ongoing for x in reports))
        for concurrent in _group_concurrent(incidents)
        for part in _separate_recovered(concurrent, ongoing)
        for node, reports in _group_by_node(part, local)
    ]
    return sorted(events, key=lambda event: event.time)[::-1]


def _is_excluding_peer(incident: IncidentStatus, local: int) -> bool:
    is_verdict = incident["kind"] == Kind.EXCLUDED and incident["end"] is None
    return is_verdict and incident["reporter"] == local != incident["node"]


def without_short_pauses(events: Iterable[Event]) -> list[Event]:
    """Drop the events that a busy host produces in such numbers that they would fill a screen."""
    return [event for event in events if event.kind not in (Kind.SHORT_PAUSE, Kind.OVERLOADED)]


def format_event(event: Event, now: float) -> tuple[str, str]:
    """Return the time of an event, with the date unless it is today, and its description."""
    extent = f" ({event.extent})" if event.extent else ""
    return format_time(event.time, now), event.text + extent


def format_time(at: float, now: float) -> str:
    """Return the local time of day, with the date unless it is today."""
    is_today = time.localtime(at)[:3] == time.localtime(now)[:3]
    return time.strftime("%H:%M:%S" if is_today else "%b %d %H:%M:%S", time.localtime(at))


def _group_concurrent(incidents: Iterable[IncidentStatus]) -> list[list[IncidentStatus]]:
    """Group the incidents of the same kind and link that different observers saw together."""
    groups: list[list[IncidentStatus]] = []
    latest: dict[tuple[str, int | None], list[IncidentStatus]] = {}
    for incident in sorted(incidents, key=lambda incident: incident["start"]):
        key = incident["kind"], incident["link"]
        group = latest.get(key)
        if not group or "ring" in incident or incident["start"] - group[0]["start"] > MERGE_SECONDS:
            group = latest[key] = []
            groups.append(group)
        group.append(incident)
    return groups


def _separate_recovered(
    incidents: list[IncidentStatus], ongoing: set[int]
) -> list[list[IncidentStatus]]:
    """Set apart the links that work again, lest a lasting fault of another one speak for them."""

    def ends(incident: IncidentStatus) -> frozenset[int | None]:
        return frozenset((incident["node"], incident["reporter"]))

    faulty = {ends(each) for each in incidents if id(each) in ongoing}
    if not faulty or incidents[0]["kind"] not in LINK_KINDS:
        return [incidents]
    recovered = {ends(each) for each in incidents if each["end"] is not None} - faulty
    return [
        [each for each in incidents if ends(each) in recovered],
        [each for each in incidents if ends(each) not in recovered],
    ]


def _group_by_node(
    incidents: list[IncidentStatus], local: int
) -> Iterator[tuple[int | None, list[IncidentStatus]]]:
    """Attribute each incident to a node: for a link, to the end that has more such incidents."""
    ends = Counter(end for item in incidents for end in (item["node"], item["reporter"]))
    groups: defaultdict[int | None, list[IncidentStatus]] = defaultdict(list)
    for incident in incidents:
        node = incident["node"]
        if node and incident["kind"] in LINK_KINDS:
            node = max(node, incident["reporter"], key=lambda end: (ends[end], end != local, end))
        groups[node].append(incident)
    yield from groups.items()


def _merge(
    node: int | None,
    reports: list[IncidentStatus],
    names: Names,
    local: int,
    *,
    is_ongoing: bool,
) -> Event:
    # One outlier, such as the link to a node that has a fault of its own, must not speak for all.
    median = sorted(item["value"] for item in reports)[len(reports) // 2]
    lead = max(reports, key=lambda item: (item["value"] == median, item["reporter"] == local))
    # All times come from one report. Between observers, even an instant would have a duration.
    timed = max(
        reports,
        key=lambda x: (
            x["count"],
            (x["end"] is None) == is_ongoing,
            "earlier" in x,
            (x["end"] or 0) - x["last"],
            x is lead,
        ),
    )
    return Event(
        kind=lead["kind"],
        is_warning=lead["severity"] == "warning",
        node=node,
        text=_describe(node, lead, reports, names),
        start=reports[0]["start"],
        time=timed["last"],
        end=None if is_ongoing else timed["end"],
        is_ongoing=is_ongoing,
        count=timed["count"],
        earlier=tuple((start, end) for start, end in timed.get("earlier", ())),
    )


def _describe(
    node: int | None, lead: IncidentStatus, reports: list[IncidentStatus], names: Names
) -> str:
    detail = printable(lead["detail"] or lead["kind"])
    if "ring" in lead:
        return _describe_ring(detail, lead["ring"], names)
    if node is None:
        return detail
    others = {end for item in reports for end in (item["node"], item["reporter"]) if end} - {node}
    if others and lead["kind"] in LINK_KINDS:
        return f"{names.short(node)} to {names.join(others)}: {detail}"
    return f"{names.short(node)}: {detail}"


def _describe_ring(ring: str, change: RingChangeStatus, names: Names) -> str:
    stopped = set(change["stopped"])
    changes = [
        f"{names.join(nodes)} {verb}"
        for nodes, verb in (
            (set(change["left"]) - stopped, "dropped out"),
            (stopped, "left cleanly"),
            (set(change["joined"]), "joined"),
        )
        if nodes
    ]
    size = len(change["members"])
    return f"{'; '.join(changes) or 'same members'}: {ring} has {size} member{'s' * (size != 1)}"
