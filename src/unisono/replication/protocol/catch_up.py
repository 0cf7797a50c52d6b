"""How a replica that is behind gets into a view.

A participant fetches the view's log in one transfer. Any other replica fetches committed entries
in rounds while the writers continue, and asks to join once it is close or stops gaining on them.
"""

from collections.abc import Mapping
from typing import Final

from unisono.replication.protocol.configuration import ProcessId
from unisono.replication.protocol.local_state import LocalState
from unisono.replication.protocol.messages import DoViewChange, GetState, StartView
from unisono.replication.protocol.settings import ReplicaSettings
from unisono.replication.protocol.transfer import Fetch, Trailer

STAGNANT_ROUNDS_MAX: Final = 8
"""How many fetches may fail to narrow the gap before a replica joins nevertheless."""
RECENT_ENTRIES: Final = 64
"""How many entries show which replica is busy."""


class CatchUp:
    """The transfers that a replica has needed since it was last in sync."""

    def __init__(self, settings: ReplicaSettings, state: LocalState) -> None:
        self.fetch: Fetch | None = None
        self.join_delay = 0
        """The ticks to wait before asking to join. It grows if the replica keeps dropping out."""
        self._settings = settings
        self._state = state
        self.reset()

    def reset(self) -> None:
        """Discard the progress so far."""
        self.received_bytes = 0
        self.is_done = False
        self.wait_ticks = 0
        self._remaining = 0
        self._stagnant_rounds = 0

    def begin_fetch(
        self,
        transfer: bytes,
        start: StartView,
        reports: Mapping[ProcessId, DoViewChange],
        *,
        is_participant: bool,
    ) -> GetState:
        """Begin a transfer for a view, and return the request to send."""
        state = self._state
        known = () if state.is_damaged else (state.log.head, state.log.position(state.commit))
        until = start.position if is_participant else None
        donor = start.donor if is_participant else _choose_donor(start, reports)
        request = GetState(transfer, donor, known, until, start.record.number)
        # A request to join that is still pending would interrupt this transfer, or another's.
        self.is_done, self.wait_ticks = False, 0
        self.fetch = Fetch(request, state, self._settings)
        return request

    def end_fetch(self) -> None:
        """End the current transfer, whether or not it is complete."""
        self.fetch = None
        self._state.writes.is_receiving = False

    def should_continue(self, trailer: Trailer) -> bool:
        """Return True if another fetch is worthwhile before joining."""
        self._stagnant_rounds += 0 < self._remaining <= trailer.remaining
        self._remaining = trailer.remaining
        return trailer.remaining > 0 and self._stagnant_rounds < STAGNANT_ROUNDS_MAX

    def finish(self) -> None:
        """Stop fetching. The replica asks to join after `wait_ticks`."""
        tuning = self._settings.tuning
        self.is_done, self.wait_ticks = True, self.join_delay
        self.join_delay = min(2 * self.join_delay + tuning.eviction_ticks, tuning.backoff_ticks_max)


def is_busy(state: LocalState, client: bytes) -> bool:
    """Return True if `client` submitted more than three quarters of the recent entries."""
    log = state.log
    recent = log.between(max(log.head.index - RECENT_ENTRIES, log.base.index), log.head.index)
    return 4 * sum(entry.client == client for entry in recent) > 3 * RECENT_ENTRIES


def _choose_donor(start: StartView, reports: Mapping[ProcessId, DoViewChange]) -> ProcessId:
    """Return a source of committed entries, sparing first a busy replica and then the primary."""
    # A voter that missed the last view may itself receive a snapshot, and so retain no entries.
    latest = max((report.normal_view for report in reports.values()), default=0)
    current = [
        each
        for each in start.record.voting_processes
        if each in reports and reports[each].was_participant and reports[each].normal_view == latest
    ]
    busy = {process for process, report in reports.items() if report.is_busy}
    return min((start.donor, *current), key=lambda each: (each in busy, each == start.primary))
