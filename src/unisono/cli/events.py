"""The events of a history, their wording, and the merging of the daemons' reports into events.

When one node fails, every other node reports it. Such reports are merged into one event, so that
the list is as short in a cluster of 32 nodes as in one of three.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Final

from unisono._os.command import printable
from unisono.cli.health import Names, format_duration
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import IncidentStatus, RingChangeStatus, Status

MERGE_SECONDS: Final = 10.0
"""Reports that begin within this time of each other can describe the same fault."""
RECURRENCE_SECONDS: Final = 60.0
"""A fault that comes back within this time of its end is the same one, as in the daemon."""
DURATIONS_LISTED_MAX: Final = 3
MARGIN_SECONDS_MIN: Final = 2.0
"""A start that is known more exactly than this is shown without its bounds."""
END_SHOWN_SECONDS_MIN: Final = 10.0
RING_GAP: Final = "gap"
STORE_GAP: Final = "store_gap"
LINK_KINDS: Final = frozenset(
    (Kind.NO_CONTACT, Kind.LINK_DOWN, Kind.ONE_WAY, Kind.LATENCY, Kind.LOSS, Kind.MTU)
)
_DETECTION_SECONDS: Final[dict[str, float]] = {
    Kind.VERSION_MISMATCH: 4,
    Kind.KEY_MISMATCH: 4,
    Kind.CONFIG_MISMATCH: 4,
    Kind.INTERFACE_MISSING: 10,
    Kind.LATENCY: 10,
    Kind.LOSS: 20,
    Kind.MTU: 5,
    Kind.ONE_WAY: 6,
}
"""How long after a fault has begun a daemon may date it."""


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
    margin: float | None = 0.0
    """How much earlier than `time` it may have begun, or None if there is no bound."""
    subjects: tuple[str, ...] = ()
    """The names of the nodes or members that were away, if that is the event."""
    consequences: tuple[Event, ...] = ()
    nodes: frozenset[int] = frozenset()
    """The nodes at fault. A single bad link does not show which of its two ends that is."""
    peers: frozenset[int] = frozenset()
    """The other ends of the links, if it is about links."""
    link: int | None = None
    verdict: str = ""
    """Why the ring went on without the nodes, as a cause of the health monitor."""
    has_survived: bool = False
    """Whether their processes are known to have run throughout."""

    @property
    def is_gap(self) -> bool:
        """Whether this is a time in which the viewer could not see the ring or the store."""
        return self.kind in (RING_GAP, STORE_GAP)

    @property
    def has_ongoing_part(self) -> bool:
        """Whether the event or one of its consequences is still going on."""
        return any(each.is_ongoing for each in (self, *self.consequences))

    @property
    def earliest(self) -> float:
        """The lower bound for `time`, as far as there is one."""
        return self.time - (self.margin or 0)

    @property
    def latest_end(self) -> float:
        """Infinity while it lasts, and otherwise the last time at which it held for certain."""
        return inf if self.is_ongoing else self.end or self.time

    @property
    def shown_earliest(self) -> float | None:
        """The lower bound for `time`, if it is worth showing."""
        return self.earliest if (self.margin or 0) > MARGIN_SECONDS_MIN else None

    @property
    def shown_end(self) -> float | None:
        """The end, if it is worth showing."""
        return self.end if self.end and self.end - self.earliest >= END_SHOWN_SECONDS_MIN else None

    @property
    def extent(self) -> str:
        """A few words on how long the event lasted and how often it occurred."""
        if self.is_ongoing:
            extent = "ongoing"
        elif self.end is None:
            extent = "end unknown"
        elif self.margin is None:
            extent = f"lasted at least {_format_length(self.end - self.time)}"
        elif self.shown_earliest is not None:
            bounds = self.end - self.time, self.end - self.earliest
            extent = f"lasted {' to '.join(map(_format_length, bounds))}"
        else:
            lengths = [end - start for start, end in (*self.earlier, (self.time, self.end))]
            if not len(lengths) == self.count <= DURATIONS_LISTED_MAX:
                del lengths[:-1]
            listed = ", then ".join(map(_format_length, lengths))
            extent = f"lasted {listed}" if max(lengths) >= 0.1 else ""
        return ", ".join(filter(None, (extent, f"{self.count} times" if self.count > 1 else "")))

    def unconfirmed(self) -> Event:
        """Return the event without the claim that any of it is still going on."""
        consequences = tuple(each.unconfirmed() for each in self.consequences)
        return replace(self, is_ongoing=False, consequences=consequences)


def _format_length(seconds: float) -> str:
    """Format a duration in two units, so that 174 s do not become 2 min."""
    whole = round(seconds)
    if whole < 120:
        return format_duration(min(round(seconds, 1), 119))
    units = [("days", 86_400, "h", 3_600), ("h", 3_600, "min", 60), ("min", 60, "s", 1)]
    unit, length, minor_unit, minor_length = next(each for each in units if whole >= 2 * each[1])
    rest = whole % length // minor_length
    return f"{whole // length} {unit}" + (f" {rest} {minor_unit}" if rest else "")


def merge_reports(
    reports: Iterable[IncidentStatus], confirmed: Sequence[IncidentStatus], status: Status
) -> list[Event]:
    """Return an event for the reports of each fault. Those in `confirmed` are still going on."""
    local = status.get("node_id", 0)
    reports = _split_link_reports([*reports])
    lasting = {_identify(each): each["last"] for each in confirmed}
    ongoing = {
        id(each)
        for each in reports
        if each["end"] is None and each["last"] >= lasting.get(_identify(each), inf)
    }
    size = len(status.get("nodes", ()))
    return [
        _merge(node, group, status, is_ongoing=any(id(x) in ongoing for x in group))
        for concurrent in _group_concurrent(reports)
        for part in _separate_recovered(concurrent, ongoing)
        for node, group in _group_by_node(part, local, size)
    ]


def _split_link_reports(reports: list[IncidentStatus]) -> list[IncidentStatus]:
    """Return a report for each occurrence, since a link may fail first at one end, then the other.

    That takes the times of all occurrences, from all reporters.
    """
    incomplete = {
        (x["kind"], x["link"]) for x in reports if x["count"] > len(x.get("earlier", ())) + 1
    }
    parts: list[IncidentStatus] = []
    for report in reports:
        if report["kind"] not in LINK_KINDS or (report["kind"], report["link"]) in incomplete:
            parts.append(report)
            continue
        single: IncidentStatus = {**report, "count": 1, "earlier": [], "start": report["last"]}
        for start, end in report.get("earlier", ()):
            parts.append({**single, "start": start, "last": start, "end": end})
        parts.append(single)
    return parts


def _identify(report: IncidentStatus) -> object:
    return report["kind"], report["reporter"], report["node"], report["link"]


def without_short_pauses(events: Iterable[Event]) -> list[Event]:
    """Drop the events that a busy host produces in such numbers that they would fill a screen."""
    return [event for event in events if event.kind not in (Kind.SHORT_PAUSE, Kind.OVERLOADED)]


def format_event(event: Event, now: float) -> list[tuple[str, str]]:
    """Return the time and the description of an event, and below them its consequences."""
    at = format_time(event.time, now)
    lines = [(at, _describe_event(event, now))]
    for each in event.consequences:
        own = format_time(each.time, now)
        since = "" if own == at else f"{own}  "
        lines.append((" " * len(at), f"  {since}{_describe_event(each, now)}"))
    return lines


def _describe_event(event: Event, now: float) -> str:
    parts = [event.extent] if event.extent else []
    if event.shown_earliest is not None:
        parts.append(f"from {format_time(event.shown_earliest, now)} at the earliest")
    if event.shown_end is not None:
        parts.append(f"until {format_time(event.shown_end, now)}")
    return event.text + (f" ({', '.join(parts)})" if parts else "")


def format_time(at: float, now: float) -> str:
    """Return the local time of day, with the date unless it is today."""
    is_today = time.localtime(at)[:3] == time.localtime(now)[:3]
    return time.strftime("%H:%M:%S" if is_today else "%b %d %H:%M:%S", time.localtime(at))


def _group_concurrent(incidents: Iterable[IncidentStatus]) -> list[list[IncidentStatus]]:
    """Group the incidents of the same kind and link that different observers saw together."""
    groups: list[list[IncidentStatus]] = []
    latest: dict[tuple[str, int | None], list[IncidentStatus]] = {}
    seen: dict[tuple[str, int | None], set[tuple[int, int | None]]] = {}
    for incident in sorted(incidents, key=lambda incident: incident["start"]):
        key = incident["kind"], incident["link"]
        ends = incident["reporter"], incident["node"]
        group = latest.get(key, [])
        is_timely = bool(group) and incident["start"] - group[0]["start"] <= MERGE_SECONDS
        if not is_timely or "ring" in incident or ends in seen[key]:
            group = latest[key] = []
            seen[key] = set()
            groups.append(group)
        group.append(incident)
        seen[key].add(ends)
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
    incidents: list[IncidentStatus], local: int, size: int
) -> Iterator[tuple[int | None, list[IncidentStatus]]]:
    """Attribute each incident to a node: for a link, to the end that has more such incidents.

    If that blames most of the `size` nodes, it is the network that they share.
    """
    ends = Counter(end for item in incidents for end in (item["node"], item["reporter"]))
    groups: defaultdict[int | None, list[IncidentStatus]] = defaultdict(list)
    for incident in incidents:
        node = incident["node"]
        if node and incident["kind"] in LINK_KINDS:
            node = max(node, incident["reporter"], key=lambda end: (ends[end], end != local, end))
        groups[node].append(incident)
    if incidents and incidents[0]["kind"] in LINK_KINDS and 2 * len(groups) > size > 2:
        yield None, incidents
    else:
        yield from groups.items()


def _merge(
    node: int | None,
    reports: list[IncidentStatus],
    status: Status,
    *,
    is_ongoing: bool,
) -> Event:
    local = status.get("node_id", 0)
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
    margin = _DETECTION_SECONDS.get(lead["kind"], 0)
    if lead["kind"] == Kind.LINK_DOWN:  # a link times out well before the ring does
        margin = status.get("failure_detection_ms", 0) / 2_000
    nodes = {node} if node else set()
    peers: set[int] = set()
    if lead["kind"] in LINK_KINDS:
        peers = {end for item in reports for end in (item["node"], item["reporter"]) if end}
        nodes = nodes if nodes and len(peers) > 2 else peers
    return Event(
        kind=lead["kind"],
        is_warning=lead["severity"] == "warning",
        node=node,
        text=_describe(node, lead, reports, Names(status)),
        start=reports[0]["start"],
        time=timed["last"],
        end=None if is_ongoing else timed["end"],
        is_ongoing=is_ongoing,
        count=timed["count"],
        earlier=tuple((start, end) for start, end in timed.get("earlier", ())),
        margin=0 if timed["end"] == timed["last"] else margin,
        nodes=frozenset(nodes),
        peers=frozenset(peers - nodes),
        link=lead["link"],
    )


def _describe(
    node: int | None, lead: IncidentStatus, reports: list[IncidentStatus], names: Names
) -> str:
    detail = printable(lead["detail"] or lead["kind"])
    if "ring" in lead:
        return f"{_describe_change(lead['ring'], names)}: {describe_ring_size(lead)}"
    if node is None:
        return f"across the whole cluster: {detail}" if lead["kind"] in LINK_KINDS else detail
    others = {end for item in reports for end in (item["node"], item["reporter"]) if end} - {node}
    if others and lead["kind"] in LINK_KINDS:
        return f"{names.short(node)} to {names.join(others)}: {detail}"
    return f"{names.short(node)}: {detail}"


def _describe_change(change: RingChangeStatus, names: Names) -> str:
    """Describe a ring that no departure or start explains, and which has therefore lost nobody."""
    return f"{names.join(change['joined'])} joined" if change["joined"] else "same members"


def describe_ring_size(report: IncidentStatus) -> str:
    """Return the ID and the size of the ring that a report is about."""
    size = len(report["ring"]["members"])
    return f"{printable(report['detail'])} has {size} member{'s' * (size != 1)}"
