"""The cluster's history as `status`, doctor and the live views show it: one incident for a cause.

`departures` finds the causes in the ring's reports, and `events` merges the reports that are left.
This module adds the store's events, and `causes` puts each under the event that explains it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Final

from unisono._os.command import printable
from unisono.cli.causes import group_by_cause
from unisono.cli.departures import LAG_SECONDS, RingHistory, find_ring_start
from unisono.cli.events import Event, format_event, format_time, merge_reports, without_short_pauses
from unisono.cli.health import Names, describe_isolation, is_stale
from unisono.cli.store_events import read_store_events
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.cli.target import Reading
    from unisono.engine.status import IncidentStatus, Status
    from unisono.store.server.admin.overview import Overview

SHOWN_MAX: Final = 10
"""The number of incidents that `status` and doctor print."""


@dataclass(frozen=True, slots=True)
class Horizon:
    """Where the history of the ring or the store begins. Nothing is known of the time before."""

    part: str
    """`ring` or `store`."""
    time: float | None
    """None if the member does not say."""
    scope: str
    """Whose knowledge it is."""


@dataclass(frozen=True, slots=True)
class Incidents:
    """A history, newest first."""

    events: Sequence[Event]
    horizons: Sequence[Horizon]

    def since(self, time: float) -> Incidents:
        """Return the history without the incidents that had ended by `time`."""

        def is_recent(event: Event) -> bool:
            return any(each.latest_end >= time for each in (event, *event.consequences))

        return replace(self, events=[*filter(is_recent, self.events)])

    def describe(self, now: float) -> Iterator[str]:
        """Yield the lines of text, oldest first. Ongoing incidents are the last to be omitted."""
        if not self.horizons:
            return
        yield "incidents"
        for horizon in self.horizons:
            since = "" if horizon.time is None else f" since {format_time(horizon.time, now)}"
            yield f"  of the {horizon.part}{since}, {horizon.scope}"
        events = without_short_pauses(self.events)
        shown = sorted(events, key=lambda event: not event.has_ongoing_part)[:SHOWN_MAX]
        if omitted := len(events) - len(shown):
            yield f"  {omitted} more; run `unisono view` to list all"
        shown.reverse()  # the sort is stable, and simultaneous events must also be oldest first
        for event in sorted(shown, key=lambda event: event.time):
            yield from ("  " + "  ".join(line) for line in format_event(event, now))

    def export(self) -> dict[str, object]:
        """Return the value of the key `history` in JSON."""
        starts = {f"{each.part}_since": each.time for each in self.horizons}
        return starts | {"incidents": [*map(_export, self.events[::-1])]}


def _export(event: Event) -> dict[str, object]:
    return {
        "text": event.text,
        "is_warning": event.is_warning,
        "start": event.time,
        "margin_seconds": event.margin,
        "end": event.end,
        "is_ongoing": event.is_ongoing,
        "count": event.count,
        "consequences": [*map(_export, event.consequences)],
    }


def read_incidents(daemon: Status | None, reading: Reading | None) -> Incidents:
    """Return the history in one answer of the local daemon, of a member, or of both."""
    ring = daemon
    if ring is None and reading and reading.ring and "diagnosis" in reading.ring:
        ring = on_own_clock(reading.ring, reading.time - reading.ring["diagnosis"]["time"])
    events = read_events(ring or {})
    horizons = [find_ring_horizon(ring)] if ring and "diagnosis" in ring else []
    if reading and reading.store:
        events += read_store_events(reading.store, reading.time)
        horizons.append(find_store_horizon(reading.store, reading.time))
    return Incidents(group_by_cause(events, ring or {}), horizons)


def find_ring_horizon(status: Status) -> Horizon:
    """Return where the history in a status with a diagnosis begins."""
    time = find_ring_start(status, status["diagnosis"]["observations"])
    if time == -inf:  # the status has no uptime
        time = status["diagnosis"]["time"]
    return Horizon("ring", time, f"as far as {Names(status).short(status.get('node_id', 0))} knows")


def find_store_horizon(store: Overview, now: float) -> Horizon:
    """Return where the history that a member has listed at `now` begins."""
    time = None if store.history_seconds is None else now - store.history_seconds
    if store.is_history_agreed:
        return Horizon("store", time, "as its members have agreed")
    return Horizon("store", time, printable(f"only as {store.name} has seen it since its start"))


# -- the ring's reports ----------------------------------------------------------------------------


def read_events(status: Status, remembered: Iterable[IncidentStatus] = ()) -> list[Event]:
    """Return the events in a status, and those `remembered` from earlier ones, newest first."""
    diagnosis = status.get("diagnosis")
    if diagnosis is None:
        return []
    local = status.get("node_id", 0)
    reachable = {row["node"] for row in diagnosis["matrix"] if not is_stale(row, status)}
    reachable.update(status.get("members", ()), [local])
    current = *diagnosis["incidents"], *diagnosis["observations"]
    confirmed = [x for x in current if x["end"] is None and x["reporter"] in reachable]
    reports = [*_judge_first_contacts([*current, *remembered])]
    if describe_isolation(status):  # its verdicts would blame the peers for what may be its fault
        reports = [each for each in reports if not _is_excluding_peer(each, local)]
    events, rest = RingHistory(status, reports, {*map(id, confirmed)}).read()
    events += merge_reports(rest, confirmed, status)
    return sorted(events, key=lambda event: event.time)[::-1]


def _judge_first_contacts(reports: Sequence[IncidentStatus]) -> Iterator[IncidentStatus]:
    """Yield the reports, in which a link that has come up late appears as an outage or not at all.

    Waiting for a peer to start is normal. Only the time in which both ends ran is a fault.
    """
    started_at: dict[int | None, float] = {}
    for each in reports:
        if each["kind"] == Kind.STARTED:
            started_at[each["node"]] = max(each["last"], started_at.get(each["node"], -inf))
    slow_disks = [each for each in reports if each["kind"] == Kind.SLOW_DISK]  # they delay a start
    for report in reports:
        end = report["end"]
        if report["kind"] != Kind.NO_CONTACT or end is None:
            yield report
            continue
        peer = report["node"]
        delays = (x["end"] or inf for x in slow_disks if x["node"] == peer and x["start"] < end)
        start = max([report["last"], started_at.get(peer, inf), *delays])
        if end - start > LAG_SECONDS:
            yield {
                **report,
                "kind": Kind.LINK_DOWN,
                "severity": "warning",
                "start": start,
                "last": start,
                "count": 1,
                "earlier": [],
                "detail": f"link {report['link']} did not come up",
            }


def _is_excluding_peer(report: IncidentStatus, local: int) -> bool:
    is_verdict = report["kind"] == Kind.EXCLUDED and report["end"] is None
    return is_verdict and report["reporter"] == local != report["node"]


def on_own_clock(status: Status, skew: float) -> Status:
    """Return a status whose incidents and graphs are later by `skew` seconds."""
    if not skew or "diagnosis" not in status:
        return status
    diagnosis = status["diagnosis"].copy()

    def shift(report: IncidentStatus) -> IncidentStatus:
        report = {**report, "start": report["start"] + skew, "last": report["last"] + skew}
        if report["end"] is not None:
            report["end"] += skew
        if "earlier" in report:
            report["earlier"] = [[at + skew for at in period] for period in report["earlier"]]
        return report

    diagnosis["time"] += skew
    diagnosis["incidents"] = list(map(shift, diagnosis["incidents"]))
    diagnosis["observations"] = list(map(shift, diagnosis["observations"]))
    series = diagnosis["series"]
    diagnosis["series"] = {**series, "time": [at + skew for at in series["time"]]}
    return {**status, "diagnosis": diagnosis}
