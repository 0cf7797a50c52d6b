"""Snapshots on their way: records of any size, cut into pieces that fit between other messages."""

from collections import deque
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono.replicated._limits import SNAPSHOT_PIECE_BYTES

LENGTH_LAYOUT: Final = Struct("<I")


def cut_records(records: Iterable[bytes], piece_bytes: int = 0) -> Iterator[tuple[bytes, bool]]:
    """Pieces, and whether each is the last; a record is asked for when there is space for it."""
    piece_bytes = piece_bytes or SNAPSHOT_PIECE_BYTES
    buffer = bytearray()
    for record in records:
        buffer += LENGTH_LAYOUT.pack(len(record)) + record
        while len(buffer) > piece_bytes:
            yield bytes(buffer[:piece_bytes]), False
            del buffer[:piece_bytes]
    yield bytes(buffer), True


class RecordReader:
    """Takes pieces, gives the records again."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, piece: bytes) -> Iterator[bytes]:
        """Those that are whole with this piece."""
        buffer, at = self._buffer, 0
        buffer += piece
        while len(buffer) - at >= LENGTH_LAYOUT.size:
            begin = at + LENGTH_LAYOUT.size
            end = begin + LENGTH_LAYOUT.unpack_from(buffer, at)[0]
            if end > len(buffer):
                break
            record, at = bytes(memoryview(buffer)[begin:end]), end
            yield record
        del buffer[:at]

    def end(self) -> None:
        """That was the last piece. WireError."""
        if self._buffer:
            raise WireError("truncated snapshot: the last record is incomplete")


def join_pieces(pieces: deque[bytes]) -> Iterator[bytes]:
    """The records again. Pieces are released on the way: state and snapshot share the memory."""
    reader = RecordReader()
    while pieces:
        yield from reader.feed(pieces.popleft())
    reader.end()
