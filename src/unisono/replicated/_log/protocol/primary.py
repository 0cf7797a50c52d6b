"""The primary's part in normal operation (Viewstamped Replication, section 4.1).

The primary sends entries while it stores them (Ongaro, "Consensus: Bridging Theory and Practice",
section 10.2.1), and tells the backups how far it has stored. With up to three voters, a voting
backup and the primary are a majority, so that backup commits without another round trip.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from unisono.replicated._log.protocol.active_view import ActiveView
from unisono.replicated._log.protocol.client import OPERATION_BYTES_MAX
from unisono.replicated._log.protocol.configuration import ProcessId
from unisono.replicated._log.protocol.local_state import LocalState
from unisono.replicated._log.protocol.log import ENTRY_OVERHEAD_BYTES, Entry, make_entry
from unisono.replicated._log.protocol.messages import (
    BATCH_BYTES,
    Addressed,
    CheckView,
    Prepare,
    PrepareOk,
    Request,
    encode_message,
)

_PAIR: Final = 2


@dataclass(slots=True)
class _Progress:
    """What the primary knows about one backup."""

    commits_by_itself: bool
    told_stored: int
    told_commit: int
    needed: int = 0
    """The highest index whose commit the backup is known to be waiting for."""
    received_bytes: int = 0
    has_answered: bool = False
    """Whether it has acknowledged anything since the last tick."""


class Primary:
    """Orders the requests of a view and keeps its backups informed."""

    def __init__(self, view: ActiveView, state: LocalState, window_bytes: int) -> None:
        self._view = view
        self._state = state
        self._window_bytes = window_bytes
        first, is_pair = view.first_index, view.quorum_size == _PAIR and not view.needs_all
        self._progress = {
            process: _Progress(is_pair and process in view.voters, first, first)
            for process in view.participants
            if process != view.primary
        }
        self._backups = tuple(self._progress)
        self._may_trail_backups = is_pair
        self._queue: deque[tuple[ProcessId, int, bytes]] = deque()
        self._queued_bytes = self._sent_bytes = self._awaited_at_tick = 0
        self._queued_bytes_max = len(view.participants) * (window_bytes + 2 * OPERATION_BYTES_MAX)

    def on_request(self, request: Request, sender: ProcessId) -> bool:
        """Queue operations. Return False if the participants have overrun their windows."""
        if self._queued_bytes > self._queued_bytes_max:
            return False
        for number, data in enumerate(request.operations, request.number):
            self._queue.append((sender, number, data))
            self._queued_bytes += len(data) + ENTRY_OVERHEAD_BYTES
        return True

    def on_prepare_ok(self, message: PrepareOk, sender: ProcessId) -> None:
        """Count a backup's acknowledgement."""
        if progress := self._progress.get(sender):
            progress.received_bytes = max(progress.received_bytes, message.received_bytes)
            progress.has_answered = True
            received = min(message.received, self._state.log.head.index)
            self._view.on_received(sender, received)
            self._view.on_stored(sender, min(message.stored, received))

    def choose_read_index(self, reader: ProcessId) -> int:
        """Return an index that covers everything that any participant has committed."""
        view = self._view
        index = view.commit_index
        if self._may_trail_backups:
            index = max(index, view.stored[view.primary])
        if progress := self._progress.get(reader):
            progress.needed = max(progress.needed, index)
        return index

    def send(self, outbox: list[Addressed]) -> None:
        """Order the queued operations that the window allows, and add the messages that are due."""
        view = self._view
        while self._queue and (entries := self._order()):
            self._prepare(self._backups, entries, outbox)
        stored, commit = view.stored[view.primary], view.commit_index
        uninformed = []
        for process, each in self._progress.items():
            if not each.commits_by_itself:
                is_due = commit > each.told_commit
            elif max(stored, commit) > max(each.told_stored, each.told_commit):
                is_due = True
            elif not view.is_durable:
                is_due = False
            else:  # it will commit as soon as it has stored, which may take too long
                acknowledged = view.stored[process]
                known = max(acknowledged, each.told_commit)
                is_due = commit > known and (each.needed > known or acknowledged < known)
            if is_due:
                uninformed.append(process)
        if uninformed:
            self._prepare(tuple(uninformed), [], outbox)

    def _order(self) -> list[Entry]:
        view, state, queue = self._view, self._state, self._queue
        start = self._sent_bytes
        end = start + BATCH_BYTES
        for each in self._progress.values():
            end = min(end, each.received_bytes + self._window_bytes)
        entries = []
        while queue and self._sent_bytes < end:
            sender, number, data = queue.popleft()
            client = view.participants[sender].client
            entry = make_entry(state.log.head, client, number, sender, data)
            state.append(entry)
            entries.append(entry)
            self._sent_bytes += len(data) + ENTRY_OVERHEAD_BYTES
            if progress := self._progress.get(sender):
                progress.needed = entry.index
        self._queued_bytes -= self._sent_bytes - start
        view.on_received(view.primary, state.log.head.index)
        if not view.is_durable:
            view.on_stored(view.primary, state.log.head.index)
        return entries

    def _prepare(
        self, backups: tuple[ProcessId, ...], entries: list[Entry], outbox: list[Addressed]
    ) -> None:
        view = self._view
        stored, commit = view.stored[view.primary], view.commit_index
        for process in backups:
            progress = self._progress[process]
            progress.told_stored, progress.told_commit = stored, commit
        if backups:
            message = Prepare(view.id, entries, stored, commit)
            outbox.append((backups, encode_message(message), not entries))

    @property
    def needs_tick(self) -> bool:
        """Whether operations are queued, or a backup may not know of a commit."""
        view = self._view
        if self._queue or not view.is_durable:
            return bool(self._queue)
        return any(
            each.commits_by_itself
            and view.commit_index > max(each.told_commit, view.stored[process])
            for process, each in self._progress.items()
        )

    def tick(self, outbox: list[Addressed]) -> set[ProcessId]:
        """Return the backups that have been silent since the last tick and may hold others up.

        If nothing has committed since then, ask them for an answer, which reveals any lost report.
        """
        commit = self._view.commit_index
        awaited = commit + 1 if self._queue or commit < self._state.log.head.index else 0
        if awaited and awaited == self._awaited_at_tick and self._backups:
            outbox.append((self._backups, encode_message(CheckView(self._view.id, 0)), False))
        self._awaited_at_tick = awaited
        silent, lag_bytes_max = set(), 0 if self._view.needs_all else self._window_bytes // 4
        for process, each in self._progress.items():
            is_behind = self._sent_bytes - each.received_bytes > lag_bytes_max
            if is_behind and not each.has_answered:
                silent.add(process)
            each.has_answered, each.needed = False, max(each.needed, commit)
        return silent
