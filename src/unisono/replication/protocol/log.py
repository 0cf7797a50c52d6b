"""Log entries and the part of the log that is kept in memory.

Entries form a hash chain, so two logs that share a `Position` are identical up to it.
"""

from hashlib import blake2b
from itertools import islice
from operator import attrgetter
from struct import Struct as Layout
from struct import error as LayoutError
from typing import Final, NamedTuple
from zlib import crc32

from msgspec import Struct, msgpack

from unisono.replication.protocol.configuration import Configuration, ProcessId

DIGEST_BYTES: Final = 8
ENTRY_OVERHEAD_BYTES: Final = 200
"""The approximate memory that an entry occupies besides its data."""
TRIM_ENTRIES_MAX: Final = 4_096
"""The number of entries that are freed at a time, which takes about 2 ms.

It must exceed the number that are executed at a time, or the log could grow without bound.
"""
_HASHED_FIELDS: Final = Layout("<QIII")
_DATA: Final = attrgetter("data")


class Position(Struct, frozen=True, order=True, array_like=True, gc=False):
    """A log index and the digest of all entries up to and including it."""

    index: int
    digest: bytes


ORIGIN: Final = Position(0, bytes(DIGEST_BYTES))
"""The position of an empty log."""


class LogEntry(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A client's operation, or the record that starts a view.

    The garbage collector does not track entries. A log can hold half a million, and visiting them
    would make each full collection of the application several times longer.
    """

    index: int
    digest: bytes
    client: bytes
    """The ID of the client that submitted the operation, or empty for a view record."""
    number: int
    """The client's request number, or the view number."""
    sender: ProcessId
    data: bytes

    @property
    def position(self) -> Position:
        """The position of a log that ends with this entry."""
        return Position(self.index, self.digest)


def make_entry(
    previous: Position | LogEntry, client: bytes, number: int, sender: ProcessId, data: bytes
) -> LogEntry:
    """Create the entry that follows `previous`."""
    hashed = previous.digest + client + _HASHED_FIELDS.pack(number, *sender, crc32(data))
    digest = blake2b(hashed, digest_size=DIGEST_BYTES).digest()
    return LogEntry(previous.index + 1, digest, client, number, sender, data)


def follows(entry: LogEntry, previous: Position | LogEntry) -> bool:
    """Return True if `entry` is intact and directly follows `previous`."""
    try:
        return make_entry(previous, entry.client, entry.number, entry.sender, entry.data) == entry
    except LayoutError:  # a field is out of range
        return False


class Participant(NamedTuple):
    """A replica that takes part in a view, whether or not it is a voter."""

    process: ProcessId
    client: bytes
    """The ID under which it submits operations. It is new each time the replica starts."""
    member: bytes
    name: str
    was_behind: bool
    """Whether it needed a state transfer to join this view."""


class ViewRecord(Struct, frozen=True, array_like=True):
    """The first entry of each view."""

    number: int
    configuration: Configuration
    participants: tuple[Participant, ...]
    lagging: tuple[ProcessId, ...]
    """The processes that are in the group but are unresponsive or still catching up."""
    is_forced: bool
    """Whether the configuration replaces its predecessors without a majority of their voters."""
    outgoing: tuple[Configuration, ...] = ()
    """The configurations that a forced view also needs until this record commits: the unanimous
    one of a bootstrap, or the earlier ones of an interrupted reconfiguration with their places
    refilled. Their voters could otherwise carry on alone."""

    @property
    def voting_processes(self) -> tuple[ProcessId, ...]:
        """The participants that are voters in this view."""
        voters = self.configuration.current_ids
        return tuple(each.process for each in self.participants if each.member in voters)

    def to_entry(self, previous: Position) -> LogEntry:
        """Return the log entry for this record."""
        return make_entry(previous, b"", self.number, (0, 0), msgpack.encode(self))


decode_view_record: Final = msgpack.Decoder(ViewRecord).decode


class Log:
    """The most recent entries. Older ones are covered by the state machine's snapshot."""

    def __init__(self, base: Position = ORIGIN) -> None:
        self.base = base
        """The position just before the first retained entry."""
        self.head = base
        """The position of the last entry."""
        self.size = 0
        """The approximate memory used by the retained entries, in bytes."""
        self._entries: list[LogEntry] = []

    def __getitem__(self, index: int) -> LogEntry:
        assert index > self.base.index
        return self._entries[index - self.base.index - 1]

    def position(self, index: int) -> Position:
        """Return the position at `index`, which must be between `base` and `head`."""
        return self.base if index == self.base.index else self[index].position

    def contains(self, position: Position) -> bool:
        """Return True if this log is known to begin with the log that ends at `position`."""
        is_retained = self.base.index <= position.index <= self.head.index
        return is_retained and self.position(position.index) == position

    def between(self, after: int, until: int) -> list[LogEntry]:
        """Return the entries with `after < index <= until`."""
        return self._entries[after - self.base.index : until - self.base.index]

    def append(self, *entries: LogEntry) -> int:
        """Add consecutive entries, replacing any from their start onwards. Return their size."""
        assert self.base.index < entries[0].index <= self.head.index + 1
        for _ in range(entries[0].index, self.head.index + 1):
            self.size -= len(self._entries.pop().data) + ENTRY_OVERHEAD_BYTES
        self._entries += entries
        self.head = Position(entries[-1].index, entries[-1].digest)
        size = sum(map(len, map(_DATA, entries))) + len(entries) * ENTRY_OVERHEAD_BYTES
        self.size += size
        return size

    def trim(self, size: int, until: int) -> None:
        """Discard the oldest entries, up to index `until`, until at most `size` bytes remain.

        One call discards at most `TRIM_ENTRIES_MAX`, so that it does not block the event loop.
        """
        count = 0
        for entry in islice(self._entries, TRIM_ENTRIES_MAX):
            if self.size <= size or entry.index > until:
                break
            self.size -= len(entry.data) + ENTRY_OVERHEAD_BYTES
            count += 1
        self.base = self.position(self.base.index + count)
        del self._entries[:count]
