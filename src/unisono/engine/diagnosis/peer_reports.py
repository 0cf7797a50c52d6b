"""What one peer has reported about its links and incidents."""

from typing import Final

from unisono._base.ids import SECOND, Nanos
from unisono.engine.diagnosis.history import Incident, choose_victim
from unisono.engine.diagnosis.wire import Cell, RowPart, Summary

SHARED_INCIDENTS_MAX: Final = 48
"""The number of incidents that a node sends on request, and that it keeps of each peer."""
UNCONFIRMED_NS: Final = 60 * SECOND
"""An ongoing incident has ended if the peer's answers have not included it for this long."""


class PeerReports:
    """The latest reports of one peer. Its incidents are kept when it restarts."""

    __slots__ = ("_incarnation", "_incidents", "_parts", "answered_at", "clock_ahead_ns", "summary")

    def __init__(self) -> None:
        self._incarnation = 0
        self._incidents: dict[tuple[int, int], tuple[Incident, Nanos]] = {}
        """Each incident and when it was last received, by incarnation and number."""
        self._parts: dict[int, tuple[list[Cell], Nanos]] = {}
        self.summary: Summary | None = None
        self.clock_ahead_ns = 0
        """The smallest offset of the peer's wall clock that network delay cannot explain."""
        self.answered_at: Nanos | None = None
        """When this node last answered a request of the peer."""

    @property
    def cells(self) -> list[Cell]:
        """The peer's row of the link matrix."""
        return [cell for part in sorted(self._parts) for cell in self._parts[part][0]]

    @property
    def received_at(self) -> Nanos:
        """When the oldest part of the row arrived. There must be a `summary`."""
        return min(at for _, at in self._parts.values())

    @property
    def incidents(self) -> list[Incident]:
        """The peer's incidents, with times on the local clock."""
        return [incident for incident, _ in self._incidents.values()]

    def on_row(self, incarnation: int, row: RowPart, now: Nanos, wall_ns: int) -> None:
        """Store a part of the row, which a peer sends after its incidents."""
        self._on_incarnation(incarnation)
        self._parts = {part: item for part, item in self._parts.items() if part < row.parts}
        self._parts[row.part] = row.cells, now
        self.summary = row.summary
        # Cristian's algorithm: the peer read its clock between our request and now.
        earliest = wall_ns - max(0, now - row.requested_at)
        self.clock_ahead_ns = row.wall_ns - min(max(row.wall_ns, earliest), wall_ns)
        for incident, received_at in self._incidents.values():
            if incident.end is None and now - received_at > UNCONFIRMED_NS:
                incident.end = received_at

    def on_incidents(self, incarnation: int, incidents: list[Incident], now: Nanos) -> None:
        """Store new and changed incidents."""
        self._on_incarnation(incarnation)
        for incident in incidents:
            known = self._incidents.get((incarnation, incident.number))
            if known is not None and known[0].revision > incident.revision:
                continue  # reordered
            if known is not None:  # a time is late by the network delay, so the earliest is best
                incident.start = min(incident.start, known[0].start)
            self._incidents[incarnation, incident.number] = incident, now
        while len(self._incidents) > SHARED_INCIDENTS_MAX:
            victim = choose_victim(self.incidents)
            self._incidents = {
                key: item for key, item in self._incidents.items() if item[0] is not victim
            }

    def _on_incarnation(self, incarnation: int) -> None:
        """End the incidents of the peer's previous process, if it has restarted."""
        if incarnation != self._incarnation:
            self._incarnation = incarnation
            for incident, received_at in self._incidents.values():
                if incident.end is None:
                    incident.end = received_at
