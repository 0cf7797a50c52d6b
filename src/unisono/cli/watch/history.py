"""What a live view remembers of successive responses, and the `Snapshot` that it makes of them.

This module does no I/O; the caller supplies the time.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from unisono._os.command import printable
from unisono.cli.causes import group_by_cause
from unisono.cli.events import RING_GAP, STORE_GAP, Event
from unisono.cli.health import Names, rates
from unisono.cli.incidents import on_own_clock
from unisono.cli.watch.ledger import EVENTS_MAX, Gaps, RingLedger, StoreLedger, estimate_skew
from unisono.cli.watch.snapshot import Daemon, Series, Snapshot, Summary, summarize_status
from unisono.cli.watch.store_panel import StorePanel, summarize_store
from unisono.engine.incidents import Kind

if TYPE_CHECKING:
    from unisono.cli.target import Reading
    from unisono.engine.status import Status, TimeSeries

GRAPH_SECONDS: Final = 600
GRAPH_POINTS_MAX: Final = 600
JITTER_SECONDS_MAX: Final = 1.0
RATE_WINDOW_SAMPLES: Final = 5
"""Number of responses over which rates are averaged, to smooth them."""
NOT_POLLED_YET: Final = "waiting for the first response"
ALWAYS_SHOWN: Final = {
    "messages cpg": "CPG messages delivered",
    "messages batches": "message blocks delivered",
    "ring messages sent": "ring messages sent",
    "ring messages received": "ring messages received",
    "ring retransmitted": "ring messages retransmitted",
    "ring token visits": "token visits",
    "transport bytes sent": "bytes sent",
    "transport bytes received": "bytes received",
}
"""Display labels of the rates that are shown even when they are zero."""
NEVER_SHOWN: Final = frozenset(
    {"transport reads", "transport received", "transport sent", "transport batches sent"}
)
"""Packet I/O counters that are hidden because the byte rates convey the same information."""
_Point: TypeAlias = tuple[float, Mapping[str, float | None]]


class Timestamp(NamedTuple):
    """A point in time on both the wall clock and the monotonic clock."""

    wall: float
    """Seconds since the Unix epoch, for display."""
    monotonic: float
    """Seconds on the monotonic clock, for rates."""


class _Sample(NamedTuple):
    monotonic: float
    status: Status


class History:
    """The recent responses of a daemon, a member or both, and the times when they gave none."""

    __slots__ = (
        "_daemon", "_error", "_figures", "has_ring", "_last", "_member_silence", "_now",
        "_graphs", "_ring", "_samples", "_silence", "_store", "_store_graphs", "_store_ledger",
        "_skew", "_store_name",
    )  # fmt: skip

    def __init__(self, now: Timestamp) -> None:
        self._now = now
        self.has_ring, self._skew = False, 0.0
        self._error = NOT_POLLED_YET
        self._daemon: Daemon | None = None
        self._last: Status = {}
        """The ring's latest status, which is kept during an outage."""
        self._samples: deque[_Sample] = deque(maxlen=RATE_WINDOW_SAMPLES)
        """Consecutive responses from one incarnation of one daemon."""
        self._graphs, self._store_graphs = _Graphs(), _Graphs()
        self._ring, self._silence = RingLedger(), Gaps(RING_GAP)
        self._store: StorePanel | None = None
        self._figures: tuple[StorePanel, Timestamp] | None = None
        """The latest panel that had figures, and when it arrived."""
        self._store_ledger, self._member_silence = StoreLedger(), Gaps(STORE_GAP)
        self._store_name = ""

    # -- the ring ----------------------------------------------------------------------------------

    def record_status(self, status: Status, now: Timestamp) -> None:
        """Record a status of the ring."""
        self._skew = estimate_skew(status, now.wall, self._skew)
        status = on_own_clock(status, self._skew)
        if status.get("node_id") != self._last.get("node_id"):
            self._samples.clear()
            self._graphs = _Graphs()  # each node measures its own links
        elif _is_restarted(self._last, status):
            self._samples.clear()
            self._graphs.interrupt()
        if "diagnosis" in status:
            self._graphs.extend(status["diagnosis"]["series"])
        self._now, self.has_ring, self._error, self._last = now, True, "", status
        self._daemon = summarize_status(status)
        self._samples.append(_Sample(now.monotonic, status))
        self._silence.end(now.wall)
        self._ring.record(status)

    def record_error(self, reason: str, now: Timestamp) -> None:
        """Record a failed attempt to query the daemon."""
        self._now, self.has_ring = now, True
        self._silence.begin(f"no response from the daemon: {reason}", now.wall)
        self.lose_ring(reason)

    def record_absence(self, reason: str, now: Timestamp) -> None:
        """Record that the host has neither a ring nor a store, and needs none."""
        self._now, self._error = now, printable(reason)

    def lose_ring(self, reason: str = "") -> None:
        """Record that the ring's state is unknown. Without a `reason`, the store's explains it."""
        self._error, self._daemon = printable(reason), None
        self._samples.clear()
        self._ring.lose_contact()

    # -- the store ---------------------------------------------------------------------------------

    def record_reading(self, reading: Reading, now: Timestamp, waited: float = 0.0) -> None:
        """Record what a member has said of the store, or why `waited` seconds brought nothing."""
        panel = summarize_store(reading.store, reading.error, reading.outage)
        self._now, self._store = now, panel
        self._store_graphs.add(now.wall, panel.sample or {})
        if reading.store:
            self._figures = panel, now
            self._store_name = reading.store.cluster_name
            self._store_ledger.record(reading.store, reading.time or now.wall)
            self._member_silence.end(now.wall)
            return
        self._store_ledger.lose_contact()
        if reading.outage:  # over TLS, that is all that a member without a majority reveals
            text = f"the member could not serve: {reading.outage.text}"
            self._member_silence.begin(text, now.wall - waited)
        elif not reading.is_denied:
            self._member_silence.begin(reading.error, now.wall - waited)

    def _store_panel(self) -> StorePanel | None:
        """Return the current verdict, with the last figures if the member now gives none."""
        if not (self._store and self._figures) or self._store is self._figures[0]:
            return self._store
        old, at = self._figures
        age = old.age_seconds
        if age is not None:
            age += self._now.monotonic - at.monotonic
        return replace(
            self._store,
            origin=old.origin,
            facts=old.facts,
            tables=old.tables,
            age_seconds=age,
            is_answer=False,
        )

    # -- both --------------------------------------------------------------------------------------

    @property
    def snapshot(self) -> Snapshot:
        """The current state of the cluster, as far as it is known."""
        gaps = *self._silence.events, *self._member_silence.events
        events = group_by_cause([*gaps, *self._ring.events, *self._store_ledger.events], self._last)
        kept = sorted(events, key=_importance, reverse=True)[:EVENTS_MAX]
        names, nodes = Names(self._last), self._last.get("nodes", ())
        return Snapshot(
            time=self._now.wall,
            summary=self._summarize(),
            error=self._error,
            daemon=self._daemon,
            rates=self._rates(),
            events=tuple(sorted(kept, key=lambda event: event.time, reverse=True)),
            horizons=tuple(filter(None, [self._ring.horizon, self._store_ledger.horizon])),
            names={node: names.short(node) for node in (*nodes, *self._last.get("members", ()))},
            series=self._graphs.read(self._now.wall),
            series_origin=names.short(self._last.get("node_id", 0)),
            store=self._store_panel(),
            store_series=self._store_graphs.read(self._now.wall),
        )

    def _summarize(self) -> Summary:
        daemon, store, ring = self._daemon, self._store, None
        problems = [*_list_ring_problems(daemon)] if daemon else []
        if daemon:
            ring = "quorate but degraded" if problems else "quorate"
            ring = ring if daemon.quorate else "no quorum"
        elif self.has_ring:
            ring = "unknown"
            problems += [f"Ring state unknown: {self._error}"] if self._error else []
        problems += map(printable, store.problems if store else ())
        name = self._last.get("daemon", {}).get("cluster_name") or self._store_name
        name = printable(name or "Cluster")
        return Summary(name, ring, store.verdict if store else None, tuple(problems))

    def _rates(self) -> dict[str, float] | None:
        if len(self._samples) < 2:
            return None
        first, last = self._samples[0], self._samples[-1]
        measured = rates(first.status, last.status, last.monotonic - first.monotonic)
        fixed_rates = {text: measured.pop(name, 0.0) for name, text in ALWAYS_SHOWN.items()}
        return fixed_rates | {
            name: rate for name, rate in measured.items() if name not in NEVER_SHOWN
        }


def _list_ring_problems(daemon: Daemon) -> Iterator[str]:
    if not daemon.quorate:
        yield f"No quorum: {daemon.quorum_reason}"
    yield from daemon.warnings
    troubled: defaultdict[str, list[str]] = defaultdict(list)
    for node in daemon.nodes:
        if node.state != "member" and not node.is_local:  # a warning has the local node's state
            troubled[node.state + (node.cause and f" ({node.cause})")].append(node.name)
    yield from (f"{', '.join(names)}: {state}" for state, names in troubled.items())


def _importance(event: Event) -> tuple[bool, bool, float]:
    """Rank events so that neither later ones nor a busy host's short pauses displace a fault."""
    return event.has_ongoing_part, event.kind != Kind.SHORT_PAUSE, event.time


def _is_restarted(before: Status, after: Status) -> bool:
    old, new = before.get("daemon", {}), after.get("daemon", {})
    is_younger = new.get("uptime_seconds", 0) < old.get("uptime_seconds", 0)
    return is_younger or old.get("pid") != new.get("pid")  # in a container, the PID may repeat


def _list_points(series: TimeSeries) -> Iterator[_Point]:
    """Yield the points of a daemon's graphs. The lines of a link are named `column node link`."""
    lines: dict[str, Sequence[float | None]] = {
        "messages_per_second": series["messages_per_second"],
        "paused_ms": series["paused_ms"],
    }
    for each in series["links"]:
        lines[f"latency_us {each['node']} {each['link']}"] = each["latency_us"]
        lines[f"loss_percent {each['node']} {each['link']}"] = each["loss_percent"]
    for index, at in enumerate(series["time"]):
        yield at, {name: values[index] for name, values in lines.items()}


class _Graphs:
    """The points of the last ten minutes. They outlast the process that has measured them."""

    __slots__ = ("_points",)

    def __init__(self) -> None:
        self._points: deque[_Point] = deque(maxlen=GRAPH_POINTS_MAX)

    def add(self, at: float, values: Mapping[str, float | None]) -> None:
        self._points.append((round(at, 1), values))

    def interrupt(self) -> None:
        """Leave a gap in all lines."""
        if self._points and self._points[-1][1]:
            self.add(self._points[-1][0], {})

    def extend(self, series: TimeSeries) -> None:
        """Take over a daemon's points. Their times vary a little between responses."""
        first = min(series["time"], default=inf) - JITTER_SECONDS_MAX
        while self._points and self._points[-1][0] >= first:
            self._points.pop()
        for at, values in _list_points(series):
            self.add(at, values)

    def read(self, now: float) -> Series:
        points = [each for each in self._points if each[0] >= now - GRAPH_SECONDS]
        names = dict.fromkeys(name for _, values in points for name in values)
        lines = {name: [values.get(name) for _, values in points] for name in names}
        return Series([at for at, _ in points], lines)
