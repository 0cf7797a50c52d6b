"""The times for which nodes were out of the ring, each with the reports that it explains.

One departure makes every peer report each link, an exclusion and two rings. A node that was frozen
or cut off reports the same of all the others, so its own rings are read from the other side.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence, Set
from dataclasses import dataclass, field
from itertools import zip_longest
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._os.command import printable
from unisono.cli.events import LINK_KINDS, MERGE_SECONDS, Event, describe_ring_size
from unisono.cli.health import Names, join_names
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import IncidentStatus, Status

LEAD_SECONDS: Final = 3.0
"""How long before a fault its symptoms may seem to begin, given how coarsely both are timed."""
LAG_SECONDS: Final = 6.0
"""How long after a fault has ended a symptom may still begin."""
RECOVERY_SECONDS: Final = 30.0
"""How long after a fault has ended a symptom may last."""
SAME_INSTANT_SECONDS: Final = 0.2
"""How far two nodes' reports of one moment may differ."""
_NOTICES: Final = Kind.STOPPED, Kind.EXITED
DEGRADED_LINK_KINDS: Final = Kind.LATENCY, Kind.LOSS, Kind.MTU, Kind.ONE_WAY
"""Each can cause the later ones to be measured, and the ring to exclude a node."""
_MUTUAL_KINDS: Final = frozenset((*LINK_KINDS, Kind.EXCLUDED))


class Occurrence(NamedTuple):
    """One of the periods of a report. `end` is infinite if none has been reported."""

    report: IncidentStatus
    start: float
    end: float

    @property
    def kind(self) -> str:
        """That of the report."""
        return self.report["kind"]

    @property
    def node(self) -> int | None:
        """The node that the report is about."""
        return self.report["node"]

    @property
    def reporter(self) -> int:
        """The node that has made the report."""
        return self.report["reporter"]

    @property
    def is_latest(self) -> bool:
        """Whether the report has no later occurrence, which may have replaced its detail."""
        return self.start >= self.report["last"]


def split_report(report: IncidentStatus) -> list[Occurrence]:
    """Return the known occurrences, oldest first. A peer's report has only the first and last."""
    periods = [(start, end) for start, end in report.get("earlier", ())]
    if report["count"] > len(periods) + 1:
        periods.insert(0, (report["start"], report["start"]))
    periods.append((report["last"], inf if report["end"] is None else report["end"]))
    return [Occurrence(report, start, end) for start, end in periods]


@dataclass(slots=True)
class Departure:
    """A time for which some nodes were away. `end` is infinite while they are."""

    nodes: frozenset[int]
    cause: str
    """STOPPED, EXITED, PAUSED, STARTED after a silent failure, or else RING."""
    start: float
    end: float
    lost: frozenset[int] = frozenset()
    """The other side, if only the side of `nodes` has seen the departure."""
    is_end_known: bool = True
    symptoms: list[Occurrence] = field(default_factory=list)

    @property
    def healing(self) -> float:
        """From when the links may have been coming back, one after another."""
        return max(self.start + LEAD_SECONDS, self.end - LEAD_SECONDS)


class RingHistory:
    """Finds the departures and the starts in the reports that one status has led to."""

    def __init__(
        self, status: Status, reports: Sequence[IncidentStatus], ongoing: Collection[int]
    ) -> None:
        """`ongoing` has the `id` of each report that its node still confirms."""
        self._status = status
        self._names = Names(status)
        self._ongoing = ongoing
        self._now = status["diagnosis"]["time"]
        self._detection_seconds = find_detection_seconds(status)
        self._reports = reports
        occurrences = (each for report in reports for each in split_report(report))
        self._occurrences = sorted(occurrences, key=lambda each: each.start)
        self._by_kind: dict[str, list[Occurrence]] = {}
        for each in self._occurrences:
            self._by_kind.setdefault(each.kind, []).append(each)
        self._rings = [each for each in self._occurrences if "ring" in each.report]
        self._explained: set[tuple[int, float]] = set()
        """The `id` of the report and the start of each occurrence that an event includes."""
        self._resumed: dict[tuple[int, float], float] = {}
        """For the links that have stayed down when a node returned, the time of the return."""
        self._departures: list[Departure] = []
        self._horizon = find_ring_start(status, reports)

    def read(self) -> tuple[list[Event], list[IncidentStatus]]:
        """Return an event for each departure and start, and what is left of the other reports."""
        self._discard_false_exits()
        self._add_announced()
        for split in self._group_splits():
            self._add_split(split)
        self._add_unnoticed_freezes()
        self._departures = _merge_simultaneous(self._departures)
        for departure in self._departures:
            self._claim_symptoms(departure)
        self._claim_lost_quorum()
        self._discard_fragments()
        events = [*map(self._describe, self._departures), *self._list_starts()]
        return events, [*filter(None, map(self._find_remainder, self._reports))]

    def _select(self, kind: str, nodes: Collection[int | None]) -> list[Occurrence]:
        return [each for each in self._by_kind.get(kind, ()) if each.node in nodes]

    def _is_explained(self, occurrence: Occurrence) -> bool:
        return (id(occurrence.report), occurrence.start) in self._explained

    def _find_departure(self, node: int, at: float, lead_seconds: float = 0) -> Departure | None:
        own = (each for each in self._departures if node in each.nodes)
        return next((each for each in own if each.start - lead_seconds <= at <= each.end), None)

    # -- who has left ------------------------------------------------------------------------------

    def _discard_false_exits(self) -> None:
        """Forget the closed ports of running daemons. A firewall also refuses packets."""
        false = {id(x): x for x in self._by_kind.get(Kind.EXITED, ()) if not self._is_exit(x)}
        for each in false.values():
            self._claim([], each)
        self._occurrences = [each for each in self._occurrences if id(each) not in false]
        self._by_kind[Kind.EXITED] = [x for x in self._occurrences if x.kind == Kind.EXITED]

    def _is_exit(self, notice: Occurrence) -> bool:
        node = notice.node or 0
        at = notice.start
        if self._has_survived(node, at):
            return False
        until = at + self._detection_seconds + LAG_SECONDS  # the ring may wait for its timers
        # To a node that is cut off by a firewall, all the others seem to have exited.
        times = at, at + self._detection_seconds  # it loses quorum only with the next ring
        losses = (self._find_around(Kind.NO_QUORUM, notice.reporter, each) for each in times)
        isolation = next(filter(None, losses), None)
        if isolation:
            until = min(until, isolation.end)
        before = [each for each in self._rings if each.start <= at][-1:]
        after = [each for each in self._rings if at - LEAD_SECONDS < each.start <= until]
        changes = [each.report["ring"] for each in (*before, *after)]
        has_stayed = all(node in x["members"] and node not in x["left"] for x in changes)
        if before and has_stayed and until < self._now and node != before[0].reporter:
            return False
        returned_at = self._find_return({node}, at)
        if isolation and returned_at < inf:
            starts = self._select(Kind.STARTED, [node])
            return any(at - SAME_INSTANT_SECONDS < each.start <= returned_at for each in starts)
        return True

    def _add_announced(self) -> None:
        for each in self._occurrences:
            if each.kind not in _NOTICES or not each.node:
                continue
            if self._find_departure(each.node, each.start):
                continue
            nodes = frozenset([each.node])
            # A peer may notice the exit before the announcement has reached this node.
            stops = self._select(Kind.STOPPED, nodes)
            if any(abs(x.start - each.start) <= SAME_INSTANT_SECONDS for x in stops):
                self._add(nodes, Kind.STOPPED, each.start)
            elif self._was_running(each.node, each.start):
                self._add(nodes, Kind.EXITED, each.start)

    def _was_running(self, node: int, at: float) -> bool:
        """Return False for a node that has yet to start, whose port is closed too."""
        rings = [each for each in self._rings if each.start < at - SAME_INSTANT_SECONDS]
        if rings and node in rings[-1].report["ring"]["members"]:
            return True
        starts = [each.start for each in self._select(Kind.STARTED, [node])]
        until = min([at + LAG_SECONDS, *(each for each in starts if each > at)])
        losses = *self._select(Kind.LINK_DOWN, [node]), *self._select(Kind.EXCLUDED, [node])
        return any(at - LAG_SECONDS < each.start < until for each in losses)

    def _has_survived(self, node: int, at: float) -> bool:
        """Return True if a node's process is known to have run on after the time `at`."""
        rows = (x for x in self._status["diagnosis"]["matrix"] if x["node"] == node)
        for row in rows:
            heard_at = self._now - row["age_ms"] / 1_000
            if heard_at - row.get("uptime_seconds", 0) < at < heard_at - SAME_INSTANT_SECONDS:
                return True
        # A process that has since ended has at least said that it lost quorum. A new one had none.
        until = min(at + self._detection_seconds + LAG_SECONDS, self._find_return({node}, at))
        losses = self._select(Kind.NO_QUORUM, [node])
        signs = (x.start if x.end == inf else x.end for x in losses if x.start < until)
        return any(each > at + SAME_INSTANT_SECONDS for each in signs)

    def _group_splits(self) -> Iterator[list[Occurrence]]:
        """Yield the runs of rings that lose nodes. A node may lose its peers one by one."""
        run: list[Occurrence] = []
        for ring, following in zip_longest(self._rings, self._rings[1:]):
            if self._is_part_of_joining(ring, following):
                continue
            if run and (
                run[-1].report["ring"]["joined"]
                or run[-1].reporter != ring.reporter
                or ring.start - run[0].start > MERGE_SECONDS
            ):
                yield run
                run = []
            if ring.report["ring"]["left"]:
                run.append(ring)
            elif run:
                yield run
                run = []
        if run:
            yield run

    def _add_split(self, rings: Sequence[Occurrence]) -> None:
        silent: dict[int, float] = {}
        for ring in rings:
            for node in ring.report["ring"]["left"]:
                known = self._find_departure(node, ring.start, LAG_SECONDS)
                if known and self._find_return({node}, ring.start) >= known.start:
                    known.start = min(known.start, ring.start)  # the closed port may show later
                elif node in ring.report["ring"]["stopped"]:
                    self._add(frozenset([node]), Kind.STOPPED, ring.start)
                elif cause := self._find_own_fault(node, ring.start):
                    self._add(frozenset([node]), cause, ring.start)
                else:
                    silent[node] = ring.start
        if not silent:
            return
        at = min(silent.values())
        reporter = rings[-1].reporter
        change = rings[-1].report["ring"]
        side = frozenset(change["members"]) - {*change["joined"]} | {reporter}
        has_lost_quorum = self._find_around(Kind.NO_QUORUM, reporter, at) is not None
        if self._find_departure(reporter, at):
            return  # it is stopping, or had been cut off from most nodes already
        if self._find_around(Kind.PAUSED, reporter, at):
            self._add(frozenset([reporter]), Kind.PAUSED, at)
        elif len(side) < len(silent) + has_lost_quorum:
            self._add(side, Kind.RING, at, lost=frozenset(silent))
        else:
            for node, left_at in silent.items():
                self._add(frozenset([node]), Kind.RING, left_at)

    def _add_unnoticed_freezes(self) -> None:
        """Add the freezes after which a node was taken back before this side had missed it."""
        for pause in self._by_kind.get(Kind.PAUSED, ()):
            node = pause.reporter
            exclusions = self._select(Kind.EXCLUDED, [node])
            was_excluded = any(pause.start <= each.start <= pause.end for each in exclusions)
            is_too_long = pause.end - pause.start >= self._detection_seconds
            is_known = self._find_departure(node, pause.end, LAG_SECONDS) is not None
            if is_known or not (was_excluded or is_too_long):
                continue
            own = (x.start for x in self._rings if node in x.report["ring"]["members"])
            thaws = [at for at in own if -SAME_INSTANT_SECONDS <= at - pause.end <= LAG_SECONDS]
            if thaws:
                nodes = frozenset([node])
                self._departures.append(Departure(nodes, Kind.PAUSED, pause.start, thaws[0]))

    def _is_part_of_joining(self, ring: Occurrence, following: Occurrence | None) -> bool:
        """Return True if a minority gave up its own ring to enter the main one one by one."""
        change = ring.report["ring"]
        previous = {*change["members"], *change["left"]}.difference(change["joined"])
        is_minority = 2 * len(previous) < len(self._status.get("nodes", ()))
        if not (is_minority and {*change["left"]} - {*change["stopped"]}):
            return False
        if self._find_around(Kind.NO_QUORUM, ring.reporter, ring.start):  # a partition has healed
            if following is None or following.start - ring.start > LEAD_SECONDS:
                return False
            return len(following.report["ring"]["members"]) > len(previous)
        starts = self._select(Kind.STARTED, [ring.reporter])
        return any(0 <= ring.start - each.start < RECOVERY_SECONDS for each in starts)

    def _add(
        self, nodes: frozenset[int], cause: str, at: float, lost: frozenset[int] = frozenset()
    ) -> Departure:
        departure = Departure(nodes, cause, at, self._find_return(nodes, at), lost)
        missing = {*self._status.get("nodes", ())}.difference(self._status.get("members", ()))
        is_local = self._status.get("node_id") in nodes
        if departure.end == inf and not (missing if is_local else missing & nodes):
            departure.end = at + LEAD_SECONDS  # it is back, or has been removed from the nodelist
            departure.is_end_known = False
        if cause == Kind.PAUSED and (pause := self._find_around(cause, min(nodes), at)):
            departure.start = min(at, pause.start)
        self._departures.append(departure)
        return departure

    def _find_own_fault(self, node: int, at: float) -> str:
        """Return what a node that has returned says of its absence, if it was not the network."""
        if self._find_around(Kind.PAUSED, node, at):
            return Kind.PAUSED
        end = self._find_return(frozenset([node]), at) + SAME_INSTANT_SECONDS
        signs = *self._select(Kind.STARTED, [node]), *self._select(Kind.EXITED, [node])
        joins = (x.start for x in self._rings if x.start < at and _has_joined(node, x))
        since = max([at - self._detection_seconds, *(x + SAME_INSTANT_SECONDS for x in joins)])
        has_restarted = any(since < each.start <= end for each in signs)
        return Kind.STARTED if has_restarted and end < inf else ""

    def _find_around(self, kind: str, node: int, at: float) -> Occurrence | None:
        """Return the occurrence that holds at about the time at which a ring has formed."""
        lag_seconds = self._detection_seconds if kind == Kind.PAUSED else 0
        for each in sorted(self._select(kind, [node]), key=lambda x: (x.start > at, -x.start)):
            if each.start - LEAD_SECONDS <= at <= each.end + lag_seconds:
                if kind != Kind.PAUSED or self._explains_ring(each, at):
                    return each
        return None

    def _explains_ring(self, pause: Occurrence, at: float) -> bool:
        """Return False for a pause that the ring would have sat out, or has got over by `at`."""
        is_long_enough = pause.end - pause.start >= at - pause.end
        return is_long_enough and self._find_return({pause.reporter}, pause.start) >= at

    def _find_return(self, nodes: Set[int], at: float) -> float:
        """Return when `nodes` were next in a ring with others, or infinity."""
        others: set[int] = set()  # the members of the rings that have since lacked `nodes`
        for ring in self._rings:
            change = ring.report["ring"]
            is_present = nodes <= {*change["members"]}
            if ring.reporter in nodes:
                has_joined = not nodes >= {*change["joined"]}
            else:
                has_joined = is_present and not nodes.isdisjoint(change["joined"])
            # A viewer has rings from several nodes, and one that was frozen has missed nobody.
            is_back = is_present and not others.isdisjoint(change["members"])
            if ring.start >= at and (has_joined or is_back):
                return ring.start
            if not is_present:
                others |= {*change["members"]} - nodes
            elif is_back or has_joined:
                others = set()
        return inf

    # -- what that explains ------------------------------------------------------------------------

    def _claim_symptoms(self, departure: Departure) -> None:
        is_silent = departure.cause != Kind.STOPPED
        since = departure.start - LEAD_SECONDS - (self._detection_seconds if is_silent else 0)
        until = departure.end + LAG_SECONDS
        timely = [each for each in self._occurrences if since <= each.start <= until]
        # Nodes that leave in turn report each other, which says nothing of their own departures.
        for other in self._departures:
            if other is departure:
                continue
            if since < other.end <= departure.start:
                timely = [x for x in timely if not _belongs_to_earlier(x, other, departure)]
            elif departure.end <= other.start <= until:
                timely = [x for x in timely if not _belongs_to_later(x, departure, other)]
        found = []
        for each in (each for each in timely if _follows_from(each, departure)):
            if not self._outlasts(each, departure):
                found.append(each)
            elif each.kind == Kind.LINK_DOWN and departure.cause in _NOTICES:
                self._resumed[id(each.report), each.start] = max(each.start, departure.end)
        if departure.cause == Kind.RING:  # links that have worked in part are its cause
            causes = {*DEGRADED_LINK_KINDS}
            if _is_partial(departure, found):
                causes.add(Kind.LINK_DOWN)
            healing = departure.healing
            found = [x for x in found if x.kind not in causes or not x.start < min(x.end, healing)]
        for each in found:
            self._claim(departure.symptoms, each)

    def _claim(self, symptoms: list[Occurrence], occurrence: Occurrence) -> None:
        symptoms.append(occurrence)
        self._explained.add((id(occurrence.report), occurrence.start))

    def _outlasts(self, occurrence: Occurrence, departure: Departure) -> bool:
        if occurrence.end < inf:
            return occurrence.end > departure.end + RECOVERY_SECONDS
        return id(occurrence.report) in self._ongoing and self._now > departure.end + LAG_SECONDS

    def _claim_lost_quorum(self) -> None:
        """Put each loss of quorum under the departure that came last before it."""
        for each in self._by_kind.get(Kind.NO_QUORUM, ()):
            causes = [x for x in self._departures if x.start - LEAD_SECONDS <= each.start <= x.end]
            if causes:
                cause = max(causes, key=lambda x: (each.node in x.nodes, x.start))
                if not self._outlasts(each, cause):
                    self._claim(cause.symptoms, each)

    def _discard_fragments(self) -> None:
        """Leave out what means nothing by itself, or belongs to rings that nobody remembers."""
        for each in self._occurrences:
            is_symptom = each.kind in (Kind.LINK_DOWN, Kind.EXCLUDED, Kind.NO_QUORUM)
            is_forgotten = is_symptom and each.start < self._horizon and each.end < inf
            if is_forgotten or each.kind == Kind.EXITED:
                self._claim([], each)

    def _find_remainder(self, report: IncidentStatus) -> IncidentStatus | None:
        """Return a report without the occurrences that events include, if any are left."""
        occurrences = split_report(report)
        left = [each for each in occurrences if not self._is_explained(each)]
        if not left:
            return None
        # The occurrences whose times are unknown came right after the first, and go with it.
        untimed = report["count"] - len(occurrences) if left[0] is occurrences[0] else 0
        left = [x._replace(start=self._resumed.get((id(report), x.start), x.start)) for x in left]
        if left == occurrences:
            return report
        *earlier, latest = left
        return {
            **report,
            "start": left[0].start,
            "last": latest.start,
            "end": None if latest.end == inf else latest.end,
            "count": len(left) + untimed,
            "earlier": [[each.start, each.end] for each in earlier],
        }

    # -- wording -----------------------------------------------------------------------------------

    def _describe(self, departure: Departure) -> Event:
        symptoms = departure.symptoms
        start = departure.start
        margin = 0.0
        signs = (x for x in symptoms if x.kind in _MUTUAL_KINDS and x.end >= start - LEAD_SECONDS)
        first_sign = min([start, *(each.start for each in signs)])
        if departure.cause in (Kind.RING, Kind.STARTED):  # nobody knows when a silence has begun
            start = first_sign
            margin = max(0.0, start - (departure.start - self._detection_seconds))
        elif departure.cause == Kind.EXITED:  # the closed port shows at the next packet to it
            start = first_sign
            margin = self._detection_seconds / 2
        end = departure.end if departure.is_end_known and departure.end < inf else None
        consequences = [*self._describe_ring(departure.nodes, symptoms, start)]
        if departure.cause not in _NOTICES:  # the daemon has ended while it was away
            for each in [x for x in symptoms if x.kind in _NOTICES][:1]:
                text = f"{self._names.short(each.node or 0)}: {printable(each.report['detail'])}"
                at = each.start
                consequences.append(Event(each.kind, True, each.node, text, at, at, at))
        if losses := [each for each in symptoms if each.kind == Kind.NO_QUORUM]:
            consequences.append(self._describe_lost_quorum(losses))
        kind = departure.cause
        text = self._describe_cause(departure)
        failures = [x.report for x in symptoms if x.kind == Kind.STOPPED and x.report["value"]]
        if failures and kind == Kind.STOPPED:
            kind = Kind.EXITED
            text = f"{self._names.join(departure.nodes)} exited with status {failures[0]['value']}"
        return Event(
            kind=kind,
            is_warning=kind != Kind.STOPPED or bool(losses),
            node=min(departure.nodes),
            text=text,
            start=start,
            time=start,
            end=end,
            is_ongoing=departure.end == inf,
            margin=margin,
            subjects=tuple(map(self._names.short, sorted(departure.nodes))),
            consequences=tuple(consequences),
            nodes=departure.nodes,
            verdict=_find_verdict(departure, symptoms) if kind == Kind.RING else "",
            has_survived=self._have_all_survived(departure),
        )

    def _describe_cause(self, departure: Departure) -> str:
        names = self._names.join(departure.nodes)
        is_one = len(departure.nodes) == 1
        was = "was" if is_one else "were"
        if departure.cause == Kind.EXITED:
            return f"{names}: {'its daemon has' if is_one else 'their daemons have'} exited"
        if departure.cause == Kind.STOPPED:
            return f"{names} left cleanly"
        if departure.cause == Kind.PAUSED:
            return f"{names} {was} frozen, and dropped out"
        if departure.cause == Kind.STARTED:
            return f"{names} dropped out, and {was} restarted"
        if self._have_all_survived(departure):
            return f"{names} {was} cut off"
        if departure.lost:
            others = self._names.join(departure.lost)
            return f"{names} {was} cut off from {others}, unless the other side was down"
        return f"{names} dropped out"

    def _have_all_survived(self, departure: Departure) -> bool:
        unseen = departure.lost or departure.nodes
        return all(self._has_survived(node, departure.start) for node in unseen)

    def _describe_ring(
        self, nodes: Collection[int], symptoms: Sequence[Occurrence], at: float
    ) -> Iterator[Event]:
        """Yield one event for all that the links and the ring have made of a departure."""
        downs = (each for each in symptoms if each.kind == Kind.LINK_DOWN)
        links = [str(link) for link in sorted({each.report["link"] or 0 for each in downs})]
        template = "link {} is down" if len(links) == 1 else "links {} are down"
        parts = [template.format(join_names(links))] if links else []
        details: dict[str, str] = {}
        for each in symptoms:
            is_own_word = each.kind in (Kind.STOPPED, Kind.PAUSED) and each.node == each.reporter
            is_exclusion = each.kind == Kind.EXCLUDED and each.node in nodes and each.is_latest
            is_link_fault = each.kind in LINK_KINDS - {Kind.LINK_DOWN, Kind.NO_CONTACT}
            if is_own_word or is_exclusion or is_link_fault:
                details.setdefault(each.kind, printable(each.report["detail"]))
        rings = [each.report for each in symptoms if "ring" in each.report]
        shown = [*rings[:1], *rings[1:][-1:]]
        parts += [*filter(None, details.values()), *map(describe_ring_size, shown)]
        if parts:
            yield Event(Kind.RING, False, None, "; ".join(parts), at, at, at)

    def _describe_lost_quorum(self, losses: Sequence[Occurrence]) -> Event:
        nodes = {each.reporter for each in losses}
        start = losses[0].start
        is_ongoing = any(x.end == inf and id(x.report) in self._ongoing for x in losses)
        end = max((each.end for each in losses if each.end < inf), default=None)
        text = f"{self._names.join(nodes)}: lost quorum"
        end = None if is_ongoing else end
        return Event(Kind.NO_QUORUM, True, min(nodes), text, start, start, end, is_ongoing)

    def _list_starts(self) -> Iterator[Event]:
        """Yield an event for the nodes that have started together, unless they had been missed."""
        groups: list[list[Occurrence]] = []
        for each in self._by_kind.get(Kind.STARTED, ()):
            if not self._is_explained(each):
                if not groups or each.start - groups[-1][0].start > MERGE_SECONDS:
                    groups.append([])
                self._claim(groups[-1], each)
        for group in groups:
            at = group[0].start
            rings: list[Occurrence] = []
            for ring in self._rings:
                is_timely = at <= ring.start <= group[-1].start + LAG_SECONDS
                if is_timely and not (ring.report["ring"]["left"] or self._is_explained(ring)):
                    self._claim(rings, ring)
            text = f"{self._names.join({each.reporter for each in group})} started"
            consequences = tuple(self._describe_ring((), rings[-1:], at))
            yield Event(Kind.STARTED, False, None, text, at, at, at, consequences=consequences)


def find_ring_start(status: Status, reports: Iterable[IncidentStatus]) -> float:
    """Return when the daemon has started, or the first ring before that which a peer remembers."""
    started_at = status["diagnosis"]["time"] - status.get("daemon", {}).get("uptime_seconds", inf)
    return min([started_at, *(each["start"] for each in reports if "ring" in each)])


def find_detection_seconds(status: Status) -> float:
    """Return how long after a node has fallen silent the ring may take to go on without it."""
    return max(status.get("failure_detection_ms", 0) / 1_000, LEAD_SECONDS)


def _has_joined(node: int, ring: Occurrence) -> bool:
    return node in ring.report["ring"]["joined"]


def _follows_from(occurrence: Occurrence, departure: Departure) -> bool:
    """Return True if a departure would cause a report of this kind, about these nodes."""
    nodes = departure.nodes
    if "ring" in occurrence.report:
        change = occurrence.report["ring"]
        changed = {*change["left"], *change["joined"]}
        is_after = occurrence.start >= departure.start - SAME_INSTANT_SECONDS
        is_involved = occurrence.reporter in nodes or not changed or not nodes.isdisjoint(changed)
        is_new_loss = bool(change["left"]) and occurrence.start > departure.end
        return is_after and is_involved and not is_new_loss
    if occurrence.kind == Kind.LINK_DOWN and _is_separate_outage(occurrence, departure):
        return False
    if occurrence.kind in _MUTUAL_KINDS:
        return occurrence.node in nodes or occurrence.reporter in nodes
    if occurrence.kind in (*_NOTICES, Kind.STARTED, Kind.PAUSED):
        is_after = occurrence.end >= departure.start - SAME_INSTANT_SECONDS
        is_during = is_after and occurrence.start <= departure.end + SAME_INSTANT_SECONDS
        return occurrence.node in nodes and (
            is_during or occurrence.kind == departure.cause == Kind.PAUSED
        )
    return occurrence.kind == Kind.TOKEN_LOST


def _belongs_to_earlier(occurrence: Occurrence, earlier: Departure, later: Departure) -> bool:
    """Return True if a report is about the earlier of two departures that do not overlap."""
    is_same_node = not earlier.nodes.isdisjoint(later.nodes)
    return occurrence.start < earlier.end and (is_same_node or _follows_from(occurrence, earlier))


def _belongs_to_later(occurrence: Occurrence, earlier: Departure, later: Departure) -> bool:
    """Return True if a report is about the later of two departures that do not overlap."""
    is_timely = occurrence.start > max(earlier.end, later.start - LEAD_SECONDS)
    return is_timely and _follows_from(occurrence, later)


def _is_separate_outage(outage: Occurrence, departure: Departure) -> bool:
    """Return True if a link has failed after the return, for longer than it may take to recover."""
    is_after = outage.start > departure.end + SAME_INSTANT_SECONDS
    return is_after and outage.end > departure.end + LAG_SECONDS


def _find_verdict(departure: Departure, symptoms: Sequence[Occurrence]) -> str:
    """Return the reason for an exclusion, or else `silent` if the links have gone down."""
    exclusions = [x for x in symptoms if x.kind == Kind.EXCLUDED and x.node in departure.nodes]
    has_lost_links = any(each.kind == Kind.LINK_DOWN for each in symptoms)
    if has_lost_links:
        # They say more than a reason that may be that of a later exclusion, or one for which only
        # some of the links had come back.
        exclusions = [x for x in exclusions if x.is_latest and x.start < departure.healing]
    if exclusions:
        return exclusions[0].report["detail"].rpartition(" ")[2]
    return "silent" if has_lost_links else ""


def _is_partial(departure: Departure, symptoms: Sequence[Occurrence]) -> bool:
    """Return True if the nodes that left had lost their links to only some of the others."""
    if _find_verdict(departure, symptoms) == "partition":
        return True
    ends = {end for x in symptoms if x.kind == Kind.LINK_DOWN for end in (x.node, x.reporter)}
    witnesses = [each.reporter for each in symptoms if "ring" in each.report]
    return not (departure.lost or {*witnesses[:1]}) <= ends


def _merge_simultaneous(departures: Sequence[Departure]) -> list[Departure]:
    """Join the nodes that have left and returned together, for the same reason."""
    merged: list[Departure] = []
    for each in sorted(departures, key=lambda departure: departure.start):
        for other in merged:
            ends_together = each.end == other.end or abs(each.end - other.end) <= LEAD_SECONDS
            is_alike = each.cause == other.cause and each.nodes.isdisjoint(other.nodes)
            starts_together = each.start - other.start <= LEAD_SECONDS and each.start < other.end
            if is_alike and starts_together and ends_together:
                other.nodes |= each.nodes
                other.end = max(other.end, each.end)
                break
        else:
            merged.append(each)
    return merged
