"""A trivial in-memory store, and helpers that compare real stores with it."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from unisono.replication.protocol.configuration import Configuration, Voter
from unisono.replication.protocol.log import ORIGIN, LogEntry, Position, ViewRecord, make_entry
from unisono.replication.protocol.storage import (
    AppendEntries,
    Change,
    Contents,
    InstallSnapshot,
    Metadata,
    SnapshotHeader,
    StageChunk,
    Transaction,
)
from unisono.replication.storage.layout import LogFiles
from unisono.replication.storage.log_store import LogStore

NAME = b"log"
MEMBER = b"m" * 16
CONFIGURATION = Configuration(b"c" * 16, (Voter(MEMBER, "one"),), 1, 1, True, 1_000)


@contextmanager
def directory_in_memory() -> Iterator[Path]:
    """Yield a temporary directory in which thousands of fsyncs take no time."""
    with TemporaryDirectory(dir="/dev/shm") as name:
        yield Path(name)


class Model:
    """Records changes for a transaction, and applies them to plain lists."""

    def __init__(self) -> None:
        self.metadata: Metadata | None = None
        self.snapshot: SnapshotHeader | None = None
        self.chunks: list[bytes] = []
        self.entries: list[LogEntry] = []
        self.staged: list[bytes] = []
        self._changes: list[Change] = []

    @property
    def positions(self) -> list[Position]:
        base = self.snapshot.position if self.snapshot else ORIGIN
        return [base, *(entry.position for entry in self.entries)]

    @property
    def contents(self) -> Contents:
        return Contents(self.metadata, self.snapshot, [*self.chunks], [*self.entries])

    def start_view(self) -> None:
        entry = ViewRecord(1, CONFIGURATION, (), (), True).to_entry(self.positions[-1])
        self.entries.append(entry)
        self._changes.append(AppendEntries([entry]))

    def append(self, *operations: bytes, replacing: int = 0) -> None:
        del self.entries[max(len(self.entries) - replacing, 0) :]
        for data in operations:
            self.entries.append(make_entry(self.positions[-1], b"client", 1, (1, 2), data))
        self._changes.append(AppendEntries(self.entries[-len(operations) :]))

    def stage(self, *chunks: bytes, restart: bool = False) -> None:
        if restart:
            self.staged = []
        for chunk in chunks:
            self._changes.append(StageChunk(len(self.staged), chunk))
            self.staged.append(chunk)

    def checkpoint(self, keeping: int = 0) -> None:
        covered = max(len(self.entries) - keeping, 0)
        if self.positions[covered] != ORIGIN:
            self._install(self.positions[covered], discards_log=False)
            del self.entries[:covered]

    def receive_snapshot(self, index: int) -> None:
        self._install(Position(index, b"received"), discards_log=True)
        self.entries = []

    def _install(self, position: Position, *, discards_log: bool) -> None:
        self.snapshot = SnapshotHeader(position, 1, CONFIGURATION, {})
        self.chunks, self.staged = self.staged, []
        self._changes.append(InstallSnapshot(self.snapshot, len(self.chunks), discards_log))

    def take(self) -> Transaction:
        head, view = self.positions[-1], self.metadata.view + 1 if self.metadata else 1
        self.metadata = Metadata(MEMBER, b"", CONFIGURATION.cluster, view, 1, head, head.index)
        changes, self._changes = self._changes, []
        return Transaction(self.metadata, changes)


def with_lists(contents: Contents) -> Contents:
    return contents._replace(chunks=[*contents.chunks], entries=[*contents.entries])


@contextmanager
def opened(directory: Path) -> Iterator[LogStore]:
    with closing(LogStore(LogFiles(directory), NAME)) as store:
        store.open()
        yield store


def load(directory: Path) -> Contents:
    with closing(LogStore(LogFiles(directory), NAME)) as store:
        return with_lists(store.open())


def fill(store: LogStore) -> Model:
    """Write a snapshot and several batches of entries."""
    model = Model()
    model.start_view()
    model.append(b"covered", b"kept")
    model.stage(b"first chunk", b"other chunk", b"large chunk" * 500)
    model.checkpoint(keeping=1)
    store.write(model.take())
    for number in range(4):
        model.append(b"balance=%d000" % number, b"padding" * 200)
        store.write(model.take())
    return model


def create(directory: Path) -> Model:
    with opened(directory) as store:
        return fill(store)


def read_files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.is_file()}


def overwrite_files(directory: Path, files: dict[str, bytes]) -> None:
    """Make these the only files. Existing ones keep their inodes, so they are not copies."""
    for path in directory.iterdir():
        if path.is_file() and path.name not in files:
            path.unlink()
    for name, data in files.items():
        (directory / name).touch()
        with (directory / name).open("r+b") as file:
            file.write(data)
            file.truncate()


def create_crashed(directory: Path) -> Model:
    """Leave the files as a killed process would, with transactions in the WAL and the journal."""
    with opened(directory) as store:
        model = fill(store)
        files = read_files(directory)
    overwrite_files(directory, files)
    return model


def flip(data: bytes, offset: int, bit: int = 0) -> bytes:
    return data[:offset] + bytes([data[offset] ^ 1 << bit]) + data[offset + 1 :]


def replace_in(path: Path, old: bytes, new: bytes, count: int = -1) -> None:
    data = path.read_bytes()
    assert old in data
    path.write_bytes(data.replace(old, new, count))
