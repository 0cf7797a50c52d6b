"""The snapshot format, which is the same on disk and in a state transfer.

A snapshot is a header and a sequence of records that only the state machine understands. They
are length-prefixed and then cut into chunks of bounded size.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from msgspec import Struct

from unisono._base.errors import WireError
from unisono._base.limits import MIB
from unisono.replicated._log.protocol.configuration import Configuration
from unisono.replicated._log.protocol.log import Position

RECORD_BYTES_MAX: Final = 2_048 * MIB
_LENGTH_BYTES: Final = 4


class Session(NamedTuple):
    """A row of the client table, which makes retried requests take effect once."""

    number: int
    """The number of the client's last executed request."""
    registered: int
    """The log index at which the row was created. It changes if the row has been evicted."""


class SnapshotHeader(Struct, frozen=True, array_like=True):
    """The protocol's own state at the position of a snapshot."""

    position: Position
    view: int
    """The number of the last view record before `position`."""
    configuration: Configuration | None
    sessions: dict[bytes, Session]


def cut_into_chunks(records: Iterable[bytes], chunk_bytes: int) -> Iterator[bytes]:
    """Frame `records` and yield them in chunks of at most `chunk_bytes`."""
    parts: list[bytes] = []
    size = 0
    for record in records:
        parts += len(record).to_bytes(_LENGTH_BYTES, "little"), record
        size += _LENGTH_BYTES + len(record)
        if size >= chunk_bytes:
            data = b"".join(parts)
            whole = size - size % chunk_bytes
            for start in range(0, whole, chunk_bytes):
                yield data[start : start + chunk_bytes]
            parts, size = [data[whole:]], size - whole
    if size:
        yield b"".join(parts)


class RecordAssembler:
    """The inverse of `cut_into_chunks`."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    @property
    def is_complete(self) -> bool:
        """Whether the chunks so far end at a record boundary."""
        return not self._buffer

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the records that `chunk` completes. Raises WireError for an oversized record."""
        self._buffer += chunk
        records, start = [], 0
        with memoryview(self._buffer) as buffer:
            while (body := start + _LENGTH_BYTES) <= len(buffer):
                length = int.from_bytes(buffer[start:body], "little")
                if length > RECORD_BYTES_MAX:
                    limit = f"maximum {RECORD_BYTES_MAX}"
                    raise WireError(f"snapshot record too large: {length} bytes ({limit})")
                if body + length > len(buffer):
                    break
                start = body + length
                records.append(bytes(buffer[body:start]))
        del self._buffer[:start]
        return records
