"""The batch format, which packs many small messages into one to avoid per-message work in transit.

A batch consists of a u32 count, one u32 end offset per payload (relative to the first payload), and
the payloads. The offsets never decrease, and the last one marks the end of the batch.

The format is specific to Unisono. Stream protocol frames and extension messages carry it.
"""

from array import array
from collections.abc import Sequence
from itertools import accumulate
from struct import Struct
from typing import Final, TypeVar

from unisono._base.errors import WireError
from unisono._base.ids import Buffer

_Bytes = TypeVar("_Bytes", bytes, memoryview)
_WORD: Final = Struct("<I")
_SINGLE_HEADER: Final = Struct("<II")
"""Header of a batch with a single payload: the count and one end offset."""
WORD_BYTES: Final = 4
"""Size of the count and of each end offset."""
HEADER_BYTES: Final = WORD_BYTES
assert _WORD.size == WORD_BYTES
assert array("I").itemsize == WORD_BYTES


def encode_batch(payloads: Sequence[Buffer]) -> bytes:
    """Pack `payloads` into a batch. Memoryviews must have an item size of one byte."""
    words = array("I", [len(payloads), *accumulate(map(len, payloads))])
    return b"".join([words, *payloads])


def single_payload_header(payload_bytes: int) -> bytes:
    """Return the header of a single-payload batch, for vectored writes."""
    return _SINGLE_HEADER.pack(1, payload_bytes)


def single_payload(batch: memoryview) -> memoryview | None:
    """Return a view of the payload of a well-formed single-payload batch, or None otherwise."""
    if len(batch) >= _SINGLE_HEADER.size and _SINGLE_HEADER.unpack_from(batch) == (
        1,
        len(batch) - _SINGLE_HEADER.size,
    ):
        return batch[_SINGLE_HEADER.size :]
    return None


def batch_bytes(count: int, payload_bytes: int) -> int:
    """Return the encoded size of a batch of `count` payloads that total `payload_bytes`."""
    return HEADER_BYTES + WORD_BYTES * count + payload_bytes


def count_batch(batch: Buffer) -> int:
    """Return a batch's payload count. Raise WireError if the batch is too short for its offsets."""
    if len(batch) < HEADER_BYTES:
        raise WireError(f"batch too short: {len(batch)} bytes (minimum {HEADER_BYTES})")
    count = int(_WORD.unpack_from(batch)[0])
    if batch_bytes(count, 0) > len(batch):
        raise WireError(f"batch of {len(batch)} bytes is too short for its {count} payloads")
    return count


def decode_batch(batch: _Bytes) -> list[_Bytes]:
    """Return a batch's payloads: copies if `batch` is bytes, or views if it is a memoryview."""
    area_start = batch_bytes(count_batch(batch), 0)
    ends: list[int] = memoryview(batch)[HEADER_BYTES:area_start].cast("I").tolist()
    area = batch[area_start:]
    # Sorting sorted data takes a single pass in C, which is the fastest monotonicity check.
    if ends != sorted(ends) or (ends[-1] if ends else 0) != len(area):
        raise WireError(
            f"invalid batch offsets: they must not decrease and must end at {len(area)}"
        )
    return [area[start:end] for start, end in zip([0, *ends], ends, strict=False)]
