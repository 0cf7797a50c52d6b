"""The recent incidents of all nodes, and the record of which ones a finding already explains.

What has ended is in the `history` that all tools share, and explains the symptoms of its time. The
rules for the present run from the most specific cause to the least. Each one that produces a
finding also claims its nodes and period, so that later rules do not report its symptoms as causes.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import combinations
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono.cli.departures import LAG_SECONDS, LEAD_SECONDS, RECOVERY_SECONDS
from unisono.cli.doctor.report import Cause, Commands, Finding
from unisono.cli.events import LINK_KINDS, RECURRENCE_SECONDS, Event, format_time
from unisono.cli.incidents import read_incidents
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import IncidentStatus, MatrixRow, Status, TransportStatus

RECURRENCE_SECONDS_MAX: Final = 15.0
"""A fault that has occurred repeatedly counts as ongoing for up to this long after it last did."""
ROW_AGE_MS_MAX: Final = 10_000
"""The age up to which a row shows that its node is reachable."""
_RECURRING_KINDS: Final = (Kind.PAUSED, Kind.SHORT_PAUSE, Kind.LINK_DOWN, Kind.CLIENT_REFUSED)


class Period(NamedTuple):
    """A span of Unix time. `end` is infinite while it lasts."""

    start: float
    end: float

    @property
    def is_ongoing(self) -> bool:
        """Whether it has not ended."""
        return self.end == math.inf

    def overlaps(self, other: Period, slack: float = LEAD_SECONDS) -> bool:
        """Return True if the periods are at most `slack` seconds apart."""
        return self.start <= other.end + slack and other.start <= self.end + slack


class Episode(NamedTuple):
    """An incident as the rules see it. `node` is 0 if it is about no particular node."""

    kind: str
    reporter: int
    node: int
    link: int | None
    period: Period
    last: float
    last_end: float
    """When the latest occurrence ended, even if `period` is ongoing because another is due."""
    occurrences: int
    value: int
    detail: str

    @property
    def pair(self) -> frozenset[int]:
        """The nodes at the two ends of the link."""
        return frozenset((self.reporter, self.node))


class _Claim(NamedTuple):
    pairs_of: Collection[int]
    """The nodes all of whose links are concerned."""
    pairs: Collection[frozenset[int]]
    link: int | None
    period: Period


def span(episodes: Iterable[Episode]) -> Period:
    """Return the shortest period that contains all `episodes`."""
    starts, ends = zip(*(episode.period for episode in episodes), strict=True)
    return Period(min(starts), max(ends))


def concurrent(episodes: Iterable[Episode], slack: float = LAG_SECONDS) -> list[list[Episode]]:
    """Split episodes into groups that are more than `slack` seconds apart."""
    groups: list[list[Episode]] = []
    end = -math.inf
    for episode in sorted(episodes, key=lambda episode: episode.period):
        if episode.period.start > end + slack:
            groups.append([])
        groups[-1].append(episode)
        end = max(end, episode.period.end)
    return groups


def _find_recurring(history: Sequence[Event]) -> list[Event]:
    parts = (part for event in history for part in (event, *event.consequences))
    recurring = [each for each in parts if each.kind == Kind.LINK_DOWN and each.count > 1]
    cuts = [each for each in history if each.kind == Kind.RING and each.verdict == "silent"]
    for later, earlier in combinations(cuts, 2):
        if later.nodes == earlier.nodes and later.time - earlier.latest_end <= RECURRENCE_SECONDS:
            recurring += [each for each in (later, earlier) if each not in recurring]
    return recurring


class Evidence:
    """What one node's status reveals about the cluster during the last `seconds`."""

    def __init__(self, status: Status, commands: Commands, seconds: float) -> None:
        diagnosis = status.get("diagnosis")
        self.status = status
        self.commands = commands
        self.me = status.get("node_id", 0)
        self.nodes = frozenset(status.get("nodes", ()))
        self.members = frozenset(status.get("members", ()))
        self.now = diagnosis["time"] if diagnosis else time.time()
        self.since = self.now - seconds
        self.rows: dict[int, MatrixRow] = {
            row["node"]: row
            for row in (diagnosis["matrix"] if diagnosis else ())
            if row["age_ms"] <= ROW_AGE_MS_MAX
        }
        """The rows of the nodes that have just answered."""
        incidents = [*diagnosis["incidents"], *diagnosis["observations"]] if diagnosis else []
        if self.monitors_links:  # a node that has been removed from the nodelist needs no attention
            known = {None, *self.nodes, *self.members}
            incidents = [item for item in incidents if item["node"] in known]
        self.rings = [(item["start"], item["ring"]) for item in incidents if "ring" in item]
        names = {str(node): self.name(node) for node in self.nodes}
        self.history = read_incidents({**status, "names": names}, None).events
        """The incidents that `status` and the live views list, newest first."""
        self.recurring = _find_recurring(self.history)
        """The failures of links, and the departures without another cause, that have repeated."""
        self._episodes = [self._episode(incident) for incident in incidents]
        self.notes: list[str] = []
        """Observations that need no action."""
        self.local = (self.me,) if self.me else ()
        """The nodes at fault in a finding about this host."""
        self.live_hosts: set[int] = set()
        """The nodes whose address has just answered an ARP probe."""
        self.closed_ports: Collection[int] = ()
        """The nodes whose port has just refused a probe."""
        self.out_of_sight: set[int] = set()
        """The nodes that this one cannot judge, because a finding explains all links to them."""
        self._explained_links: set[tuple[int, int | None]] = set()
        self._claims: list[_Claim] = []
        for event in self.history:
            is_over = event.subjects and not event.is_ongoing and event not in self.recurring
            if is_over and event.kind != Kind.RING:
                self.claim(event.nodes, Period(event.earliest, event.end or event.time))

    def _episode(self, incident: IncidentStatus) -> Episode:
        if incident["kind"] == Kind.LINK_DOWN and not self._is_flapping(incident):
            incident = {**incident, "start": incident["last"], "count": 1}  # the rest is history
        start, last, end = incident["start"], incident["last"], incident["end"]
        if end is not None and incident["count"] > 1 and incident["kind"] in _RECURRING_KINDS:
            interval = (last - start) / (incident["count"] - 1)
            if self.now - last < min(interval, RECURRENCE_SECONDS_MAX) + 1:
                end = None  # the next occurrence is not due yet
        reporter = incident["reporter"]
        if end is None and incident["kind"] in LINK_KINDS and reporter not in self.rows:
            # A silent node cannot report the end. Its last report would backdate its own outage.
            matrix = self.status["diagnosis"]["matrix"]
            heard = [self.now - row["age_ms"] / 1_000 for row in matrix if row["node"] == reporter]
            end = max([last, *heard])
        return Episode(
            incident["kind"],
            reporter,
            incident["node"] or 0,
            incident["link"],
            Period(start, math.inf if end is None else end),
            last,
            incident["end"] or math.inf,
            incident["count"],
            incident["value"],
            incident["detail"],
        )

    def _is_flapping(self, outage: IncidentStatus) -> bool:
        ends = outage["reporter"], outage["node"]
        recent = (each for each in self.recurring if each.latest_end >= outage["start"])
        return any(not each.nodes.isdisjoint(ends) for each in recent)

    # -- queries -----------------------------------------------------------------------------------

    def episodes(self, *kinds: Kind, node: int | None = None) -> list[Episode]:
        """Return the episodes of these kinds, optionally only those about `node`."""
        return [
            episode
            for episode in self._episodes
            if episode.kind in kinds and node in (None, episode.node)
        ]

    def recent(self, *kinds: Kind) -> list[Episode]:
        """Return the episodes of these kinds that last or have only just ended."""
        limit = self.now - RECOVERY_SECONDS
        return [episode for episode in self.episodes(*kinds) if episode.period.end >= limit]

    def symptoms(self, node: int, link: int | None) -> list[Episode]:
        """Return the recent episodes of one link, or of all, between this node and `node`."""
        return [
            episode
            for episode in self.recent(*LINK_KINDS)
            if episode.pair == {self.me, node}
            and link in (None, episode.link)
            and (episode.period.is_ongoing or episode.kind != Kind.NO_CONTACT)
        ]

    def has_symptoms(self, node: int, link: int) -> bool:
        """Return True if the daemon has, or has just had, trouble reaching `node` over `link`."""
        is_down = bool(self.members) and not self.is_up(node, link)
        was_refused = any(episode.node == node for episode in self.recent(Kind.EXITED))
        starts = [item.last for item in self.recent(Kind.STARTED) if item.node in (node, self.me)]
        symptoms = [
            item for item in self.symptoms(node, link) if item.last > max(starts, default=0)
        ]
        return is_down or bool(symptoms) or (was_refused and not starts)

    def is_up(self, node: int, link: int) -> bool:
        """Return True if the daemon is known to reach `node` over `link`."""
        if not self.monitors_links:
            return node in self.members
        peers = [peer for peer in self.transport["peers"] if peer["node"] == node]
        return any(item["up"] and item["link"] == link for peer in peers for item in peer["links"])

    def is_lost_to_all(self, node: int) -> bool:
        """Return True if `node` has shut down, or if other nodes cannot reach it either."""
        stops = self.episodes(Kind.STOPPED, node=node)
        periods = [self.absence(node, stop.last) for stop in stops]
        if any(item.is_ongoing and not self.is_back(node, item.start) for item in periods):
            return True
        rows = [row for reporter, row in self.rows.items() if reporter != self.me]
        states = {cell["state"] for row in rows for cell in row["links"] if cell["node"] == node}
        return bool(states) and "up" not in states

    def reached_by(self, node: int) -> set[int]:
        """Return the nodes that report a working link to `node`."""
        return {
            reporter
            for reporter, row in self.rows.items()
            if any(cell["node"] == node and cell["state"] == "up" for cell in row["links"])
        }

    def is_back(self, node: int, left_at: float) -> bool:
        """Return True if `node` runs again, even though it has neither joined nor reported."""
        kinds = Kind.ONE_WAY, Kind.KEY_MISMATCH, Kind.CONFIG_MISMATCH, Kind.VERSION_MISMATCH
        signs = [item.last for item in self.episodes(*kinds, node=node) if item.period.is_ongoing]
        outages = self.episodes(Kind.LINK_DOWN, node=node)
        signs += [item.last_end for item in outages if item.last_end < math.inf]
        return any(sign > left_at for sign in signs)

    def has_survived(self, node: int, at: float) -> bool:
        """Return True if the process of an absent `node` was heard after the time `at`."""
        for row in self.status["diagnosis"]["matrix"]:
            heard = self.now - row["age_ms"] / 1_000
            if row["node"] == node and heard - row["uptime_seconds"] < at < heard:
                return True
        # Packets that keep arriving while the port seems closed are not from a dead process.
        one_way = self.episodes(Kind.ONE_WAY, node=node)
        return any(item.period.overlaps(Period(at, at), LAG_SECONDS) for item in one_way)

    def by_node(self, *kinds: Kind) -> Iterator[tuple[int, list[Episode]]]:
        """Yield each node with each group of concurrent episodes about it."""
        episodes = self.episodes(*kinds)
        for node in sorted({episode.node for episode in episodes}):
            for group in concurrent(episode for episode in episodes if episode.node == node):
                yield node, group

    def absence(self, node: int, start: float) -> Period:
        """Return the period from `start` until `node` was next started or joined the ring."""
        returns = [at for at, ring in self.rings if node in ring["joined"] and at > start]
        starts = [episode.last for episode in self.episodes(Kind.STARTED, node=node)]
        returns += [at for at in starts if at > start]
        return Period(start, min(returns, default=start if node in self.members else math.inf))

    def removals(self, nodes: Collection[int], period: Period) -> int:
        """Return the number of rings within `period` that lost one of `nodes` to a failure."""
        return sum(
            period.overlaps(Period(at, at), LAG_SECONDS)
            and any(node in nodes and node not in ring["stopped"] for node in ring["left"])
            for at, ring in self.rings
        )

    def was_member(self, node: int, period: Period) -> bool:
        """Return True if `node` was in the local node's ring throughout `period`."""
        before = [ring for at, ring in self.rings if at <= period.start][-1:]
        during = [ring for at, ring in self.rings if period.start < at <= period.end]
        return all(node in ring["members"] for ring in before + during)

    def name(self, node: int) -> str:
        """Return a node's name and ID, as in `host3 (node 3)`."""
        name = self.status.get("names", {}).get(str(node))
        return f"{name} (node {node})" if name else f"node {node}"

    def names(self, nodes: Iterable[int]) -> str:
        """Return the names of several nodes as an English list."""
        *others, last = map(self.name, sorted(nodes))
        return f"{', '.join(others)} and {last}" if others else last

    @property
    def transport(self) -> TransportStatus:
        """The status of the transport."""
        return self.status.get("daemon", {}).get("transport", {})

    @property
    def monitors_links(self) -> bool:
        """Whether the transport measures links and carries reports, which needs a nodelist."""
        return "peers" in self.transport

    @property
    def ports(self) -> str:
        """The UDP ports that the nodes use."""
        return ", ".join(map(str, self.status.get("daemon", {}).get("ports", ())))

    # -- explanations ------------------------------------------------------------------------------

    def claim(
        self,
        nodes: Collection[int],
        period: Period,
        link: int | None = None,
        pairs: Collection[frozenset[int]] = (),
    ) -> None:
        """Declare the link symptoms of `nodes` and `pairs` during `period` to be explained."""
        self._claims.append(_Claim(nodes, pairs, link, period))

    def dismiss(self, episodes: Collection[Episode]) -> None:
        """Declare these episodes to be explained, but no other symptom of their links."""
        self._episodes = [episode for episode in self._episodes if episode not in episodes]

    def account_for(self, nodes: Collection[int], link: int | None) -> None:
        """Record that a current finding explains one link, or all, from this node to `nodes`."""
        self._explained_links.update((node, link) for node in nodes)
        ends = self.status["setup"]["endpoints"] if "setup" in self.status else []
        for node in nodes:
            links = {(node, end["link"]) for end in ends if end["node"] == node}
            if link is None or links <= self._explained_links:
                self.out_of_sight.add(node)

    def is_accounted_for(self, link: int | None) -> bool:
        """Return True if a current finding explains this node's `link` to every peer."""
        return all((node, link) in self._explained_links for node in self.nodes - {self.me})

    def unexplained(self, *kinds: Kind) -> list[Episode]:
        """Return the parts of the episodes of these kinds that no claim covers."""
        rest = map(self._without_claimed, self.episodes(*kinds))
        return [episode for episode in rest if episode is not None]

    def _without_claimed(self, episode: Episode) -> Episode | None:
        periods = [
            claim.period
            for claim in self._claims
            if claim.link in (None, episode.link)
            and (episode.pair in claim.pairs or not episode.pair.isdisjoint(claim.pairs_of))
        ]

        def covering(at: float) -> list[Period]:
            return [
                item
                for item in periods
                if item.start - LEAD_SECONDS <= at <= item.end + LAG_SECONDS
            ]

        end = episode.period.end
        if episode.kind == Kind.NO_CONTACT:  # it begins whenever the reporter has started
            return None if covering(min(end, self.now)) else episode
        if claims := covering(episode.last):
            until = max(claim.end for claim in claims)
            recovery = LAG_SECONDS if episode.kind == Kind.LATENCY else RECOVERY_SECONDS
            if min(end, self.now) > until + recovery:  # it has outlasted its cause
                return episode._replace(period=Period(until, end), last=until, occurrences=1)
            if covering(episode.period.start):
                return None
            start = episode.period.start  # only earlier occurrences remain
            before = min(claim.start for claim in claims)
            if before - start < LAG_SECONDS + LEAD_SECONDS:
                return None
            remaining = max(1, episode.occurrences - 1)
            return episode._replace(period=Period(start, before), last=start, occurrences=remaining)
        if covering(episode.period.start):
            remaining = max(1, episode.occurrences - 1)
            return episode._replace(period=Period(episode.last, end), occurrences=remaining)
        return episode

    def finding(
        self, cause: Cause, nodes: Collection[int], period: Period, text: str, remedy: str
    ) -> Finding:
        """Return a finding whose text also states when it happened and what it did to the ring."""
        if cause not in (Cause.STOPPED, Cause.CRASHED) and (count := self.removals(nodes, period)):
            text += f"; this broke the ring {times(count)}"
        return self.dated_finding(cause, nodes, period, text, remedy)

    def dated_finding(
        self, cause: Cause, nodes: Collection[int], period: Period, text: str, remedy: str
    ) -> Finding:
        """Return a finding whose text also states when it happened."""
        text += f" ({self._describe(period)})"
        end = None if period.is_ongoing else period.end
        return Finding(text, remedy, cause, tuple(sorted(nodes)), period.start, end)

    def _describe(self, period: Period) -> str:
        start = format_time(period.start, self.now)
        if period.is_ongoing:
            return f"since {start}"
        end = format_time(period.end, self.now)
        ago = self.now - period.end
        ended = f"{ago:.0f} s ago" if ago < 120 else f"{ago / 60:.0f} min ago"
        return f"at {start}, {ended}" if start == end else f"{start} to {end}, ended {ended}"


def times(count: int) -> str:
    """Return `once`, `twice` or a phrase such as `3 times`."""
    return {1: "once", 2: "twice"}.get(count, f"{count} times")


def worst(episodes: Sequence[Episode]) -> Episode:
    """Return the episode with the highest value, preferring what a node says about itself."""
    return max(episodes, key=lambda episode: (episode.value, episode.reporter == episode.node))
