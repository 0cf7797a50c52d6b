"""A store in memory that honours the contract of `protocol.storage`, and its faults."""

from collections import deque
from random import Random
from typing import Final, NamedTuple

from tests.simulation.replication.plan import Action
from unisono.replication.protocol.configuration import Configuration, Voter
from unisono.replication.protocol.log import ORIGIN, LogEntry, ViewRecord, make_entry
from unisono.replication.protocol.messages import MEMBER_ID_BYTES
from unisono.replication.protocol.storage import (
    AppendEntries,
    Change,
    Contents,
    Metadata,
    SnapshotHeader,
    StageChunk,
    Transaction,
)

TORN_TRANSACTIONS_MAX: Final = 6


class _Image(NamedTuple):
    """The contents of a disk at one moment."""

    metadata: Metadata | None = None
    snapshot: SnapshotHeader | None = None
    chunks: tuple[bytes, ...] = ()
    entries: tuple[LogEntry, ...] = ()
    damage: str = ""
    is_rolled_back: bool = False
    is_copy: bool = False
    staged: tuple[bytes, ...] = ()


class Disk:
    """The store of one host. It asserts that every transaction leaves a consistent log."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._image = self._copy = _Image()
        self._earlier: deque[_Image] = deque(maxlen=TORN_TRANSACTIONS_MAX)

    def read(self) -> Contents:
        """Return what a member finds when it opens the store."""
        image = self._image
        contents = Contents(*image[:-1])
        return contents._replace(snapshot=None, chunks=(), entries=()) if image.damage else contents

    def write(self, transaction: Transaction) -> None:
        """Apply a transaction atomically."""
        self._earlier.append(self._image)
        metadata = transaction.metadata
        image = self._image._replace(metadata=metadata, is_rolled_back=False, is_copy=False)
        for change in transaction.changes:
            image = _apply(image, change)
        if not image.damage:
            base = image.snapshot.position if image.snapshot else ORIGIN
            head = image.entries[-1].position if image.entries else base
            assert head == metadata.head, f"stored log ends at {head}, not {metadata.head}"
            assert len(image.entries) == head.index - base.index, "stored log has a gap"
        self._image = image

    def copy_from(self, other: "Disk", *, is_detectable: bool) -> None:
        """Take another host's store, as files or as an image of the whole disk."""
        self._image = other._image._replace(is_copy=is_detectable)

    def alter(self, action: Action) -> None:
        """Copy, damage or replace the store."""
        image, random = self._image, self._random
        match action:
            case Action.COPY_DISK:
                self._copy = image
                return
            case Action.WIPE:
                self._image = _Image()
            case Action.FLIP_BIT if image.metadata:
                metadata = image.metadata if random.random() < 0.75 else None
                self._image = image._replace(metadata=metadata, damage="checksum mismatch")
            case Action.TEAR if self._earlier:
                earlier = random.choice(self._earlier)
                self._image = earlier._replace(
                    is_rolled_back=True, damage=image.damage or earlier.damage
                )
            case Action.USE_STALE_COPY:
                self._image = self._copy._replace(is_copy=True)
            case Action.REVERT_DISK:
                self._image = self._copy
            case Action.USE_FOREIGN_DISK:
                self._image = _Image()
                self.write(make_foreign_log(random))
            case _:
                pass
        self._earlier.clear()


def _apply(image: _Image, change: Change) -> _Image:
    if isinstance(change, AppendEntries):
        kept = [entry for entry in image.entries if entry.index < change.entries[0].index]
        return image._replace(entries=(*kept, *change.entries))
    if isinstance(change, StageChunk):
        staged = image.staged if change.number else ()
        assert change.number == len(staged), f"chunk {change.number} follows {len(staged)} chunks"
        return image._replace(staged=(*staged, change.data))
    chunks = image.staged if change.chunks else ()
    assert change.chunks == len(chunks), f"installing {change.chunks} of {len(chunks)} chunks"
    image = image._replace(snapshot=change.header, chunks=chunks, staged=())
    if change.discards_log:
        return image._replace(entries=(), damage="")
    index = change.header.position.index
    return image._replace(entries=tuple(entry for entry in image.entries if entry.index > index))


def make_foreign_log(random: Random) -> Transaction:
    """Return the store of a member of another cluster, whose log may well look more recent."""
    cluster, view = random.randbytes(MEMBER_ID_BYTES), random.choice((1, 30, 5_000))
    voters = tuple(Voter(random.randbytes(MEMBER_ID_BYTES), name) for name in "123")
    configuration = Configuration(cluster, voters, 3, 3, is_durable=True, token_base=0)
    entries = [ViewRecord(view, configuration, (), (), is_forced=True).to_entry(ORIGIN)]
    for number in range(random.choice((0, 300))):
        entries.append(make_entry(entries[-1].position, b"stranger", number, (1, 1), b""))
    head = entries[-1].position
    metadata = Metadata(voters[0].id, b"", cluster, view, view, head, head.index)
    return Transaction(metadata, [AppendEntries(entries)])
