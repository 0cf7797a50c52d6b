"""How a replica that is behind gets into a view.

A participant fetches the view's log in one transfer. Any other replica fetches committed entries
in rounds while the writers continue, and asks to join once it is close or stops gaining on them.
"""

from typing import Final

from unisono.replicated._log.protocol.local_state import LocalState
from unisono.replicated._log.protocol.messages import GetState, StartView
from unisono.replicated._log.protocol.settings import ReplicaSettings
from unisono.replicated._log.protocol.transfer import Fetch, Trailer

STAGNANT_ROUNDS_MAX: Final = 8
"""How many fetches may fail to narrow the gap before a replica joins, pausing the writers."""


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
        self.has_snapshot = False
        self.is_done = False
        self.wait_ticks = 0
        self._remaining = 0
        self._stagnant_rounds = 0

    def begin_fetch(self, transfer: bytes, start: StartView, *, is_participant: bool) -> GetState:
        """Begin a transfer from the view's donor, and return the request to send."""
        state = self._state
        known = () if state.is_damaged else (state.log.head, state.log.position(state.commit))
        until = start.position if is_participant else None
        request = GetState(transfer, start.donor, known, until, start.record.number)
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
