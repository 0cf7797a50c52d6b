"""The state of a live view: the daemon's latest responses, and the times when it gave none.

Events come from the daemon's incident history. This module adds only what the daemon cannot know:
that it did not respond, and what it had reported before it restarted. It does no I/O; the caller
supplies the time.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono.cli.events import Event, read_events
from unisono.cli.limits import WATCH_EVENTS_MAX
from unisono.cli.rates import rates
from unisono.cli.watch.snapshot import Daemon, Snapshot
from unisono.cli.watch.store_panel import StorePanel
from unisono.cli.watch.summary import summarize_status
from unisono.engine.status import Kind

if TYPE_CHECKING:
    from unisono.engine.status import Status

NOT_POLLED_YET: Final = "waiting for the first response"
RATE_WINDOW_SAMPLES: Final = 5
"""Number of responses over which rates are averaged, to smooth them."""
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
    """The recent status responses and events of one daemon."""

    __slots__ = (
        "_daemon", "_earlier", "_error", "_events", "_last", "_now", "_outage", "_samples",
        "has_ring", "store",
    )  # fmt: skip

    def __init__(self, now: Timestamp) -> None:
        self.store: StorePanel | None = None
        self.has_ring = True
        self._now = now
        self._error = NOT_POLLED_YET
        self._daemon: Daemon | None = None
        self._last: Status | None = None
        """The latest response, which is kept during an outage."""
        self._samples: deque[_Sample] = deque(maxlen=RATE_WINDOW_SAMPLES)
        """Consecutive responses from one incarnation of the daemon."""
        self._events: list[Event] = []
        """The events in the latest response."""
        self._earlier: deque[Event] = deque(maxlen=WATCH_EVENTS_MAX)
        """Past outages, and what earlier incarnations of the daemon observed."""
        self._outage: Event | None = None

    def record_status(self, status: Status, now: Timestamp) -> None:
        """Record a status response."""
        if self._last is not None and _is_restarted(self._last, status):
            self._samples.clear()
            self._earlier.extend(map(_unconfirmed, reversed(_own_events(self._last))))
        if self._outage is not None:
            self._earlier.append(replace(self._outage, end=now.wall, is_ongoing=False))
        self._now, self._error, self._outage, self._last = now, "", None, status
        self._daemon, self._events = summarize_status(status), read_events(status)
        self._samples.append(_Sample(now.monotonic, status))

    def record_error(self, reason: str, now: Timestamp, source: str = "daemon") -> None:
        """Record a failed attempt to query the ring's status."""
        if self._outage is None:
            text = f"no response from the {source}: {reason}"
            self._outage = Event("outage", True, None, text, now.wall, now.wall, None, True)
            self._events = list(map(_unconfirmed, self._events))
        self._now, self._error, self._daemon = now, reason, None
        self._samples.clear()

    @property
    def snapshot(self) -> Snapshot:
        """The current state of the cluster, as far as it is known."""
        events = [*filter(None, [self._outage]), *self._events, *self._earlier]
        events.sort(key=_importance, reverse=True)
        kept = events[:WATCH_EVENTS_MAX]
        recent = tuple(sorted(kept, key=lambda event: event.time, reverse=True))
        return Snapshot(
            self._now.wall,
            self._error,
            self._daemon,
            self._rates(),
            recent,
            self.store,
            self.has_ring,
        )

    def _rates(self) -> dict[str, float] | None:
        if len(self._samples) < 2:
            return None
        first, last = self._samples[0], self._samples[-1]
        measured = rates(first.status, last.status, last.monotonic - first.monotonic)
        fixed_rates = {text: measured.pop(name, 0.0) for name, text in ALWAYS_SHOWN.items()}
        return fixed_rates | {
            name: rate for name, rate in measured.items() if name not in NEVER_SHOWN
        }


def _importance(event: Event) -> tuple[bool, bool, float]:
    """Rank events so that neither later ones nor a busy host's short pauses displace a fault."""
    return event.is_ongoing, event.kind != Kind.SHORT_PAUSE, event.time


def _is_restarted(before: Status, after: Status) -> bool:
    old, new = before.get("daemon", {}), after.get("daemon", {})
    is_younger = new.get("uptime_seconds", 0) < old.get("uptime_seconds", 0)
    return is_younger or old.get("pid") != new.get("pid")  # in a container, the PID may repeat


def _own_events(status: Status) -> list[Event]:
    """Return what the daemon itself observed. Its peers report the rest again after a restart."""
    if "diagnosis" not in status:
        return []
    diagnosis = status["diagnosis"].copy()
    local = status.get("node_id")
    diagnosis["incidents"] = [item for item in diagnosis["incidents"] if item["reporter"] == local]
    diagnosis["observations"] = []
    return read_events({**status, "diagnosis": diagnosis})


def _unconfirmed(event: Event) -> Event:
    """Return an event without the claim that it is still going on."""
    return replace(event, is_ongoing=False)
