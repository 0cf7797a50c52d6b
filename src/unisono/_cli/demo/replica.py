"""One replica of the demonstration: its state, who writes to it, and what it has seen."""

import asyncio
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from struct import Struct
from typing import Final

import unisono
from unisono._cli.demo.source import Item

GROUP: Final = "unisono-demo"
KEY_LAYOUT: Final = Struct("<H")
"""Length of the key; then key and value."""
BATCH_ITEMS: Final = 64
"""Committed in one call; many calls at once are fastest."""


def encode_item(item: Item) -> bytes:
    """The operation that gives a key its value; also the record of a snapshot."""
    key, value = item
    return KEY_LAYOUT.pack(len(key)) + key + value


def decode_item(data: bytes) -> Item:
    """The reverse."""
    end = KEY_LAYOUT.size + KEY_LAYOUT.unpack_from(data)[0]
    return data[KEY_LAYOUT.size : end], data[end:]


def digest_items(items: Iterable[Item]) -> str:
    """SHA-256 of keys and values, independent of the order in which they came."""
    total = sha256()
    for item in sorted(items):
        total.update(sha256(encode_item(item)).digest())
    return total.hexdigest()


@dataclass(slots=True)
class Report:
    """What a replica says of itself; moments in monotonic nanoseconds, alike in all processes."""

    is_synced: bool = False
    keys: int = 0
    applied: int = 0
    """Messages that are in the state."""
    order: str = ""
    """Digest of which these are, in their order."""
    nodes: Sequence[int] = ()
    """Of the ring."""
    members: Sequence[int] = ()
    """Nodes of all replicas, since `viewed_at`."""
    viewed_at: int = 0
    synced_at: int = 0
    received_bytes: int = 0
    confirmed: int = 0
    """Messages of its writer that cannot get lost any more."""
    confirmed_bytes: int = 0
    has_finished: bool = False
    """Whether the writer has written all items to the end, as it was told."""
    digest: str = ""
    """Of the whole state, then."""


class Replica:
    """A dictionary that is replicated, and what it has seen of the others."""

    def __init__(self, items: Sequence[Item]) -> None:
        self._items = items
        self._entries: dict[bytes, bytes] = {}
        self._end = asyncio.Event()
        self._report = Report()

    def apply(self, operation: bytes) -> None:
        """A key has a value from here on."""
        key, value = decode_item(operation)
        self._entries[key] = value

    def snapshot(self) -> Iterator[bytes]:
        """All keys and values."""
        return map(encode_item, self._entries.items())

    def restore(self, records: Iterator[bytes]) -> None:
        """Take those of another replica."""
        self._entries = dict(map(decode_item, records))

    def watch(self, event: object) -> None:
        """Remember what happens."""
        report = self._report
        match event:
            case unisono.Ring(members=nodes):
                report.nodes = nodes
            case unisono.View(members=members):
                report.members = sorted({member.node_id for member in members})
                report.viewed_at = time.monotonic_ns()
            case unisono.Synced(received_bytes=received_bytes):
                report.synced_at = time.monotonic_ns()
                report.received_bytes = received_bytes

    def report(self, copy: unisono.Replica) -> Report:
        """How things stand."""
        report = self._report
        report.is_synced, report.keys = copy.is_synced, len(self._entries)
        report.applied, report.order = copy.count, copy.order
        return report

    async def write(self, copy: unisono.Replica) -> None:
        """Write the items again and again until `finish`, the last time to their end."""
        operations = [encode_item(item) for item in self._items]
        starts = range(0, len(operations), BATCH_ITEMS)
        batches = [operations[start : start + BATCH_ITEMS] for start in starts]
        is_first = True
        while batches and (is_first or not self._end.is_set()):
            await asyncio.gather(*(self._commit(copy, batch) for batch in batches))
            is_first = False
        self._report.has_finished = True

    def finish(self) -> None:
        """Let the writer come to an end."""
        self._end.set()

    def compare(self) -> None:
        """Put the digest of the present state into the report."""
        self._report.digest = digest_items(self._entries.items())

    async def _commit(self, copy: unisono.Replica, batch: Sequence[bytes]) -> None:
        await copy.commit(*batch)
        self._report.confirmed += len(batch)
        self._report.confirmed_bytes += sum(map(len, batch))
