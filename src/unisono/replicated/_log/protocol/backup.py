"""A backup's part in normal operation (Viewstamped Replication, section 4.1)."""

from unisono.replicated._log.protocol.active_view import ActiveView
from unisono.replicated._log.protocol.configuration import ProcessId
from unisono.replicated._log.protocol.local_state import LocalState
from unisono.replicated._log.protocol.log import ENTRY_OVERHEAD_BYTES, follows
from unisono.replicated._log.protocol.messages import (
    Addressed,
    CheckView,
    Prepare,
    PrepareOk,
    encode_message,
)


class Backup:
    """Keeps the local log a prefix of the primary's, and acknowledges what it has stored."""

    needs_tick = False

    def __init__(
        self, view: ActiveView, state: LocalState, window_bytes: int, me: ProcessId
    ) -> None:
        self._view = view
        self._state = state
        self._unreported_bytes_max = 0 if view.needs_all else window_bytes // 8
        self._me = me
        self._received_bytes = self._reported_bytes = 0
        self._reported_stored = view.first_index
        self.silent_ticks = 0
        """How long this replica has waited without hearing from the primary."""

    def on_prepare(self, message: Prepare) -> bool:
        """Append the primary's entries. Return False if they do not continue the log."""
        view, state, log = self._view, self._state, self._state.log
        self.silent_ticks = 0
        for entry in message.entries:
            if entry.index > log.head.index:
                if not (entry.client and follows(entry, log.head)):
                    return False
                state.append(entry)
                self._received_bytes += len(entry.data) + ENTRY_OVERHEAD_BYTES
        head = log.head.index
        if message.commit > view.commit_index:
            view.on_committed(min(message.commit, head))
        view.on_stored(view.primary, min(message.stored, head))
        if not view.is_durable:
            view.on_stored(self._me, head)
        return True

    def send(self, outbox: list[Addressed]) -> None:
        """Add an acknowledgement if it can commit entries, or is needed to keep the window open."""
        view = self._view
        stored = view.stored.get(self._me, 0)
        unreported_bytes = self._received_bytes - self._reported_bytes
        if stored > self._reported_stored or unreported_bytes > self._unreported_bytes_max:
            self._reported_stored, self._reported_bytes = stored, self._received_bytes
            message = PrepareOk(view.id, self._state.log.head.index, self._received_bytes, stored)
            outbox.append(((view.primary,), encode_message(message), True))

    def tick(self, outbox: list[Addressed], *, is_waiting: bool) -> set[ProcessId]:
        """Return the primary if it has been awaited and silent for a whole tick."""
        self.silent_ticks = self.silent_ticks + 1 if is_waiting else 0
        if self.silent_ticks <= 1:
            return set()
        # It may itself be waiting for others, so give it something that it can answer.
        outbox.append(((self._view.primary,), encode_message(CheckView(self._view.id, 0)), False))
        return {self._view.primary}
