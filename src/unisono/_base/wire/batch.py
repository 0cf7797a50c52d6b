"""Batch: many small messages as one, so that nobody on the way does work for each of them.

Interface:   u32 count, u32 end_offsets[count] (from the start of the payload area), payloads.
Corosync:    none, this format is ours; the stream protocol and extension messages carry it.
Invariants:  a decoded batch is whole: ends never fall, and the last one is the end of the bytes.
Must not:    who sent it, or what a payload means.
"""

from array import array
from collections.abc import Sequence
from itertools import accumulate
from struct import Struct
from typing import Final, TypeVar

from unisono._base.errors import WireError
from unisono._base.ring_interface import Buffer

_Bytes = TypeVar("_Bytes", bytes, memoryview)
_WORD: Final = Struct("<I")
_SOLE: Final = Struct("<II")
"""All that precedes the payload of a batch that has one."""
WORD_BYTES: Final = 4
"""Bytes of the count, and of each end offset."""
HEADER_BYTES: Final = WORD_BYTES
assert _WORD.size == WORD_BYTES
assert array("I").itemsize == WORD_BYTES


def encode_batch(payloads: Sequence[Buffer]) -> bytes:
    """One batch of `payloads` in order; memoryviews must have items of one byte."""
    words = array("I", [len(payloads), *accumulate(map(len, payloads))])
    return b"".join([words, *payloads])


def encode_sole(payload_bytes: int) -> bytes:
    """What precedes the payload in a batch that has one; to gather pieces."""
    return _SOLE.pack(1, payload_bytes)


def sole_payload(batch: memoryview) -> memoryview | None:
    """The payload of a batch that has one, as a view; None for all others, malformed or not."""
    if len(batch) >= _SOLE.size and _SOLE.unpack_from(batch) == (1, len(batch) - _SOLE.size):
        return batch[_SOLE.size :]
    return None


def batch_bytes(count: int, payload_bytes: int) -> int:
    """Size of a batch of `count` payloads with `payload_bytes` bytes in all."""
    return HEADER_BYTES + WORD_BYTES * count + payload_bytes


def count_batch(batch: Buffer) -> int:
    """Number of payloads that the batch claims; WireError if it has no space for their ends."""
    if len(batch) < HEADER_BYTES:
        raise WireError(f"batch of {len(batch)} bytes has no count")
    count = int(_WORD.unpack_from(batch)[0])
    if batch_bytes(count, 0) > len(batch):
        raise WireError(f"batch of {len(batch)} bytes claims {count} payloads")
    return count


def decode_batch(batch: _Bytes) -> list[_Bytes]:
    """The payloads: copies when `batch` is bytes, views into it when it is a memoryview."""
    area_start = batch_bytes(count_batch(batch), 0)
    ends: list[int] = memoryview(batch)[HEADER_BYTES:area_start].cast("I").tolist()
    area = batch[area_start:]
    # Sorting a sorted list is one pass in C: the cheapest check that no end falls.
    if ends != sorted(ends) or (ends[-1] if ends else 0) != len(area):
        raise WireError(f"batch of {len(batch)} bytes: ends fall, or the last is not its end")
    return [area[start:end] for start, end in zip([0, *ends], ends, strict=False)]
