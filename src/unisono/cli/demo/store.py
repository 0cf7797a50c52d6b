"""The replicated key-value store of the default demo, and the data that is written to it.

The items are the lines of a file, or the files in a directory. Each worker keeps a replica of the
`Store`, and publishes its progress as a `Report`.
"""

import sysconfig
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from struct import Struct
from typing import Final

import unisono
from unisono._base.errors import UsageError

CHUNK_BYTES_MAX: Final = 256 * 1024
"""Maximum size of a value. Larger files are split into several items."""
ITEMS_MAX: Final = 1_000_000
SKIPPED_DIRECTORIES: Final = frozenset({"__pycache__", "site-packages", "dist-packages"})
KEY_LENGTH: Final = Struct("<H")
"""Header of an encoded item. The key and the value follow it."""
Item = tuple[bytes, bytes]


class Store:
    """A dictionary that `unisono.replication.replicate` keeps identical on all nodes."""

    def __init__(self, numbers: Mapping[int, int]) -> None:
        """Create an empty store. `numbers` maps node IDs to the numbers that the demo displays."""
        self._numbers = numbers
        self.entries: dict[bytes, bytes] = {}
        self.report = Report()

    def apply(self, operation: bytes) -> None:
        """Store the key-value pair that `operation` encodes."""
        key, value = decode_item(operation)
        self.entries[key] = value

    def snapshot(self) -> Iterator[bytes]:
        """Return one record for each entry."""
        return map(encode_item, self.entries.items())

    def restore(self, records: Iterator[bytes]) -> None:
        """Replace the entries with the snapshot of another replica."""
        self.entries = dict(map(decode_item, records))

    def on_event(self, event: object) -> None:
        """Record membership changes and state transfers in the report."""
        report = self.report
        match event:
            case unisono.Ring(members=nodes):
                report.nodes = sorted(self._numbers[node] for node in nodes)
            case unisono.View(members=members):
                report.members = sorted({self._numbers[member.node_id] for member in members})
                report.view_changed_ns = time.monotonic_ns()
            case unisono.replication.Synced(received_bytes=received_bytes):
                report.synced_ns = time.monotonic_ns()
                report.received_bytes = received_bytes


@dataclass(slots=True)
class Report:
    """The progress of one worker. Times come from the monotonic clock, which all workers share."""

    is_synced: bool = False
    keys: int = 0
    applied: int = 0
    """Index of the last log entry that the replica has applied."""
    order: str = ""
    """Digest of the applied operations, in the order of their application."""
    nodes: Sequence[int] = ()
    """Numbers of the nodes in the ring."""
    members: Sequence[int] = ()
    """Numbers of the nodes that run a replica."""
    view_changed_ns: int = 0
    synced_ns: int = 0
    received_bytes: int = 0
    """Size of the last state transfer."""
    committed: int = 0
    """Number of this worker's writes that have been committed."""
    committed_bytes: int = 0
    has_finished: bool = False
    """Whether the worker has stopped writing after a `finish` command."""
    digest: str = ""
    """Digest of the store, computed in response to a `compare` command."""


def encode_item(item: Item) -> bytes:
    """Encode a key-value pair, for use as an operation or as a snapshot record."""
    key, value = item
    return KEY_LENGTH.pack(len(key)) + key + value


def decode_item(data: bytes) -> Item:
    """Decode a key-value pair that `encode_item` produced."""
    end = KEY_LENGTH.size + KEY_LENGTH.unpack_from(data)[0]
    return data[KEY_LENGTH.size : end], data[end:]


def digest_items(items: Iterable[Item]) -> str:
    """Return a SHA-256 digest of the items that does not depend on their order."""
    digest = sha256()
    for item in sorted(items):
        digest.update(sha256(encode_item(item)).digest())
    return digest.hexdigest()


def read_items(source: Path | None) -> list[Item]:
    """Read `source` and return its content as key-value pairs, in a deterministic order.

    A file yields one item per line and a directory one item per file. If `source` is None, the
    Python standard library is read.

    Raises:
        UsageError: If the source is unreadable, empty or has too many items.
    """
    try:
        items = list(_iter_items(source or Path(sysconfig.get_paths()["stdlib"])))
    except OSError as error:
        raise UsageError(f"cannot read {error.filename}: {error.strerror}") from error
    if not items:
        raise UsageError(f"{source} is empty: specify a non-empty file or directory")
    if len(items) > ITEMS_MAX:
        raise UsageError(f"too many items in {source}: {len(items)} (maximum {ITEMS_MAX})")
    return items


def _iter_items(source: Path) -> Iterator[Item]:
    if not source.is_dir():
        for number, line in enumerate(source.read_bytes().splitlines(keepends=True), 1):
            yield from _split_into_chunks(f"line {number}", line)
        return
    pattern = "*.py" if source == Path(sysconfig.get_paths()["stdlib"]) else "*"
    for path in sorted(source.rglob(pattern)):
        if path.is_file() and not SKIPPED_DIRECTORIES.intersection(path.parts[len(source.parts) :]):
            yield from _split_into_chunks(str(path.relative_to(source)), path.read_bytes())


def _split_into_chunks(name: str, data: bytes) -> Iterator[Item]:
    key = name.encode(errors="surrogateescape")
    if len(data) <= CHUNK_BYTES_MAX:
        yield key, data
        return
    for number, start in enumerate(range(0, len(data), CHUNK_BYTES_MAX)):
        yield key + b"#%d" % number, data[start : start + CHUNK_BYTES_MAX]
