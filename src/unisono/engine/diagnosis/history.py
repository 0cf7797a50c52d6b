"""A bounded history of incidents, in which repetitions are merged."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from unisono._base.ids import SECOND, Nanos
from unisono.engine.incidents import Kind

INCIDENTS_MAX: Final = 256
DETAIL_CHARACTERS_MAX: Final = 300
MERGE_NS: Final = 60 * SECOND
"""An incident that recurs within this time of its end counts as a repetition."""
_MERGE_NS_BY_KIND: Final[dict[str, int]] = {
    Kind.RING: -1,
    Kind.STARTED: -1,
    Kind.SHORT_PAUSE: 5 * SECOND,
}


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
        elif incident.end is not None:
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
