"""The incidents that a live view has learned of, each once, whoever has reported it.

Daemons keep their incidents in memory, and the one that answers may change. So the viewer remembers
them, and the times in which it got no answer. All times are on the viewer's wall clock.
"""

from __future__ import annotations

from collections import defaultdict, deque
from dataclasses import replace
from textwrap import shorten
from typing import TYPE_CHECKING, Final

from unisono._os.command import printable
from unisono.cli.events import Event
from unisono.cli.incidents import Horizon, find_ring_horizon, find_store_horizon, read_events
from unisono.cli.store_events import read_store_events
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.engine.status import Diagnosis, IncidentStatus, Status
    from unisono.store.server.admin.overview import Overview

EVENTS_MAX: Final = 200
"""Number of recent events that `unisono view` and `unisono status --watch` keep."""
REMEMBERED_MAX: Final = 1_024
"""Number of reports that are kept although the latest response lacks them."""
SKEW_SECONDS_MIN: Final = 1.0
"""A smaller difference between two clocks cannot be told from the delay of a response."""
SAME_START_SECONDS: Final = 10.0
"""How far the start of one incident can differ between two responses."""
GAP_TEXT_CHARS_MAX: Final = 100
"""An error may end with long advice. The summary has all of it, for as long as it is of use."""


class Gaps:
    """The periods in which the viewer could not see the ring, or the store."""

    __slots__ = ("_kind", "events")

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self.events: deque[Event] = deque(maxlen=EVENTS_MAX)

    def begin(self, text: str, at: float) -> None:
        """Record that there is no answer. This is idempotent."""
        if not self._is_ongoing():
            text = printable(shorten(text, GAP_TEXT_CHARS_MAX, placeholder=" ..."))
            self.events.append(Event(self._kind, True, None, text, at, at, None, True))

    def end(self, at: float) -> None:
        """Record an answer."""
        if self._is_ongoing():
            self.events[-1] = replace(self.events[-1], end=at, is_ongoing=False)

    def _is_ongoing(self) -> bool:
        return bool(self.events) and self.events[-1].is_ongoing


class RingLedger:
    """The incidents of a ring, from all the nodes that have answered."""

    __slots__ = ("_reports", "events", "horizon")

    def __init__(self) -> None:
        self._reports: list[IncidentStatus] = []
        self.events: list[Event] = []
        self.horizon: Horizon | None = None

    def record(self, status: Status) -> None:
        """Take over the incidents of a status that `on_own_clock` has converted."""
        if "diagnosis" not in status:
            self.lose_contact()
            return
        diagnosis = status["diagnosis"]
        known: defaultdict[object, list[IncidentStatus]] = defaultdict(list)
        for report in self._reports:
            known[_identify(report)].append(report)
        current = [
            _supersede(known[_identify(report)], report)
            for report in (*diagnosis["incidents"], *diagnosis["observations"])
        ]
        remembered = [report for reports in known.values() for report in reports]
        remembered.sort(key=lambda report: (report["kind"] != Kind.SHORT_PAUSE, report["last"]))
        del remembered[:-REMEMBERED_MAX]
        self._reports = [*remembered, *current]
        merged: Diagnosis = {**diagnosis, "incidents": current, "observations": []}
        self.events = read_events({**status, "diagnosis": merged}, remembered)
        self.horizon = _extend(self.horizon, find_ring_horizon(status))

    def lose_contact(self) -> None:
        """Withdraw the claim that any incident is still going on."""
        self.events = [each.unconfirmed() for each in self.events]


def _identify(report: IncidentStatus) -> object:
    """Return what two copies of a report have in common, apart from their approximate start."""
    if "ring" in report:  # each member reports the ring, and the detail is its ID
        return report["detail"]
    return report["kind"], report["reporter"], report["node"], report["link"]


def _supersede(copies: list[IncidentStatus], report: IncidentStatus) -> IncidentStatus:
    """Remove the earlier copy of `report` from `copies`, and return the one that says more."""
    copy = min(copies, key=lambda each: abs(each["start"] - report["start"]), default=None)
    if copy is None or abs(copy["start"] - report["start"]) > SAME_START_SECONDS:
        return report
    copies.remove(copy)
    if "ring" in copy:  # who joined whom depends on the observer, and must not keep changing
        return {**copy, "start": report["start"], "last": report["last"], "end": report["end"]}
    return max(report, copy, key=lambda x: (x["count"], x["end"] is not None, "earlier" in x))


def estimate_skew(status: Status, now: float, previous: float) -> float:
    """Return how far the sender's clock is behind. It stays the same, lest all times flicker."""
    skew = now - status["diagnosis"]["time"] if "diagnosis" in status else previous
    return previous if abs(skew - previous) < SKEW_SECONDS_MIN else skew


def _extend(known: Horizon | None, new: Horizon) -> Horizon:
    """Return the new horizon, at the time of the known one if the viewer remembers more."""
    if known and known.time and new.time and known.time < new.time + SKEW_SECONDS_MIN:
        return replace(new, time=known.time)
    return new


class StoreLedger:
    """The history in the latest answer, and what earlier ones had from before its beginning."""

    __slots__ = ("_start", "events", "horizon")

    def __init__(self) -> None:
        self._start = 0.0
        """Where the history in the latest answer begins."""
        self.events: list[Event] = []
        self.horizon: Horizon | None = None

    def record(self, store: Overview, now: float) -> None:
        """Take over what a member has reported at `now`."""
        horizon = find_store_horizon(store, now)
        start = horizon.time or 0.0
        if horizon.time and abs(start - self._start) < SKEW_SECONDS_MIN / 2:
            now += self._start - start  # lest all times flicker with the delay of the answer
        else:
            self._start = start
        events = [*read_store_events(store, now)]
        first = min([self._start, *(each.time for each in events)]) - SKEW_SECONDS_MIN
        older = [each.unconfirmed() for each in self.events if (each.end or each.time) < first]
        self.events = [*older[-EVENTS_MAX:], *events]
        self.horizon = _extend(self.horizon, horizon)

    def lose_contact(self) -> None:
        """Withdraw the claim that anything is still going on."""
        self.events = [each.unconfirmed() for each in self.events]
