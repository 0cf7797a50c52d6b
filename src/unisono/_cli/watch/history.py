"""Detection of cluster events by comparing successive status responses.

This module does no I/O and keeps a bounded history; the caller supplies the time. A change between
two responses is detected only if it persists or if it increments a counter.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._cli.limits import WATCH_EVENTS_MAX
from unisono._cli.rates import rates
from unisono._cli.watch.snapshot import Daemon, Event, Snapshot
from unisono._cli.watch.summary import summarize_status

if TYPE_CHECKING:
    from unisono._base.status import Status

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
    daemon: Daemon


class History:
    """The recent status responses and events of one daemon."""

    __slots__ = ("_events", "_last", "_now", "_samples", "_since", "_error")

    def __init__(self, now: Timestamp) -> None:
        self._since = now.wall
        self._now = now
        self._error = NOT_POLLED_YET
        self._last: _Sample | None = None
        """The latest response. It is kept during an outage to detect what changed in the meantime.
        """
        self._samples: deque[_Sample] = deque(maxlen=RATE_WINDOW_SAMPLES)
        """Consecutive responses from one incarnation of the daemon."""
        self._events: deque[Event] = deque(maxlen=WATCH_EVENTS_MAX)

    def record_status(self, status: Status, now: Timestamp) -> None:
        """Record a status response and add an event for each change."""
        self._now = now
        sample = _Sample(now.monotonic, status, summarize_status(status))
        if self._last is None:
            self._add("daemon", None, _describe_start(sample.daemon))
        else:
            self._compare(self._last, sample)
        self._error = ""
        self._last = sample
        self._samples.append(sample)

    def record_error(self, reason: str, now: Timestamp) -> None:
        """Record a failed attempt to query the daemon."""
        self._now = now
        if self._error in {"", NOT_POLLED_YET}:
            self._add("daemon", False, f"no response from the daemon: {reason}")
        self._error = reason
        self._samples.clear()

    @property
    def snapshot(self) -> Snapshot:
        """The current state of the cluster, as far as it is known."""
        latest = self._last if not self._error else None
        return Snapshot(
            time=self._now.wall,
            since=self._since,
            error=self._error,
            daemon=latest and latest.daemon,
            rates=self._rates(),
            events=tuple(reversed(self._events)),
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

    # -- change detection --------------------------------------------------------------------------

    def _add(self, kind: str, is_good: bool | None, text: str) -> None:
        self._events.append(Event(self._now.wall, kind, is_good, text))

    def _compare(self, before: _Sample, after: _Sample) -> None:
        is_restarted = _pid(before.status) != _pid(after.status)
        if is_restarted:
            self._samples.clear()
            self._add("daemon", None, "the daemon was restarted")
        elif self._error:
            self._add("daemon", True, "the daemon is responding again")
        for is_good, text in _member_changes(before.daemon, after.daemon):
            self._add("members", is_good, text)
        if before.daemon.quorate != after.daemon.quorate:
            change = "quorum reached" if after.daemon.quorate else "quorum LOST"
            self._add("quorum", after.daemon.quorate, f"{change}: {after.daemon.quorum_reason}")
        for is_good, text in _link_changes(before.status, after.status):
            self._add("link", is_good, text)


def _pid(status: Status) -> object:
    return status.get("daemon", {}).get("pid")


def _describe_start(daemon: Daemon) -> str:
    quorum = "quorate" if daemon.quorate else "NOT quorate"
    return f"started watching: members {_member_names(daemon)}, {quorum}"


def _member_ids(daemon: Daemon) -> list[int]:
    return [node.node_id for node in daemon.nodes if node.is_member]


def _member_names(daemon: Daemon) -> str:
    return " ".join(map(str, _member_ids(daemon))) or "none"


def _member_changes(before: Daemon, after: Daemon) -> Iterator[tuple[bool | None, str]]:
    old, new = set(_member_ids(before)), set(_member_ids(after))
    left, joined = sorted(old - new), sorted(new - old)
    now = f"members now: {_member_names(after)}"
    if left:
        yield False, f"{_format_nodes(left)} left; {now}"
    if joined:
        yield True, f"{_format_nodes(joined)} joined; {now}"
    if not (left or joined) and before.ring != after.ring:
        yield None, f"new ring {after.ring} with the same members"


def _format_nodes(nodes: list[int]) -> str:
    return f"node{'s' * (len(nodes) > 1)} {' '.join(map(str, nodes))}"


def _link_states(status: Status) -> dict[tuple[int, int], tuple[bool, int]]:
    """Return the state and transition count of each link, keyed by node ID and link number."""
    peers = status.get("daemon", {}).get("transport", {}).get("peers", ())
    return {
        (peer["node"], link["link"]): (link["up"], link["changes"])
        for peer in peers
        for link in peer["links"]
    }


def _link_changes(before: Status, after: Status) -> Iterator[tuple[bool, str]]:
    old = _link_states(before)
    for (node, link), (is_up, changes) in _link_states(after).items():
        was_up, changes_before = old.get((node, link), (is_up, changes))
        name = f"link {link} to node {node}"
        if is_up != was_up:
            yield is_up, f"{name} is {'up' if is_up else 'DOWN'}"
        elif changes > changes_before:
            yield is_up, f"{name} went {'down and up' if is_up else 'up and down'} again"
