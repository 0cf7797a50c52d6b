"""A bounded history of incidents, and the rules by which log events become incidents.

`History` merges the repetitions of an incident. `RULES` says which incident a log event begins or
ends.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple

from unisono._base.ids import SECOND, Nanos
from unisono._base.log_events import Log, LogEvent
from unisono.engine.incidents import Kind

INCIDENTS_MAX: Final = 256
DETAIL_CHARACTERS_MAX: Final = 300
EARLIER_MAX: Final = 8
MERGE_NS: Final = 60 * SECOND
"""An incident that recurs within this time of its end counts as a repetition."""
_MERGE_NS_BY_KIND: Final[dict[str, int]] = {
    Kind.RING: -1,
    Kind.STARTED: -1,
    Kind.SHORT_PAUSE: 5 * SECOND,
}
_ECHO_NS_BY_KIND: Final[dict[str, int]] = {Kind.STOPPED: SECOND, Kind.EXITED: SECOND}
"""Each link reports a peer's exit, and a stop is announced repeatedly. That is one occurrence."""


class Subject(NamedTuple):
    """What an incident is about. Node 0 means no particular node."""

    kind: str
    node: int = 0
    link: int | None = None


class RingChange(NamedTuple):
    """The members of a new ring, and how they differ from those of the previous one."""

    members: tuple[int, ...]
    joined: tuple[int, ...]
    left: tuple[int, ...]
    stopped: tuple[int, ...]
    """The nodes in `left` that announced their departure."""


@dataclass(slots=True)
class Incident:
    """One or more occurrences of a condition. Times are on the local monotonic clock."""

    number: int
    """The identity of the incident within one incarnation of the node that observed it."""
    subject: Subject
    start: int
    last: int
    """When the latest occurrence began."""
    end: int | None
    """When the latest occurrence ended, or None while it lasts."""
    count: int = 1
    value: int = 0
    detail: str = ""
    revision: int = 0
    """The history's change counter as of the last change to this incident."""
    ring: RingChange | None = None
    earlier: tuple[tuple[int, int], ...] = ()
    """The start and the end of the occurrences just before the latest one."""


class History:
    """The incidents that one node has observed, oldest first."""

    __slots__ = ("_incidents", "_latest", "_on_change", "_revision")

    def __init__(self, on_change: Callable[[Incident], None] = lambda _: None) -> None:
        self._incidents: dict[int, Incident] = {}
        self._latest: dict[Subject, Incident] = {}
        self._on_change = on_change
        self._revision = 0

    def __iter__(self) -> Iterator[Incident]:
        return iter(self._incidents.values())

    def ongoing(self, subject: Subject) -> Incident | None:
        """Return the incident about `subject` that has not ended, if there is one."""
        incident = self._latest.get(subject)
        return incident if incident is not None and incident.end is None else None

    def begin(self, subject: Subject, now: int, detail: str, value: int = 0) -> Incident:
        """Record that a condition holds. An incident keeps the detail of its highest `value`."""
        incident = self._latest.get(subject)
        merge_ns = _MERGE_NS_BY_KIND.get(subject.kind, MERGE_NS)
        if incident is None or (incident.end is not None and now - incident.end > merge_ns):
            incident = Incident(self._revision + 1, subject, now, now, None)
            self._add(incident)
        elif 0 <= now - incident.last < _ECHO_NS_BY_KIND.get(subject.kind, 0):
            return incident
        elif incident.end is not None:
            incident.earlier = (*incident.earlier, (incident.last, incident.end))[-EARLIER_MAX:]
            incident.last, incident.end = now, None
            incident.count += 1
        elif value <= incident.value and (value or detail == incident.detail):
            return incident
        if value >= incident.value:
            incident.value, incident.detail = value, detail[:DETAIL_CHARACTERS_MAX]
        self._changed(incident)
        return incident

    def end(self, subject: Subject, now: int) -> None:
        """Record that a condition no longer holds. This is idempotent."""
        if (incident := self.ongoing(subject)) is not None:
            incident.end = max(now, incident.last)
            self._changed(incident)

    def record(
        self, subject: Subject, now: Nanos, detail: str, value: int = 0, duration_ns: int = 0
    ) -> Incident:
        """Record an occurrence that has just ended."""
        incident = self.begin(subject, now - duration_ns, detail, value)
        self.end(subject, now)
        return incident

    def _changed(self, incident: Incident) -> None:
        self._revision += 1
        incident.revision = self._revision
        self._on_change(incident)

    def _add(self, incident: Incident) -> None:
        if len(self._incidents) >= INCIDENTS_MAX:
            victim = choose_victim(list(self))
            del self._incidents[victim.number]
            if self._latest.get(victim.subject) is victim:
                del self._latest[victim.subject]
        self._incidents[incident.number] = self._latest[incident.subject] = incident


def choose_victim(incidents: list[Incident]) -> Incident:
    """Return the incident to discard: the one of the most frequent kind that ended first.

    A flood therefore displaces only its own kind, and never a rare incident that may explain it.
    """
    kind = Counter(incident.subject.kind for incident in incidents).most_common(1)[0][0]
    return min(
        (incident for incident in incidents if incident.subject.kind == kind),
        key=lambda incident: (incident.end is None, incident.end or incident.start),
    )


class Action(Enum):
    """What a log event means for its incident."""

    OCCURS = auto()
    BEGINS = auto()
    ENDS = auto()
    FINISHES = auto()
    """It occurs, and ends the incident if one is ongoing."""


class Rule(NamedTuple):
    """The incident that a log event stands for.

    `node`, `link` and `value` name the argument of the event that holds them: "a" or "b". The node
    may also be "local", and the value a constant. `detail` is a template over the event's {a}, {b}
    and {text}.
    """

    kind: Kind
    action: Action
    detail: str = ""
    node: str = "local"
    link: str = ""
    value: str | int = 0

    def subject(self, entry: Log, local: int) -> Subject:
        """Return what `entry` is about."""
        node = {"local": local, "a": entry.a, "b": entry.b}.get(self.node, 0)
        return Subject(self.kind, node, getattr(entry, self.link) if self.link else None)


_OCCURS, _BEGINS, _ENDS, _FINISHES = Action
RULES: Final[dict[LogEvent, Rule]] = {
    LogEvent.STOPPING: Rule(Kind.STOPPED, _OCCURS, "{text}", value="a"),
    LogEvent.NODE_LEAVING: Rule(Kind.STOPPED, _OCCURS, "announced that it is stopping", "a"),
    LogEvent.PEER_GONE: Rule(Kind.EXITED, _OCCURS, "its daemon has exited", "a"),
    LogEvent.TOKEN_LOST: Rule(Kind.TOKEN_LOST, _OCCURS, "the token timed out", ""),
    LogEvent.NODE_EXCLUDED: Rule(Kind.EXCLUDED, _BEGINS, "excluded from the ring: {text}", "a"),
    LogEvent.EXCLUDED_BY_PEER: Rule(Kind.EXCLUDED, _BEGINS, "excluded by node {a}: {text}"),
    LogEvent.NODE_READMITTED: Rule(Kind.EXCLUDED, _ENDS, node="a"),
    LogEvent.LINK_DOWN: Rule(Kind.LINK_DOWN, _BEGINS, "link {b} is down", "a", "b"),
    LogEvent.LINK_UP: Rule(Kind.LINK_DOWN, _ENDS, "", "a", "b"),
    LogEvent.LINK_NOT_OPENED: Rule(
        Kind.INTERFACE_MISSING, _BEGINS, "cannot open link {a}: {text}", link="a"
    ),
    LogEvent.LINK_ADDRESS_LOST: Rule(
        Kind.INTERFACE_MISSING, _BEGINS, "no interface has the address {text} of link {a}", link="a"
    ),
    LogEvent.LINK_OPENED: Rule(Kind.INTERFACE_MISSING, _ENDS, link="a"),
    LogEvent.RING_SEQ_NOT_STORED: Rule(Kind.DISK_ERROR, _BEGINS, "{text}"),
    LogEvent.RING_SEQ_STORED_AGAIN: Rule(Kind.DISK_ERROR, _ENDS),
    LogEvent.DISK_WRITE_PENDING: Rule(
        Kind.SLOW_DISK, _BEGINS, "writing {text} took more than {b} ms", value="b"
    ),
    LogEvent.DISK_WRITE_SLOW: Rule(
        Kind.SLOW_DISK, _FINISHES, "writing {text} took {b} ms", value="b"
    ),
    LogEvent.CLIENT_BACKLOG_STARTED: Rule(
        Kind.CLIENT_BACKLOG, _BEGINS, "a client does not keep up with its messages ({text})"
    ),
    LogEvent.CLIENT_ASLEEP: Rule(
        Kind.CLIENT_BACKLOG, _BEGINS, "a client has stopped reading its messages ({text})", value=1
    ),
    LogEvent.CLIENT_TOO_SLOW: Rule(
        Kind.CLIENT_BACKLOG, _OCCURS, "a client was disconnected: {text}", value=1
    ),
    LogEvent.CLIENT_REFUSED: Rule(Kind.CLIENT_REFUSED, _OCCURS, "{text}", value="a"),
    LogEvent.NODE_MISCONFIGURED: Rule(Kind.CONFIG_MISMATCH, _OCCURS, "{text}", "a", value=1),
    LogEvent.RELOAD_VETOED: Rule(Kind.RELOAD_FAILED, _OCCURS, "vetoed a reload: {text}", "a"),
    LogEvent.CONFIGURATION_REFUSED: Rule(Kind.RELOAD_FAILED, _OCCURS, "refused a reload: {text}"),
    LogEvent.NODELIST_DIFFERS: Rule(
        Kind.CONFIG_MISMATCH, _OCCURS, "its nodelist has an unknown node {a}", "b"
    ),
    LogEvent.NODE_REFUSES: Rule(
        Kind.CONFIG_MISMATCH, _OCCURS, "it refuses to form a ring with node {b}", "a"
    ),
    LogEvent.SOURCE_DIFFERS: Rule(
        Kind.CONFIG_MISMATCH, _OCCURS, "it sends from the address of node {b}", "a"
    ),
    LogEvent.NODE_ID_TWICE: Rule(Kind.CONFIG_MISMATCH, _OCCURS, "two hosts use its node ID", "a"),
}
PRIVATE_DETAILS: Final[dict[str, str]] = {
    Kind.CLIENT_BACKLOG: "a client did not keep up with its messages",
    Kind.CLIENT_FLOOD: "a client sent faster than the ring could carry its messages",
    Kind.CLIENT_REFUSED: "a client lacked permission, or the daemon lacked resources",
    Kind.CONFIG_INVALID: "its corosync.conf is invalid or unreadable",
    Kind.HOST_NOT_READY: "an address or host name in its corosync.conf is not available",
    Kind.CONFIG_CHANGED: "its corosync.conf differs from the settings in use",
    Kind.RESTART_PENDING: "`unisono status` on that node lists the keys",
    Kind.RELOAD_FAILED: "refused a reload",
}
"""What peers are told instead of details that name local processes or quote local files."""
