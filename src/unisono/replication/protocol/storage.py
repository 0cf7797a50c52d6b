"""The contract between a replica and its store.

A replica describes its writes as transactions. The store makes each one durable atomically, in
order, and verifies everything that it reads back.
"""

from collections.abc import Iterable
from typing import NamedTuple, TypeAlias

from msgspec import Struct

from unisono.replication.levels import DEFAULT_LEVEL
from unisono.replication.protocol.log import LogEntry, Position
from unisono.replication.protocol.snapshot import SnapshotHeader


class Metadata(Struct, frozen=True, array_like=True):
    """The replica's identity and protocol state, written with every transaction.

    It describes the log independently of the entries, so a replica whose entries are damaged still
    knows what it had (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage").
    """

    member: bytes
    copy_of: bytes
    """The ID of the member whose store this one was copied from, or empty."""
    cluster: bytes
    view: int
    """The highest view number that the replica has promised."""
    normal_view: int
    """The last view in which the replica took part."""
    head: Position
    commit: int
    """An index that is known to be committed. Later entries may be committed too."""
    level: int = DEFAULT_LEVEL
    """The format level of the last view in the log, even if that is not committed."""
    release: str = ""
    """The release of the last replica that wrote to the log, for error messages."""


class AppendEntries(NamedTuple):
    """Add consecutive entries, after deleting any from the first one's index onwards."""

    entries: list[LogEntry]


class StageChunk(NamedTuple):
    """Add a chunk to the staged snapshot, which has no effect until it is installed.

    Chunk 0 discards any previously staged chunks.
    """

    number: int
    data: bytes


class InstallSnapshot(NamedTuple):
    """Replace the snapshot with the staged one, and delete the entries that it covers."""

    header: SnapshotHeader
    chunks: int
    """The number of staged chunks, which may be 0."""
    discards_log: bool
    """Whether to delete the later entries too. This also repairs a damaged store."""


Change: TypeAlias = AppendEntries | StageChunk | InstallSnapshot


class Transaction(NamedTuple):
    """Changes that must reach the disk together or not at all."""

    metadata: Metadata
    changes: list[Change]


class Volume(NamedTuple):
    """The file system that holds a store."""

    free_bytes: int
    total_bytes: int
    room_bytes: int
    """How much the store could hold, including what it has written or reserved."""


class Contents(NamedTuple):
    """What a store held when it was opened. The defaults describe a new store.

    The store must keep reporting `is_copy` and `is_rolled_back` until a transaction has been
    written, and `damage` until a snapshot has been installed with `discards_log`.
    """

    metadata: Metadata | None = None
    """None if the store is new or its metadata is damaged."""
    snapshot: SnapshotHeader | None = None
    chunks: Iterable[bytes] = ()
    entries: Iterable[LogEntry] = ()
    """The entries from the snapshot to `metadata.head`."""
    damage: str = ""
    """What failed verification, if anything. The snapshot and entries are then omitted."""
    is_rolled_back: bool = False
    """Whether transactions that were once durable may be missing."""
    is_copy: bool = False
    """Whether the files are copies, which may be stale or may have an original that is in use."""
