"""Fragmentation of frames that do not fit in one datagram.

Each fragment has a 16-byte header: u64 frame ID, u16 index, u16 count and u32 frame size. All but
the last have the same size, so the index determines the offset. Only authentication of the whole
frame proves that fragments belong together.
"""

from collections.abc import Sequence
from functools import lru_cache
from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import UsageError, WireError
from unisono._base.ids import Buffer
from unisono.engine.net.links.datagram_batch import DatagramBatch

_LAYOUT: Final = Struct(">QHHI")
FRAGMENT_HEADER_BYTES: Final = 16
assert _LAYOUT.size == FRAGMENT_HEADER_BYTES
_END: Final = Struct(">HHI")
_FRAME_BYTES: Final = FRAGMENT_HEADER_BYTES - _END.size
FRAME_BYTES_MAX: Final = 65_536 + 64
"""The size of the largest frame: 64 KiB plus its header and tag."""
FRAGMENTS_MAX: Final = 256
"""The most fragments per frame, enough for 64 KiB at the minimum IPv6 MTU."""
_LAYOUT_CACHE_SIZE: Final = 64
"""The number of cached layouts; full frames come in only a few sizes."""


class Fragment(NamedTuple):
    """One fragment of the frame whose random ID is `frame`."""

    frame: int
    number: int
    fragments: int
    total: int
    """The size of the whole frame, in bytes."""
    step: int
    """The size of every fragment but the last, in bytes."""
    data: memoryview


@lru_cache(maxsize=_LAYOUT_CACHE_SIZE)
def _header_suffixes(count: int, total: int) -> tuple[bytes, ...]:
    """Return the second half of each fragment's header, which follows the frame ID."""
    return tuple([_END.pack(index, count, total) for index in range(count)])


@lru_cache(maxsize=_LAYOUT_CACHE_SIZE)
def _body_layout(count: int, total: int, step: int, skipped: int) -> Struct:
    """Return a Struct that extracts all fragment bodies, skipping `skipped` bytes before each."""
    skip = f"{skipped}x" if skipped else ""
    return Struct(f"{skip}{step}s" * (count - 1) + f"{skip}{total - (count - 1) * step}s")


def encode_fragments(
    frame: int, body: bytes, max_payload: int, prefix: bytes = b""
) -> DatagramBatch:
    """Split `body` into packets of at most `max_payload` bytes, each starting with `prefix`.

    Raises:
        UsageError: If `body` is empty, too large, or needs too many fragments.
    """
    step = max_payload - len(prefix) - FRAGMENT_HEADER_BYTES
    total = len(body)
    count = -(-total // step) if step > 0 else 0
    if not 0 < count <= FRAGMENTS_MAX or total > FRAME_BYTES_MAX:
        raise UsageError(
            f"cannot split a {total}-byte frame into {max_payload}-byte packets: the limits "
            f"are {FRAME_BYTES_MAX} bytes and {FRAGMENTS_MAX} fragments"
        )
    parts = [prefix + frame.to_bytes(_FRAME_BYTES, "big")] * (3 * count)
    parts[1::3] = _header_suffixes(count, total)
    parts[2::3] = _body_layout(count, total, min(step, total), 0).unpack(body)
    return DatagramBatch(b"".join(parts), max_payload)


def decode_fragment(body: Buffer) -> Fragment:
    """Decode one fragment, or raise `WireError` if its header is inconsistent."""
    size = len(body) - FRAGMENT_HEADER_BYTES
    if size <= 0:
        raise WireError(
            f"fragment too short: {len(body)} bytes, expected more than {FRAGMENT_HEADER_BYTES}"
        )
    frame, index, count, total = _LAYOUT.unpack_from(body)
    if not (index < count <= FRAGMENTS_MAX and total <= FRAME_BYTES_MAX):
        raise WireError(
            f"invalid fragment {index} of {count} for a {total}-byte frame: the limits are "
            f"{FRAGMENTS_MAX} fragments and {FRAME_BYTES_MAX} bytes"
        )
    # All fragments have the same size, except that the last holds the remainder.
    step = size if index < count - 1 or count == 1 else (total - size) // (count - 1)
    last = total - (count - 1) * step
    if not 0 < last <= step or size != (last if index == count - 1 else step):
        raise WireError(
            f"invalid size {size} for fragment {index} of {count} of a {total}-byte frame"
        )
    return Fragment(frame, index, count, total, step, memoryview(body)[FRAGMENT_HEADER_BYTES:])


def join_fragments(run: DatagramBatch, prefix: int) -> bytes | None:
    """Join a batch that consists of exactly one frame's fragments in order, or return None.

    Each fragment header is preceded by `prefix` bytes. Only the first header is checked;
    authenticating the frame validates the rest.
    """
    data = run.data
    skipped = prefix + FRAGMENT_HEADER_BYTES
    size = run.step - skipped
    if size <= 0 or len(data) <= skipped:
        return None
    _, index, count, total = _LAYOUT.unpack_from(data, prefix)
    is_plain = not index and len(data) == total + count * skipped
    if not is_plain or count != -(-total // size) or count > FRAGMENTS_MAX:
        return None
    return b"".join(_body_layout(count, total, min(size, total), skipped).unpack(data))


def count_consecutive(
    packets: Sequence[Buffer], offset: int, fragment: Fragment, prefix: int
) -> int:
    """Count the consecutive packets from `offset` that continue the frame of `fragment`.

    The result is at least 1. Each fragment header is preceded by `prefix` bytes, and sizes are not
    checked.
    """
    run = packets[offset : offset + fragment.fragments - fragment.number]
    if len(run) == 1:
        return 1
    start = bytes(run[0][: prefix + _FRAME_BYTES])
    ends = _header_suffixes(fragment.fragments, fragment.total)[
        fragment.number : fragment.number + len(run)
    ]
    size = prefix + FRAGMENT_HEADER_BYTES
    if run[1][:size] != start + ends[1]:
        return 1
    heads = [packet[:size] for packet in run]
    # Compare all headers at once; this is the largest per-packet cost after decryption.
    if b"".join(heads) == start + start.join(ends):
        return len(run)
    mismatches = (n for n in range(1, len(run)) if heads[n] != start + ends[n])
    return next(mismatches, len(run))
