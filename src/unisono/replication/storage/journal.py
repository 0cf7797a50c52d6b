"""The journal, which makes a small append durable with one system call.

It holds the transactions that follow the database's last one. The database's next transaction
takes over their entries, and the journal starts again at its beginning. Overwriting allocated
blocks spares the file system a commit of its own, and each record starts a block, so that a torn
write cannot reach an earlier one.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from struct import Struct as Layout
from typing import Final

from msgspec import DecodeError, msgpack

from unisono._base.limits import KIB, MIB
from unisono._os.linux.files import FULL_SYNC, sync_directory, sync_file
from unisono.replication.protocol.log import LogEntry, Position, follows
from unisono.replication.storage.records import STORE_ID_BYTES, Manifest, find_latest

BLOCK_BYTES: Final = 4 * KIB
JOURNAL_BYTES: Final = MIB
"""The maximum size of the file. It bounds the work of the transaction that empties it."""
DATA_BYTES_MAX: Final = 128 * KIB
"""The size of the entries above which writing them twice costs more than the database does."""
_GROWTH_BYTES: Final = 64 * KIB
_FLAGS: Final = os.O_WRONLY | os.O_NOFOLLOW  # root may be working in another user's directory
_HEADER: Final = Layout(f"<{STORE_ID_BYTES}sII")
"""The store's ID, and the lengths of the sealed manifest and of the body that follow.

Clients cannot know the ID, so the remains of their values are never mistaken for a record.
"""
_decode_body: Final = msgpack.Decoder(tuple[Position, list[LogEntry]]).decode


class JournalWriter:
    """An open journal."""

    def __init__(self, path: Path, store_id: bytes, entries: list[LogEntry]) -> None:
        """Open or create the file. It counts as full until `restart` is called."""
        self.entries = entries
        """The entries that are in the journal but not in the database."""
        self._path = path
        self._store_id = store_id
        self._offset = JOURNAL_BYTES
        self._size = 0
        os.close(os.open(path, _FLAGS | os.O_CREAT, 0o600))
        sync_directory(path.parent)
        self._descriptor = os.open(path, _FLAGS | os.O_DSYNC)
        self._needs_sync = FULL_SYNC is not None

    def append(self, sealed: bytes, previous: Position, entries: list[LogEntry]) -> bool:
        """Durably add a manifest and the entries after `previous`. Return False if they do not fit.

        After False or OSError, the next transaction must go to the database. It then has the same
        sequence number, and so supersedes whatever has been written here.
        """
        start, self._offset = self._offset, JOURNAL_BYTES
        size = 0
        for entry in entries:
            size += len(entry.data)
        if size > DATA_BYTES_MAX:
            return False
        body = msgpack.encode((previous, entries))
        record = _HEADER.pack(self._store_id, len(sealed), len(body)) + sealed + body
        end = start + len(record)
        if end > JOURNAL_BYTES:
            return False
        if end > self._size:
            self._size = end + -end % _GROWTH_BYTES
            record = record.ljust(self._size - start, b"\0")
        if os.pwrite(self._descriptor, record, start) < end - start:
            return False
        if self._needs_sync:
            sync_file(self._descriptor)
        self._offset = end + -end % BLOCK_BYTES
        self.entries += entries
        return True

    def restart(self) -> None:
        """Reuse the file, now that its entries are durable in the database."""
        self.entries, self._offset = [], 0

    def truncate(self) -> None:
        """Release the file's space after `restart`."""
        os.ftruncate(self._descriptor, 0)
        self._size = 0

    def disable_fsync(self) -> None:
        """Stop flushing records to the disk."""
        previous, self._descriptor = self._descriptor, os.open(self._path, _FLAGS)
        os.close(previous)
        self._needs_sync = False

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)


class JournalImage:
    """The contents of a journal, which are empty if there is no file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            with path.open("rb") as file:
                self._data = file.read(JOURNAL_BYTES)
        except FileNotFoundError:
            self._data = b""

    def transactions(self, store_id: bytes) -> Iterator[tuple[Manifest, list[LogEntry]]]:
        """Yield the intact, consecutive transactions at the start of the journal."""
        offset, sequence = 0, None
        while record := self._read_record(offset, store_id):
            manifest, body, offset = record
            entries = _verify(manifest, body)
            if entries is None or sequence not in {None, manifest.sequence}:
                return
            yield manifest, entries
            sequence = manifest.sequence + 1

    def durable_sequence(self, store_id: bytes) -> int:
        """Return the last transaction that must have been durable, since a later one was begun."""
        offsets = range(0, len(self._data), BLOCK_BYTES)
        records = (self._read_record(offset, store_id) for offset in offsets)
        return max((record[0].sequence - 1 for record in records if record), default=0)

    def _read_record(self, offset: int, store_id: bytes) -> tuple[Manifest, bytes, int] | None:
        """Return a record's manifest, its unverified body and the offset of the next record."""
        data, start = self._data, offset + _HEADER.size
        if start > len(data) or not data.startswith(store_id, offset):
            return None
        _, manifest_bytes, body_bytes = _HEADER.unpack_from(data, offset)
        body, end = start + manifest_bytes, start + manifest_bytes + body_bytes
        manifest = find_latest([data[start:body]], self._path)
        return None if manifest is None else (manifest, data[body:end], end + -end % BLOCK_BYTES)


def _verify(manifest: Manifest, body: bytes) -> list[LogEntry] | None:
    """Return a record's entries if their hash chain ends at the manifest's position."""
    try:
        head, entries = _decode_body(body)
    except DecodeError:
        return None
    for entry in entries:
        if not follows(entry, head):
            return None
        head = entry.position
    return entries if manifest.metadata and manifest.metadata.head == head else None
