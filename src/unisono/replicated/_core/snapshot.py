"""Snapshots on their way: records of any size, cut into pieces that fit between other messages."""

from collections import deque
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.wire.framing import FrameDecoder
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


def record_decoder() -> FrameDecoder:
    """Return a decoder for the records of a snapshot."""
    return FrameDecoder(LENGTH_LAYOUT.size, LENGTH_LAYOUT.size + 0xFFFF_FFFF, includes_header=False)


def read_records(decoder: FrameDecoder, chunk: bytes, *, is_last: bool) -> Iterator[bytes]:
    """Feed a chunk to `decoder` and yield the records that it completes.

    Raises:
        WireError: If the last chunk ends within a record.
    """
    decoder.feed(chunk)
    while (frame := decoder.next()) is not None:
        yield bytes(frame[LENGTH_LAYOUT.size :])
    if is_last and decoder.buffered_bytes:
        raise WireError("truncated snapshot: the last record is incomplete")


def join_fragments(pieces: deque[bytes]) -> Iterator[bytes]:
    """The records again. Pieces are released on the way: state and snapshot share the memory."""
    decoder = record_decoder()
    while pieces:
        yield from read_records(decoder, pieces.popleft(), is_last=not pieces)
