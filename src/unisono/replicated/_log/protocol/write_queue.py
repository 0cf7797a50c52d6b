"""The changes that are waiting for the store, interleaved with the chunks of a checkpoint."""

from collections.abc import Iterable, Iterator

from unisono.replicated._log.protocol.log import ENTRY_OVERHEAD_BYTES, Entry
from unisono.replicated._log.protocol.settings import ReplicaSettings
from unisono.replicated._log.protocol.snapshot import SnapshotHeader
from unisono.replicated._log.protocol.storage import (
    AppendEntries,
    Change,
    InstallSnapshot,
    StageChunk,
)


class WriteQueue:
    """The contents of the next transaction. It ignores all changes if there is no store."""

    def __init__(self, settings: ReplicaSettings) -> None:
        self._is_enabled = settings.is_durable
        self._checkpoint_bytes = settings.tuning.checkpoint_bytes
        self.is_dirty = False
        """Whether a transaction is needed, if only for the metadata."""
        self.is_receiving = False
        """Whether a peer's snapshot occupies the staging area, so that no checkpoint may start."""
        self.log_bytes = 0
        """The size of the entries appended since the last snapshot was taken."""
        self.snapshot_bytes = 0
        self._changes: list[Change] = []
        self._queued_bytes = self._writing_bytes = self._staged_bytes = 0
        self._queued_checkpoint_bytes = 0
        self._checkpoint: Iterator[StageChunk | InstallSnapshot] | None = None

    @property
    def backlog_bytes(self) -> int:
        """The size of the changes that are not durable yet."""
        return self._queued_bytes + self._writing_bytes

    @property
    def needs_checkpoint(self) -> bool:
        """Whether the log is large enough to justify rewriting the snapshot."""
        is_due = self._checkpoint_bytes < self.log_bytes > 2 * self.snapshot_bytes
        return is_due and self._checkpoint is None and not self.is_receiving

    @property
    def is_checkpointing(self) -> bool:
        """Whether the next transaction includes part of a checkpoint, which is slow to encode."""
        return self._checkpoint is not None or self.needs_checkpoint

    def append(self, entry: Entry) -> None:
        """Queue an entry."""
        if not self._is_enabled:
            return
        last = self._changes[-1] if self._changes else None
        if type(last) is AppendEntries and last.entries[-1].index + 1 == entry.index:
            last.entries.append(entry)
        else:
            self._changes.append(AppendEntries([entry]))
        size = len(entry.data) + ENTRY_OVERHEAD_BYTES
        self._queued_bytes += size
        self.log_bytes += size
        self.is_dirty = True

    def begin_receiving(self) -> None:
        """Reserve the staging area for a peer's snapshot, abandoning any checkpoint."""
        self.is_receiving, self._checkpoint = True, None

    def stage(self, chunk: StageChunk) -> None:
        """Queue a chunk of a snapshot."""
        if self._is_enabled:
            self._changes.append(chunk)
            self._staged_bytes = len(chunk.data) + (self._staged_bytes if chunk.number else 0)
            self._queued_bytes += len(chunk.data)
            self.is_dirty = True

    def install(self, change: InstallSnapshot) -> None:
        """Queue the installation of the staged snapshot."""
        if self._is_enabled:
            self._changes.append(change)
            self.snapshot_bytes, self._staged_bytes = self._staged_bytes, 0
            if change.discards_log:
                self.log_bytes = 0
            self._checkpoint = None
            self.is_dirty = True

    def replace(self, header: SnapshotHeader, chunks: Iterable[bytes]) -> None:
        """Replace the snapshot and the log in a single transaction."""
        count = 0
        for count, chunk in enumerate(chunks, 1):
            self.stage(StageChunk(count - 1, chunk))
        self.install(InstallSnapshot(header, count, discards_log=True))

    def begin_checkpoint(self, header: SnapshotHeader, chunks: Iterable[bytes]) -> None:
        """Start writing a snapshot of the local state in the background."""
        self._checkpoint = _checkpoint_changes(header, chunks)
        self.log_bytes = 0
        self.is_dirty = True

    def advance_checkpoint(self) -> bool:
        """Queue the next part of the checkpoint. Return False if the transaction has enough."""
        # Write as much of the checkpoint as of the log, or the log could outgrow it.
        if self._checkpoint is None or 2 * self._queued_checkpoint_bytes > self._queued_bytes:
            return False
        change = next(self._checkpoint)
        if isinstance(change, StageChunk):
            self.stage(change)
            self._queued_checkpoint_bytes += len(change.data)
        else:
            self.install(change)
        return True

    def take(self) -> list[Change]:
        """Return the changes for the next transaction."""
        while self._checkpoint is not None and self.advance_checkpoint():
            pass
        self._queued_checkpoint_bytes = 0
        changes, self._changes = self._changes, []
        self._writing_bytes, self._queued_bytes = self._queued_bytes, 0
        self.is_dirty = self._checkpoint is not None
        return changes

    def on_stored(self) -> None:
        """Record that the changes last taken are durable."""
        self._writing_bytes = 0


def _checkpoint_changes(
    header: SnapshotHeader, chunks: Iterable[bytes]
) -> Iterator[StageChunk | InstallSnapshot]:
    count = 0
    for count, chunk in enumerate(chunks, 1):
        yield StageChunk(count - 1, chunk)
    yield InstallSnapshot(header, count, discards_log=False)
