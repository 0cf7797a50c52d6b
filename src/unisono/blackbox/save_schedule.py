"""A sans-I/O state machine that decides when to save the blackbox.

A *loss* is any sign that this node may be about to be fenced. It is saved immediately. For a minute
afterwards, other notable events are saved too. Only one save is in flight, and a token bucket
limits their rate. Half of the bucket is reserved for losses.
"""

from typing import Final

from unisono._base.ids import MS, SECOND
from unisono._base.log_events import Log, LogEvent
from unisono.blackbox.limits import BLACKBOX_INCIDENT_SECONDS

NEVER: Final = 1 << 63
SAVE_INTERVAL_NS: Final = 2 * SECOND
"""The interval between saves once a burst has emptied the bucket."""
BURST_MAX: Final = 8
FOLLOW_UP_DELAY_NS: Final = 200 * MS
"""How long an event other than a loss waits for those that accompany it."""
RETRY_DELAY_NS: Final = 2 * SECOND
GATHER_NS_MAX: Final = 500 * MS
"""How long a ring change may take before it counts as a loss. A node that can receive but not send
gets a join before its own token timeout, and then logs no failure until it is being fenced.
"""
_LOSSES: Final = frozenset(
    (
        LogEvent.EXCLUDED_BY_PEER,
        LogEvent.FAILED_TO_RECEIVE,
        LogEvent.MEMBER_SILENT,
        LogEvent.NODE_KILLED,
        LogEvent.RESOURCE_FAILED,
        LogEvent.TOKEN_LOST,
    )
)
_RESULTS: Final = (LogEvent.BLACKBOX_DUMPED, LogEvent.BLACKBOX_NOT_DUMPED)


class SaveSchedule:
    """The saves that one daemon owes. All times are monotonic nanoseconds."""

    def __init__(self) -> None:
        self.loss_at = 0
        """The time of the latest loss."""
        self.started_at = NEVER
        """When the save in flight was started, if there is one."""
        self.has_had_peers = False
        self._loss_due = NEVER
        self._follow_up_due = NEVER
        self._gather_due = NEVER
        self._incident_end = NEVER
        self._bucket_full_at = 0
        self._retry_at = 0
        self._leaving: set[str] = set()
        self._is_stopping = False

    @property
    def is_in_incident(self) -> bool:
        """Whether the minute after the latest loss has yet to be saved completely."""
        return min(self._incident_end, self._loss_due) != NEVER

    def on_log(self, entry: Log, now: int) -> None:
        """Process a notable event."""
        if self._is_loss(entry):
            self.on_loss(now)
        elif self._incident_end != NEVER and entry.event not in _RESULTS:
            self._follow_up_due = min(self._follow_up_due, now + FOLLOW_UP_DELAY_NS)
        match entry.event:
            case LogEvent.STATE_ENTERED if self.has_had_peers and entry.text.startswith("gather"):
                self._gather_due = min(self._gather_due, now + GATHER_NS_MAX)
            case LogEvent.NODE_LEAVING:
                self._leaving.add(str(entry.a))
            case LogEvent.VIEW_INSTALLED:
                self._gather_due = NEVER
                self._leaving.clear()
            case LogEvent.MEMBERS_AGREED if not entry.text.startswith("Members[1]"):
                self.has_had_peers = True
            case LogEvent.STOPPING:
                self._is_stopping = True

    def _is_loss(self, entry: Log) -> bool:
        match entry.event:
            case LogEvent.QUORUM_CHANGED:
                return not entry.a
            case LogEvent.VIEW_INSTALLED:
                return not self._leaving.issuperset(entry.text.partition(" left:")[2].split())
            case LogEvent.MEMBER_SILENT if str(entry.a) in self._leaving:
                return False
        return entry.event in _LOSSES

    def on_loss(self, now: int) -> None:
        """Make a save due, unless the daemon is leaving the ring on purpose."""
        if not self._is_stopping:
            self.loss_at = now
            self._loss_due = min(self._loss_due, now)
            self._incident_end = now + BLACKBOX_INCIDENT_SECONDS * SECOND

    def deadline(self) -> int:
        """Return the time at which `start_if_due` must next be called, or NEVER."""
        return min(self._gather_due, self._next_save_at())

    def _next_save_at(self) -> int:
        if self.started_at != NEVER:
            return NEVER
        loss = max(self._loss_due, self._bucket_full_at - (BURST_MAX - 1) * SAVE_INTERVAL_NS)
        follow_up = max(
            min(self._follow_up_due, self._incident_end),
            self._bucket_full_at - (BURST_MAX // 2 - 1) * SAVE_INTERVAL_NS,
        )
        return max(min(loss, follow_up), self._retry_at)

    def start_if_due(self, now: int) -> bool:
        """Return True if the caller must start a save, and later call `on_finished`."""
        if now >= self._gather_due:
            self._gather_due = NEVER
            self.on_loss(now)
        if now < self._next_save_at():
            return False
        self.started_at = now
        self._bucket_full_at = max(self._bucket_full_at, now) + SAVE_INTERVAL_NS
        self._loss_due = self._follow_up_due = NEVER
        if now >= self._incident_end:
            self._incident_end = NEVER
        return True

    def on_finished(self, now: int, *, is_saved: bool) -> None:
        """Process the result of the save in flight. A failed save is retried."""
        self.started_at = NEVER
        if not is_saved:
            self._loss_due = self._retry_at = now + RETRY_DELAY_NS
