"""What a member has seen of the store's outages, and its reports of that to the others.

From format level 7, the history is what the members have agreed on, and this member adds only the
outage that it is in. Below that level, it has nothing but its own memory.
"""

import asyncio
from collections import deque
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec import msgpack

from unisono._base.conditions import Code, Condition
from unisono._base.holds import FAILURE_DETECTION_SECONDS
from unisono.engine.values import Reason, View
from unisono.replication.driver import ReplicaDriver
from unisono.replication.status import report
from unisono.store.server.admin.overview import OutageSummary, PrimarySummary
from unisono.store.server.history import OUTAGE_SECONDS_MIN, HistoryReader, StoreHistory
from unisono.store.server.timekeeper import Timekeeper
from unisono.store.state.catalog import Catalog
from unisono.store.state.operations import ViewEnding, ViewReport, encode_operation

REMEMBERED_MAX: Final = 16
"""The number of outages, and of primaries, that a member keeps below level 7."""
REASON_BYTES_MAX: Final = 1_024
"""Every view in the history may keep one."""
_VAGUE: Final = Code.SYNCING, Code.JOINING
_EXITS: Final = Reason.LEAVE, Reason.PROCDOWN


@dataclass(slots=True)
class _Lapse:
    """A time in which this member could not commit, on the event loop's clock."""

    earliest: float | None
    """A failure before this would have been noticed sooner. None if the process has just begun."""
    stalled: float
    """When it began to wait for a commit, or else `noticed`."""
    noticed: float
    reason: Condition
    served: float | None = None
    """The time of the last entry that it had seen committed, if the log has one."""
    end: float | None = None


class _ClockOrigin(NamedTuple):
    """When the store's clock was at 0, as it stood at the start of a view."""

    view_index: int
    time: float


class Incidents:
    """Follows a member's status, and reports on each view once its time is settled."""

    def __init__(
        self,
        driver: ReplicaDriver,
        catalog: Catalog,
        timekeeper: Timekeeper,
        failure_detection_seconds: float,
    ) -> None:
        self._driver = driver
        self._catalog = catalog
        self._timekeeper = timekeeper
        self._detection_seconds = failure_detection_seconds or FAILURE_DETECTION_SECONDS
        self._now = asyncio.get_running_loop().time
        self._started_at = self._now()
        start = _Lapse(None, self._started_at, self._started_at, Condition(Code.JOINING))
        self._lapse: _Lapse | None = start
        """The present one."""
        self._unreported: _Lapse | None = start
        """The first since this member last reported on a view."""
        self._exit_seen_at = self._started_at
        self._origin: _ClockOrigin | None = None
        self._outages: deque[_Lapse] = deque(maxlen=REMEMBERED_MAX)
        self._primaries: deque[tuple[float, int, str]] = deque(maxlen=REMEMBERED_MAX)
        timekeeper.after_settling = self._report

    def on_event(self, event: object) -> None:
        """Note that a process has exited, which the ring reports without a timeout."""
        if isinstance(event, View) and event.left and {*event.left.values()} <= {*_EXITS}:
            self._exit_seen_at = self._now()

    def on_status(self, reasons: tuple[Condition, ...]) -> None:
        """Follow why the member cannot commit. A lapse keeps its first reason that has a cause."""
        if not reasons:
            self._on_available()
        elif self._lapse is None:
            self._lapse = self._begin_lapse(reasons[0])
            self._unreported = self._unreported or self._lapse
        else:
            self._update_lapse(self._lapse, reasons[0])

    def _update_lapse(self, lapse: _Lapse, reason: Condition) -> None:
        if lapse.reason.code in _VAGUE:
            lapse.reason = reason
        # A new process has only its log. Once a view forms, that gains the writes that have waited.
        if lapse.earliest is None and self._driver.is_blocked:
            lapse.served = self._find_last_service()

    def _begin_lapse(self, reason: Condition) -> _Lapse:
        now = self._now()
        earliest = max(now - self._detection_seconds, self._exit_seen_at)
        stalled = self._driver.commit_latency.started_at or now
        return _Lapse(earliest, stalled, now, reason, self._find_last_service())

    def _find_last_service(self) -> float | None:
        history = self._catalog.downtime.record.history
        if not history.views:
            return None
        return self._now() - max(0, self._read_clock_ms() - history.served_ms) / 1000

    def _read_clock_ms(self) -> float:
        """Return the store's time, without what it has lost in this view.

        A member that executes a tick late lags behind the others until the next, which an idle
        store never has.
        """
        if self._origin is None:
            return self._timekeeper.estimate_ms()
        steady_ms = 1000 * (self._now() - self._origin.time)
        if not self._driver.is_synced:
            return steady_ms
        return max(steady_ms, self._timekeeper.estimate_ms())

    def _on_available(self) -> None:
        lapse = self._lapse
        self._lapse = None
        now = self._now()
        if lapse and self._primaries and now - lapse.noticed >= OUTAGE_SECONDS_MIN:
            lapse.end = now
            self._outages.append(lapse)
        if view := self._driver.core.view:
            primary = self._driver.names.show(view.participants[view.primary].name)
            if not self._primaries or self._primaries[-1][2] != primary:
                self._primaries.append((now, self._driver.core.state.normal_view, primary))

    # -- reports to the other members --------------------------------------------------------------

    def _report(self) -> None:
        view = self._driver.core.view
        assert view is not None
        lapse = self._unreported or self._begin_lapse(Condition(Code.SYNCING))
        self._unreported = None
        primary = view.participants[view.primary].name
        views = self._catalog.downtime.record.history.views
        # Views can follow each other so fast that this member has reported on none of them.
        noticed_ms = self._convert(lapse.noticed)
        first, *later = [each for each in views if each.began_ms >= noticed_ms] or views[-1:]
        name = self._driver.core.settings.name
        is_witness = first is not views[0] and all(name not in x.joined for x in (first, *later))
        origin = _ClockOrigin(views[-1].index, self._now() - self._timekeeper.estimate_ms() / 1000)
        lost_seconds = 0.0
        if is_witness and self._origin and self._origin.view_index == views[-2 - len(later)].index:
            lost_seconds = max(0, origin.time - self._origin.time)
        self._origin = origin
        ending = self._describe_ending(lapse, lost_seconds) if is_witness else None
        reports = [ViewReport(views[-1].index, primary, None if later else ending)]
        if later and ending:
            reports.append(ViewReport(first.index, first.primary, ending))
        self._driver.submit((*map(encode_operation, reports),), lambda _unknown: None)

    def _convert(self, at: float) -> int:
        """Return a time of the event loop on the store's clock."""
        return round(self._timekeeper.estimate_ms() - 1000 * (self._now() - at))

    def _describe_ending(self, lapse: _Lapse, lost_seconds: float) -> ViewEnding:
        reason = msgpack.encode(report(lapse.reason))
        if len(reason) > REASON_BYTES_MAX:
            reason = msgpack.encode(report(Condition(Code.SYNCING)))
        return ViewEnding(
            member=self._driver.core.settings.name,
            earliest_ms=None if lapse.earliest is None else self._convert(lapse.earliest),
            stalled_ms=self._convert(lapse.stalled),
            noticed_ms=self._convert(lapse.noticed),
            reason=reason,
            served_ms=0 if lapse.served is None else self._convert(lapse.served),
            lost_ms=round(1000 * lost_seconds),
        )

    # -- the answer to a monitor -------------------------------------------------------------------

    def summarize(self) -> StoreHistory:
        """Return the history, with the outage that this member is in."""
        record = self._catalog.downtime.record
        if record.history.views:
            now_ms = self._read_clock_ms()
            history = HistoryReader(record.history.views, now_ms, self._driver.names.show).read()
        else:
            history = self._recall()
        lapse = self._lapse
        if not (lapse and history.primaries) or self._now() - lapse.noticed < OUTAGE_SECONDS_MIN:
            return history
        return history._replace(outages=(*history.outages, self._summarize_lapse(lapse)))

    def _recall(self) -> StoreHistory:
        now = self._now()
        primaries = [PrimarySummary(now - at, view, name) for at, view, name in self._primaries]
        since = self._primaries[0][0] if self._primaries else now
        if len(self._outages) == REMEMBERED_MAX:
            since = max(since, self._outages[0].noticed)
        outages = tuple(map(self._summarize_lapse, self._outages))
        return StoreHistory(outages, tuple(primaries), (), now - since, is_agreed=False)

    def _summarize_lapse(self, lapse: _Lapse) -> OutageSummary:
        # A new process may have replayed more of its log since its status last changed.
        served = self._find_last_service() if lapse.earliest is None else lapse.served
        bounds = [each for each in (lapse.earliest, served) if each is not None]
        return OutageSummary(
            seconds_ago=self._now() - lapse.noticed,
            length_seconds=None if lapse.end is None else lapse.end - lapse.noticed,
            reason=report(lapse.reason),
            margin_seconds=max(0, lapse.noticed - max(bounds)) if bounds else None,
            member=self._driver.names.show(self._driver.core.settings.name),
        )
