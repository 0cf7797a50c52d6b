"""A member's recent outages and primaries, so that a monitor need not have been watching."""

from collections import deque
from dataclasses import dataclass
from typing import Final

from unisono._base.conditions import Code, Condition
from unisono.replication.status import report
from unisono.store.server.admin.overview import OutageSummary, PrimarySummary

INCIDENTS_MAX: Final = 16
"""Of each kind. They are part of every answer to a monitor."""
OUTAGE_SECONDS_MIN: Final = 1.0
"""An ordinary view change is shorter, and calls only wait for it."""
_VAGUE: Final = Code.SYNCING, Code.JOINING


@dataclass(slots=True)
class _Outage:
    start: float
    reason: Condition
    end: float | None = None


class Incidents:
    """What has happened since the member was first in sync. Times are on the event loop's clock."""

    __slots__ = ("_outage", "_outages", "_primaries")

    def __init__(self) -> None:
        self._outage: _Outage | None = None
        self._outages: deque[_Outage] = deque(maxlen=INCIDENTS_MAX)
        self._primaries: deque[tuple[float, int, str]] = deque(maxlen=INCIDENTS_MAX)

    def on_available(self, view: int, primary: str, now: float) -> None:
        """Record that the member can commit. This is idempotent."""
        outage, self._outage = self._outage, None
        if outage and now - outage.start >= OUTAGE_SECONDS_MIN:
            outage.end = now
            self._outages.append(outage)
        if not self._primaries or self._primaries[-1][2] != primary:
            self._primaries.append((now, view, primary))

    def on_unavailable(self, reason: Condition, now: float) -> None:
        """Record that it cannot. An outage keeps its first reason that names a cause."""
        if self._outage is None:
            self._outage = _Outage(now, reason) if self._primaries else None
        elif self._outage.reason.code in _VAGUE:
            self._outage.reason = reason

    def list_outages(self, now: float) -> tuple[OutageSummary, ...]:
        """Return the outages, oldest first."""
        return tuple(
            OutageSummary(
                now - x.start, None if x.end is None else x.end - x.start, report(x.reason)
            )
            for x in (*self._outages, self._outage)
            if x and now - x.start >= OUTAGE_SECONDS_MIN
        )

    def list_primaries(self, now: float) -> tuple[PrimarySummary, ...]:
        """Return the primaries, oldest first."""
        return tuple(PrimarySummary(now - at, view, name) for at, view, name in self._primaries)
