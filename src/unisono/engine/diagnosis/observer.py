"""The state machine that records a node's incidents and shares them with its peers."""

import errno
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._base.ids import MS, SECOND, Nanos, NodeId, RingId, RingSeq
from unisono._base.log_events import Log, LogEvent
from unisono.engine.core.membership_log import parse_membership
from unisono.engine.diagnosis.exchange import Exchange
from unisono.engine.diagnosis.floods import Floods
from unisono.engine.diagnosis.history import History, Incident, RingChange, Subject
from unisono.engine.diagnosis.link_watch import LinkWatch
from unisono.engine.diagnosis.log_rules import RULES, Action
from unisono.engine.diagnosis.missed_messages import MissedMessages
from unisono.engine.diagnosis.pauses import Pauses
from unisono.engine.diagnosis.report import cells_of, incident_status, row_status
from unisono.engine.diagnosis.series import Series
from unisono.engine.diagnosis.wire import Cell, Summary
from unisono.engine.incidents import SELF_CHECK_KINDS, Kind
from unisono.engine.net.links.events import SendControl
from unisono.engine.scaling import stretch

if TYPE_CHECKING:
    from unisono.engine.status import Diagnosis, IncidentStatus, PauseCounts, TransportStatus

READING_INTERVAL_NS: Final = 2 * SECOND
"""The time between readings. Its multiples coincide with the pings of idle links."""
PUSH_INTERVAL_NS: Final = 400 * MS
"""The least time between pushes, before stretching. An overloaded node always has news."""


class Reading(NamedTuple):
    """The state of the local node, as far as no log event reports it."""

    nodes: Sequence[NodeId]
    """The configured nodes."""
    transport: "TransportStatus"
    messages: int = 0
    """The number of messages that this node has sent and received on the ring."""
    config_version: int = 0
    flooder: str = ""
    """A description of the local client whose send queue is full, if there is one."""
    requests: int = 0
    """The number of retransmissions that this node has requested."""


class Observer:
    """The incident history, link matrix and time series of one node."""

    __slots__ = (
        "_backlogs", "_changed", "_due", "_exchange", "_floods", "_history", "_leaving",
        "_link_watch", "_me", "_members", "_pauses", "_read", "_reading_at", "_series",
        "_started_at", "_was_quorate", "_missed", "_push_at",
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
        self._exchange = Exchange(incarnation, self._history, self._read_row)
        self._members: frozenset[int] = frozenset()
        self._leaving: set[int] = set()
        """The members that have announced their departure."""
        self._backlogs = 0
        """The number of local clients that are lagging."""
        self._was_quorate = False
        self._reading_at = self._push_at = now
        self._due: Nanos | None = None
        self._history.record(Subject(Kind.STARTED, me), now, "started")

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

    def pause_counts(self) -> "PauseCounts":
        """Return the number and the total length of the local process's pauses."""
        return {"count": self._pauses.count, "total_ms": self._pauses.total_ns // MS}

    def status(self, now: Nanos, wall_ns: int) -> "Diagnosis":
        """Return what is known now, and ask the peers for news, which a later call will return."""
        self._exchange.request(now)

        def wall(at: int) -> float:
            return (wall_ns - (now - at)) // MS / 1_000

        incidents = [incident_status(incident, self._me, wall) for incident in self._history]
        observations: list[IncidentStatus] = []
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
