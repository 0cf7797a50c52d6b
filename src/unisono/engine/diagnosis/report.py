"""Conversion of incidents and link measurements into the types of the status document."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from unisono._base.ids import MS
from unisono.engine.diagnosis.exchange import Cell, Summary
from unisono.engine.diagnosis.history import Incident
from unisono.engine.incidents import ROUTINE_KINDS

if TYPE_CHECKING:
    from unisono.engine.status import IncidentStatus, MatrixRow, TransportStatus


def cells_of(transport: "TransportStatus") -> list[Cell]:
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
) -> "MatrixRow":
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
) -> "IncidentStatus":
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
    if ring is not None:
        status["ring"] = {
            "members": list(ring.members),
            "joined": list(ring.joined),
            "left": list(ring.left),
            "stopped": list(ring.stopped),
        }
    return status
