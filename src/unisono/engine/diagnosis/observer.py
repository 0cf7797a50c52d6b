"""The state machine that records a node's incidents and shares them with its peers.

`Observer` turns log events into incidents by the rules in `history`. For the conditions that no
event announces, it passes a periodic `Reading` to its detectors: `LinkWatch`, `Floods` and
`MissedMessages`. `Pauses` measures the times during which the process did not run, and `Series`
keeps the last ten minutes of a few measurements, so that graphs have a past when a viewer starts.
"""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._base.ids import MS, SECOND, Nanos, NodeId, RingId, RingSeq
from unisono._base.log_events import Log, LogEvent
from unisono.engine.core import parse_membership
from unisono.engine.diagnosis.exchange import Cell, Exchange, Summary
from unisono.engine.diagnosis.history import RULES, Action, History, Incident, RingChange, Subject
from unisono.engine.incidents import ROUTINE_KINDS, SELF_CHECK_KINDS, Kind
from unisono.engine.limits import PAUSE_NS_MIN, stretch
from unisono.engine.net.links.events import SendControl

if TYPE_CHECKING:
    from unisono.engine.status import (
        Diagnosis,
        IncidentStatus,
        LinkStatus,
        MatrixRow,
        PauseCounts,
        RejectionStatus,
        TimeSeries,
        TransportStatus,
    )

READING_INTERVAL_NS: Final = 2 * SECOND
"""The time between readings. Its multiples coincide with the pings of idle links."""
PUSH_INTERVAL_NS: Final = 400 * MS
"""The least time between pushes, before stretching. An overloaded node always has news."""
LATENCY_US_MIN: Final = 100_000
"""The round-trip time from which even the best link is slow. Every message waits for it."""
LINK_QUIET_NS: Final = 4 * SECOND
"""The time without a packet after which a link that is down is neither slow nor one-way."""
REJECTION_QUIET_SECONDS: Final = 10
_LINK_READINGS_MIN: Final = {Kind.NO_CONTACT: 2, Kind.ONE_WAY: 2, Kind.LATENCY: 3, Kind.MTU: 3}
"""How many consecutive readings must show a condition, because each can also be transient."""
_LINK_KINDS: Final = (*_LINK_READINGS_MIN, Kind.LOSS, Kind.LINK_DOWN)
_KEY_REASONS: Final = (
    "key-differs", "retired-key", "crypto-differs", "stored-crypto", "corrupt-or-forged",
)  # fmt: skip
_REJECTION_KINDS: Final = {
    **dict.fromkeys(_KEY_REASONS, Kind.KEY_MISMATCH),
    "protocol-version": Kind.VERSION_MISMATCH,
}
FLOOD_WINDOW_READINGS: Final = 5
FULL_READINGS_MIN: Final = 3
"""In how many of the last readings a client must have had a full queue. A burst is not a flood."""
REQUESTS_MIN: Final = 4
REQUESTS_PERCENT_MIN: Final = 1
"""Together, the requests between two readings that are more than occasional loss explains."""
LONG_PAUSE_NS: Final = SECOND
TICK_NS: Final = 40 * MS
STUTTER_WINDOW_NS: Final = 5 * SECOND
STUTTER_PAUSES_MIN: Final = 4
STUTTER_PERCENT_MIN: Final = 35
OVERLOAD_PERCENT_MIN: Final = 25
"""The share of the time that an overloaded process waits for a processor. One that is merely on a
busy host mostly sleeps, and is scheduled promptly when it wakes."""
RECENT_NS: Final = 60 * SECOND
SERIES_STEP_NS: Final = 4 * SECOND
SERIES_POINTS_MAX: Final = 150


class Reading(NamedTuple):
    """The state of the local node, as far as no log event reports it."""

    nodes: Sequence[NodeId]
    """The configured nodes."""
    transport: TransportStatus
    messages: int = 0
    """The number of messages that this node has sent and received on the ring."""
    config_version: int = 0
    flooder: str = ""
    """A description of the local client whose send queue is full, if there is one."""
    requests: int = 0
    """The number of retransmissions that this node has requested."""
    run_delay_ns: int = 0
    """The total time for which the process was runnable, but had no processor."""


class Observer:
    """The incident history, link matrix and time series of one node."""

    __slots__ = (
        "_backlogs", "_changed", "_due", "_exchange", "_floods", "_history", "_leaving",
        "_link_watch", "_me", "_members", "_pauses", "_read", "_reading_at", "_series",
        "_started_at", "_was_quorate", "_missed", "_push_at", "_start",
    )  # fmt: skip

    EVENTS: Final = frozenset(
        (
            *RULES,
            LogEvent.CLIENT_BACKLOG_ENDED,
            LogEvent.PAUSE_DETECTED,
            LogEvent.QUORUM_CHANGED,
            LogEvent.TIMER_LATE,
            LogEvent.VIEW_INSTALLED,
        )
    )
    """The log events that `on_log` must be called with."""

    def __init__(
        self, me: NodeId, incarnation: int, read: Callable[[], Reading], now: Nanos
    ) -> None:
        """Create the observer. `incarnation` is a random 32-bit number."""
        self._me = me
        self._read = read
        self._started_at = now
        self._changed: dict[int, Incident] = {}
        """The incidents about this node that have changed since they were last pushed."""
        self._history = History(self._on_change)
        self._pauses = Pauses(me, self._history)
        self._floods = Floods(me, self._history)
        self._missed = MissedMessages(me, self._history)
        self._link_watch = LinkWatch(self._history)
        self._series = Series(now)
        self._exchange = Exchange(me, incarnation, self._history, self._read_row, now)
        self._members: frozenset[int] = frozenset()
        self._leaving: set[int] = set()
        """The members that have announced their departure."""
        self._backlogs = 0
        """The number of local clients that are lagging."""
        self._was_quorate = False
        self._reading_at = self._push_at = now
        self._due: Nanos | None = None
        self._start = self._history.record(Subject(Kind.STARTED, me), now, "started")

    # -- driver interface --------------------------------------------------------------------------

    def on_log(self, entry: Log, now: Nanos) -> None:
        """Process one of `EVENTS`."""
        if entry.event is LogEvent.CLIENT_REFUSED and entry.a == errno.EAGAIN:
            return  # the client retries after the membership change
        if entry.event in RULES:
            self._apply_rule(entry, now)
        match entry.event:
            case LogEvent.TIMER_LATE | LogEvent.PAUSE_DETECTED:
                self._on_late(entry.a * MS, now)
            case LogEvent.VIEW_INSTALLED:
                self._on_ring(entry, now)
            case LogEvent.QUORUM_CHANGED:
                self._on_quorum(bool(entry.a), now)
            case LogEvent.NODE_LEAVING if entry.a in self._members:
                self._leaving.add(entry.a)
            case LogEvent.CLIENT_BACKLOG_STARTED:
                self._backlogs += 1
            case LogEvent.CLIENT_BACKLOG_ENDED:
                self._backlogs -= 1
                if not self._backlogs:
                    self._history.end(Subject(Kind.CLIENT_BACKLOG, self._me), now)
            case LogEvent.STOPPING:
                self._push_changes(now)
            case _:
                pass

    def receive(self, node: NodeId, message: bytes, now: Nanos, wall_ns: int) -> None:
        """Process a control message with the topic DIAGNOSIS."""
        self._exchange.receive(node, message, now, wall_ns)

    @property
    def answers(self) -> int:
        """The number of times that this node has sent its reports to a peer that asked."""
        return self._exchange.answers

    def on_self_check(self, problems: Mapping[Kind, str], now: Nanos) -> None:
        """Record what the daemon has found in its own files, and notify the peers of changes."""
        for kind in SELF_CHECK_KINDS:
            if detail := problems.get(kind):
                self._history.begin(Subject(kind, self._me), now, detail)
            else:
                self._history.end(Subject(kind, self._me), now)
        self._push_changes(now)

    def deadline(self) -> Nanos:
        """Return when `expire` must be called next."""
        return self._reading_at if self._due is None else self._due

    def expire(self, now: Nanos) -> None:
        """Handle the timer."""
        if self._due is not None:
            self._pauses.on_late(now - self._due, now)
        if now >= self._reading_at:
            self._reading_at = Nanos(now - now % READING_INTERVAL_NS + READING_INTERVAL_NS)
            self._take_reading(now)
        self._due = min(self._reading_at, self._pauses.next_tick(now) or self._reading_at)

    def drain(self) -> list[SendControl]:
        """Remove and return the messages to send."""
        return self._exchange.drain()

    def pause_counts(self) -> PauseCounts:
        """Return the number and the total length of the local process's pauses."""
        return {"count": self._pauses.count, "total_ms": self._pauses.total_ns // MS}

    def status(self, now: Nanos, wall_ns: int) -> Diagnosis:
        """Return what is known now, and ask the peers for news, which a later call will return."""
        self._exchange.request(now)

        def wall(at: int) -> float:
            return (wall_ns - (now - at)) // MS / 1_000

        own = *self._exchange.former.incidents, *self._history
        incidents = [incident_status(incident, self._me, wall) for incident in own]
        witness, rings = self._exchange.find_earlier_rings()
        observations = [incident_status(ring, witness, wall) for ring in rings]
        matrix = [row_status(self._me, *self._read_row(now))]
        for node, peer in self._exchange.peers.items():
            if peer.summary is not None:
                age_ns = now - peer.received_at
                matrix.append(
                    row_status(node, peer.summary, peer.cells, age_ns, peer.clock_ahead_ns)
                )
            for incident in peer.incidents:
                is_own = incident.subject.node == node
                (incidents if is_own else observations).append(
                    incident_status(incident, node, wall)
                )
        return {
            "time": wall(now),
            "incidents": sorted(incidents, key=lambda incident: incident["start"]),
            "observations": sorted(observations, key=lambda incident: incident["start"]),
            "matrix": sorted(matrix, key=lambda row: row["node"]),
            "series": self._series.status(wall),
            "malformed": self._exchange.malformed,
            "is_truncated": False,
        }

    # -- log events --------------------------------------------------------------------------------

    def _apply_rule(self, entry: Log, now: Nanos) -> None:
        rule = RULES[entry.event]
        subject = rule.subject(entry, self._me)
        if subject.node not in (0, self._me) and subject.node not in self._exchange.peers:
            return  # an unconfigured sender must not be able to fill the history
        if rule.action is Action.ENDS:
            self._history.end(subject, now)
            return
        detail = rule.detail.format(a=entry.a, b=entry.b, text=entry.text)
        value = getattr(entry, rule.value) if isinstance(rule.value, str) else rule.value
        is_ongoing = rule.action is Action.OCCURS and self._history.ongoing(subject)
        if rule.action is Action.BEGINS or is_ongoing:
            self._history.begin(subject, now, detail, value)
        else:
            self._history.record(subject, now, detail, value)

    def _on_late(self, late_ns: int, now: Nanos) -> None:
        # The observer's own timer may be overdue by more, but has not had its turn yet.
        self._pauses.on_late(max(late_ns, now - self.deadline()), now)
        self._due = min(self.deadline(), self._pauses.next_tick(now) or self.deadline())

    def _on_ring(self, entry: Log, now: Nanos) -> None:
        joined, left = parse_membership(entry.text)
        self._members = self._members.difference(left).union(joined, [self._me])
        stopped = tuple(node for node in left if node in self._leaving)
        self._leaving.clear()
        for node in set(joined) - {self._me}:  # one that restarts is not readmitted explicitly
            self._history.end(Subject(Kind.EXCLUDED, node), now)
        # If this process ends before anybody asks, the peers must still know that it was a new one.
        peers = [node for node in self._exchange.peers if node in joined]
        self._exchange.push(peers, [self._start], now)
        detail = f"ring {RingId(NodeId(entry.a), RingSeq(entry.b))}"
        incident = self._history.record(Subject(Kind.RING), now, detail)
        incident.ring = RingChange(tuple(sorted(self._members)), joined, left, stopped)

    def _on_quorum(self, is_quorate: bool, now: Nanos) -> None:
        subject = Subject(Kind.NO_QUORUM, self._me)
        if is_quorate:
            self._was_quorate = True
            self._history.end(subject, now)
        elif self._was_quorate:
            self._history.begin(subject, now, "lost quorum")

    # -- readings ----------------------------------------------------------------------------------

    def _take_reading(self, now: Nanos) -> None:
        reading = self._read()
        for node in self._exchange.peers.keys() - set(reading.nodes):
            self._history.end(Subject(Kind.EXCLUDED, node), now)  # it will never be readmitted
        self._exchange.set_peers(node for node in reading.nodes if node != self._me)
        self._link_watch.update(reading.transport, now)
        self._pauses.check_stuttering(now)
        self._pauses.check_overload(reading.run_delay_ns, now)
        self._floods.update(reading.flooder, reading.messages, now)
        self._missed.update(reading.requests, reading.messages, now)
        self._series.update(
            reading.transport, reading.messages, self._pauses.total_ns, len(self._members), now
        )
        if now >= self._push_at:
            self._push_changes(now)

    def _read_row(self, now: Nanos) -> tuple[Summary, list[Cell]]:
        reading, pauses = self._read(), self._pauses.lengths(now)
        summary = Summary(
            (now - self._started_at) // SECOND,
            sum(pauses) // MS,
            max(pauses, default=0) // MS,
            reading.config_version,
        )
        return summary, cells_of(reading.transport)

    def _on_change(self, incident: Incident) -> None:
        kind, node, _ = incident.subject
        if node == self._me and kind not in (Kind.SHORT_PAUSE, Kind.STARTED):
            self._changed[incident.number] = incident

    def _push_changes(self, now: Nanos) -> None:
        if self._changed:
            self._exchange.push(self._exchange.peers, list(self._changed.values()), now)
            self._changed.clear()
            self._push_at = Nanos(now + stretch(PUSH_INTERVAL_NS, len(self._exchange.peers)))


# -- Detection of incidents ------------------------------------------------------------------------


class LinkWatch:
    """Begins and ends the incidents of links that only readings of the transport's status show."""

    __slots__ = ("_history", "_links", "_rejections", "_streaks")

    def __init__(self, history: History) -> None:
        self._history = history
        self._links: dict[tuple[int, int], _LinkCounters] = {}
        self._streaks: dict[Subject, tuple[int, Nanos]] = {}
        """For each condition that holds, the number of readings and the time of the first."""
        self._rejections: set[Subject] = set()

    def update(self, transport: TransportStatus, now: Nanos) -> None:
        """Process one reading."""
        previous, self._links = self._links, {}
        for peer in transport.get("peers", ()):
            for link in peer["links"]:
                path = peer["node"], link["link"]
                before = self._links[path] = previous.pop(path, _LinkCounters())
                self._check_link(peer["node"], link, before, now)
                self._check_loss(peer["node"], link, before, now)
        for node, number in previous:  # removed from the configuration
            for kind in _LINK_KINDS:
                self._track(Subject(kind, node, number), "", now)
        self._check_rejections(transport, now)

    def _check_link(self, node: int, link: LinkStatus, before: _LinkCounters, now: Nanos) -> None:
        number = link["link"]

        def track(kind: Kind, holds: bool, detail: str, value: int = 0) -> None:
            if holds or self._streaks:
                text = f"link {number} {detail.format(value)}" if holds else ""
                self._track(Subject(kind, node, number), text, now, value)

        has_answer = link["answers"] != before.answers
        has_arrival = link["arrivals_while_down"] != before.arrivals
        is_late = link["late_handshakes"] != before.late_handshakes and not link["up"]
        before.answers, before.arrivals = link["answers"], link["arrivals_while_down"]
        before.late_handshakes = link["late_handshakes"]
        if has_answer or has_arrival:
            before.heard_at = now
        is_quiet = now - before.heard_at >= LINK_QUIET_NS and not link["up"]
        track(Kind.NO_CONTACT, not link["changes"], "has not come up yet")
        if has_answer or has_arrival or is_quiet:
            is_one_way = has_arrival and not (has_answer or is_late or link["up"])
            track(Kind.ONE_WAY, is_one_way, "receives, but gets no replies")
        if is_late and not has_answer:
            track(Kind.LATENCY, is_late, "is too slow to complete a handshake")
        elif has_answer or is_quiet:
            latency_us = link["last_latency_us"]
            is_slow = link["slow"] or (has_answer and latency_us >= LATENCY_US_MIN)
            track(Kind.LATENCY, is_slow, "has a round-trip time of {} ms", latency_us // 1_000)
        if has_answer:
            track(Kind.MTU, link["is_narrow"], "has a path MTU of {} bytes", link.get("mtu", 0))

    def _check_loss(self, node: int, link: LinkStatus, before: _LinkCounters, now: Nanos) -> None:
        """Follow the link's own verdict, and date the end of the loss at the last lost ping."""
        if link["lost_pings"] > before.lost:
            before.lost, before.lost_at = link["lost_pings"], now
        number, percent = link["link"], link["loss_percent"]
        if link["lossy"] and (before.lost_at == now or not before.is_lossy):
            detail = f"link {number} loses {percent}% of the pings"
            self._history.begin(Subject(Kind.LOSS, node, number), now, detail, percent)
        elif before.is_lossy and not link["lossy"]:
            self._history.end(Subject(Kind.LOSS, node, number), before.lost_at)
        before.is_lossy = link["lossy"]

    def _track(self, subject: Subject, detail: str, now: Nanos, value: int = 0) -> None:
        """Account for one reading of a condition, which holds unless `detail` is empty."""
        if not detail:
            self._streaks.pop(subject, None)
            self._history.end(subject, now)
            return
        readings, since = self._streaks.get(subject, (0, now))
        self._streaks[subject] = readings + 1, since
        if readings + 1 >= _LINK_READINGS_MIN[Kind(subject.kind)]:
            self._history.begin(subject, since, detail, value)

    def _check_rejections(self, transport: TransportStatus, now: Nanos) -> None:
        """Record peers that cannot be authenticated or are incompatible.

        Anyone can send such packets, so only those that claim a silent, configured peer count.
        """
        silent = {
            peer["node"]
            for peer in transport.get("peers", ())
            if not any(link["up"] for link in peer["links"])
        }
        current = set()
        for rejection in reversed(transport.get("complaints", ())):  # the latest reason first
            node = rejection["node"]
            if node in silent and rejection["seconds_ago"] < REJECTION_QUIET_SECONDS:
                kind = _REJECTION_KINDS.get(rejection["reason"], Kind.CONFIG_MISMATCH)
                subject = Subject(kind, node or 0)
                if subject not in current:
                    self._history.begin(subject, now, _describe_rejection(rejection))
                current.add(subject)
        for subject in self._rejections - current:
            self._history.end(subject, now)
        self._rejections = current


@dataclass(slots=True)
class _LinkCounters:
    """A link's counters at the previous reading."""

    answers: int = 0
    arrivals: int = 0
    late_handshakes: int = 0
    heard_at: int = 0
    lost: int = 0
    lost_at: int = 0
    is_lossy: bool = False


def _describe_rejection(rejection: RejectionStatus) -> str:
    if _REJECTION_KINDS.get(rejection["reason"]) is Kind.VERSION_MISMATCH:
        return rejection["help"]
    return f"packets are rejected ({rejection['reason']}): {rejection['help']}"


class Floods:
    """Begins and ends the incident of a local client that keeps the ring saturated."""

    __slots__ = ("_history", "_messages", "_readings", "_subject")

    def __init__(self, node: int, history: History) -> None:
        self._subject = Subject(Kind.CLIENT_FLOOD, node)
        self._history = history
        self._messages = 0
        self._readings: deque[Nanos | None] = deque(maxlen=FLOOD_WINDOW_READINGS)
        """The time of each recent reading that found a full queue, and None for the others."""

    def update(self, client: str, messages: int, now: Nanos) -> None:
        """Process one reading. `client` describes the one with a full queue, or is empty."""
        is_full = bool(client) and messages != self._messages  # a stalled ring fills any queue
        self._messages = messages
        self._readings.append(now if is_full else None)
        full = [at for at in self._readings if at is not None]
        if len(full) < FULL_READINGS_MIN:
            self._history.end(self._subject, max(full, default=now))
        elif is_full:
            detail = f"a client sends faster than the ring can carry its messages ({client})"
            self._history.begin(self._subject, full[0], detail)


class MissedMessages:
    """Begins and ends the incident of a local node that has to ask for messages again.

    A congested port drops bursts of large packets, but lets most pings through. Only the requests
    for retransmission reveal it.
    """

    __slots__ = ("_history", "_messages", "_requests", "_subject")

    def __init__(self, node: int, history: History) -> None:
        self._subject = Subject(Kind.MISSED_MESSAGES, node)
        self._history = history
        self._messages = self._requests = 0

    def update(self, requests: int, messages: int, now: Nanos) -> None:
        """Process one reading of the total numbers of retransmission requests and messages."""
        missed, seen = requests - self._requests, messages - self._messages
        self._requests, self._messages = requests, messages
        if missed >= REQUESTS_MIN and 100 * missed >= REQUESTS_PERCENT_MIN * seen:
            detail = f"requested {missed} retransmissions for {seen} messages"
            self._history.begin(self._subject, now, detail, missed)
        else:
            self._history.end(self._subject, now)


class Pauses:
    """The recent pauses of the local process.

    A pause shows as a timer that fires late, so its measured length is a lower bound. An idle node
    has few timers. After a pause it therefore ticks rapidly for a while, to measure the next ones
    exactly.
    """

    __slots__ = ("_history", "_node", "_recent", "_run_delay", "count", "total_ns")

    def __init__(self, node: int, history: History) -> None:
        self._node = node
        self._history = history
        self._recent: deque[tuple[Nanos, int]] = deque(maxlen=RECENT_NS // PAUSE_NS_MIN)
        """The end and the length of each pause, oldest first."""
        self._run_delay: tuple[Nanos, int] | None = None
        """The time and the run delay of the previous reading."""
        self.count = 0
        self.total_ns = 0

    def on_late(self, late_ns: int, now: Nanos) -> None:
        """Account for a timer that fired `late_ns` late. Several may reveal the same pause."""
        if late_ns < PAUSE_NS_MIN:
            return
        if self._recent and now - late_ns < self._recent[-1][0] - TICK_NS:
            return
        self._recent.append((now, late_ns))
        self.count += 1
        self.total_ns += late_ns
        kind = Kind.PAUSED if late_ns >= LONG_PAUSE_NS else Kind.SHORT_PAUSE
        detail = f"the process did not run, or was blocked, for at least {late_ns / SECOND:.1f} s"
        self._history.record(Subject(kind, self._node), now, detail, late_ns // MS, late_ns)

    def next_tick(self, now: Nanos) -> Nanos | None:
        """Return when a timer should fire in order to measure further pauses, or None."""
        is_alert = self._recent and now - self._recent[-1][0] < STUTTER_WINDOW_NS
        return Nanos(now + TICK_NS) if is_alert else None

    def check_stuttering(self, now: Nanos) -> None:
        """Begin or end the incident of a process that pauses again and again."""
        subject = Subject(Kind.STUTTERING, self._node)
        lengths = self.lengths(now, STUTTER_WINDOW_NS)
        percent = min(100, 100 * sum(lengths) // STUTTER_WINDOW_NS)
        if len(lengths) >= STUTTER_PAUSES_MIN and percent >= STUTTER_PERCENT_MIN:
            detail = f"the process was paused {percent}% of the time"
            self._history.begin(subject, now - STUTTER_WINDOW_NS, detail, percent)
        elif self._recent:
            self._history.end(subject, self._recent[-1][0])

    def check_overload(self, run_delay_ns: int, now: Nanos) -> None:
        """Begin or end the incident of a process whose waits add up, however short each one is."""
        subject = Subject(Kind.OVERLOADED, self._node)
        since, before_ns = self._run_delay or (now, run_delay_ns)
        self._run_delay = now, run_delay_ns
        percent = min(100, 100 * (run_delay_ns - before_ns) // max(1, now - since))
        if percent >= OVERLOAD_PERCENT_MIN:
            detail = f"the process waited for a processor {percent}% of the time"
            self._history.begin(subject, since, detail, percent)
        else:
            self._history.end(subject, since)

    def lengths(self, now: Nanos, window_ns: int = RECENT_NS) -> list[int]:
        """Return the lengths of the pauses that ended within the last `window_ns`."""
        return [length for end, length in self._recent if now - end < window_ns]


# -- Parts of the status document ------------------------------------------------------------------


class Series:
    """Measurements at intervals of `SERIES_STEP_NS`, or longer ones if the process was paused."""

    __slots__ = ("_at", "_links", "_messages", "_paused_ns", "_points")

    def __init__(self, now: Nanos) -> None:
        self._points: deque[_Point] = deque(maxlen=SERIES_POINTS_MAX)
        self._links: dict[tuple[int, int], tuple[deque[int | None], deque[int | None]]] = {}
        """The latency and the loss of each link, aligned with the end of `_points`."""
        self._at = now
        self._messages = 0
        self._paused_ns = 0

    def update(
        self, transport: TransportStatus, messages: int, paused_ns: int, members: int, now: Nanos
    ) -> None:
        """Add a point if one is due. `messages` and `paused_ns` are totals since the start."""
        if now // SERIES_STEP_NS == self._at // SERIES_STEP_NS:
            return
        rate = round((messages - self._messages) * SECOND / (now - self._at), 1)
        self._points.append(_Point(now, rate, (paused_ns - self._paused_ns) // MS, members))
        self._at, self._messages, self._paused_ns = now, messages, paused_ns
        previous, self._links = self._links, {}
        for peer in transport.get("peers", ()):
            for link in peer["links"]:
                path = peer["node"], link["link"]
                columns = previous.get(path) or (
                    deque(maxlen=SERIES_POINTS_MAX),
                    deque(maxlen=SERIES_POINTS_MAX),
                )
                latency, loss = self._links[path] = columns
                latency.append(link["latency_us"] if link["up"] else None)
                loss.append(link["loss_percent"] if link["up"] else None)

    def status(self, wall: Callable[[int], float]) -> TimeSeries:
        """Return the series as columns of equal length. `wall` converts a monotonic time."""
        points = self._points

        def padded(column: deque[int | None]) -> list[int | None]:
            return [None] * (len(points) - len(column)) + list(column)

        return {
            "time": [wall(point.at) for point in points],
            "messages_per_second": [point.messages_per_second for point in points],
            "paused_ms": [point.paused_ms for point in points],
            "members": [point.members for point in points],
            "links": [
                {"node": node, "link": link, "latency_us": padded(a), "loss_percent": padded(b)}
                for (node, link), (a, b) in self._links.items()
            ],
        }


class _Point(NamedTuple):
    at: Nanos
    messages_per_second: float
    paused_ms: int
    members: int


def cells_of(transport: TransportStatus) -> list[Cell]:
    """Return the local row of the link matrix."""
    return [
        Cell(
            peer["node"],
            link["link"],
            link["up"],
            link["one_way"],
            link["is_active"],
            link["latency_us"],
            link["loss_percent"],
            link.get("mtu", 0),
        )
        for peer in transport.get("peers", ())
        for link in peer["links"]
    ]


def row_status(
    node: int, summary: Summary, cells: Iterable[Cell], age_ns: int = 0, clock_ahead_ns: int = 0
) -> MatrixRow:
    """Return one row of the link matrix."""
    return {
        "node": node,
        "age_ms": age_ns // MS,
        "clock_ahead_ms": round(clock_ahead_ns / MS),
        "uptime_seconds": summary.uptime_seconds,
        "config_version": summary.config_version,
        "paused_ms": summary.paused_ms,
        "longest_pause_ms": summary.longest_pause_ms,
        "links": [
            {
                "node": cell.node,
                "link": cell.link,
                "state": "up" if cell.is_up else "one_way" if cell.is_one_way else "down",
                "active": cell.is_active,
                "latency_us": cell.latency_us,
                "loss_percent": cell.loss_percent,
                "mtu": cell.mtu,
            }
            for cell in cells
        ],
    }


def incident_status(
    incident: Incident, reporter: int, wall: Callable[[int], float]
) -> IncidentStatus:
    """Return an incident that `reporter` observed. `wall` converts a monotonic time."""
    kind, node, link = incident.subject
    ring = incident.ring
    is_routine = kind in ROUTINE_KINDS if ring is None else ring.left == ring.stopped
    status: IncidentStatus = {
        "kind": str(kind),
        "severity": "info" if is_routine else "warning",
        "reporter": reporter,
        "node": node or None,
        "link": link,
        "start": wall(incident.start),
        "last": wall(incident.last),
        "end": None if incident.end is None else wall(incident.end),
        "count": incident.count,
        "value": incident.value,
        "detail": incident.detail,
    }
    if incident.earlier:
        status["earlier"] = [[wall(start), wall(end)] for start, end in incident.earlier]
    if ring is not None:
        status["ring"] = {
            "members": list(ring.members),
            "joined": list(ring.joined),
            "left": list(ring.left),
            "stopped": list(ring.stopped),
        }
    return status
