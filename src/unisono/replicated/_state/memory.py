"""The accounting of user-defined objects for the memory quota.

All members must refuse the same operations, but their histories differ: one may have missed an
image, or made its own. The sizes are therefore derived from the log alone, and are replicated.

The log does not tell which commands free memory, and even those that do lengthen the history. At
the quota, an object may therefore use a bounded reserve. Its holders roll back the commands that
make it grow, so that each image refills the reserve.
"""

from typing import Any, Final

from msgspec import Struct

from unisono._base.limits import KIB
from unisono.replicated._log.protocol.snapshot import RECORD_BYTES_MAX
from unisono.replicated._state.operations import ImageChunk
from unisono.replicated._state.plain_values import walk_levels
from unisono.replicated._state.tracked_values import Journal

RECORD_OVERHEAD_BYTES: Final = 64
RESERVE_BYTES_MIN: Final = 64 * KIB
_RESERVE_DIVISOR: Final = 8
_VALUE_BYTES: Final = 32
_SEGMENT_BYTES: Final = 64 * KIB
_RECORDS_PER_CHUNK_MAX: Final = 4_096
_LENGTH_BYTES: Final = 4


class Upload(Struct, array_like=True):
    """The progress of an image that a client is publishing."""

    position: int
    chunks: int = 0
    size: int = 0
    missing: int = 0
    """The number of bytes that the current record still lacks."""
    length: bytes = b""
    """The start of the next record's length."""

    def add(self, data: bytes) -> bool:
        """Count a chunk, framed as by `cut_into_chunks`. Return False if it is implausible."""
        self.chunks += 1
        self.size += len(data)
        data, offset = self.length + data, self.missing
        for _ in range(_RECORDS_PER_CHUNK_MAX):
            if offset + _LENGTH_BYTES > len(data):
                self.missing, self.length = max(0, offset - len(data)), data[offset:]
                return True
            length = int.from_bytes(data[offset : offset + _LENGTH_BYTES], "little")
            if length > RECORD_BYTES_MAX:
                break
            offset += _LENGTH_BYTES + length
            self.size += RECORD_OVERHEAD_BYTES
        return False


class Footprint(Struct, array_like=True):
    """The size of an object's image, of the steps that follow it, and of unfinished images."""

    image_position: int = 0
    image_bytes: int = 0
    step_bytes: int = 0
    segments: list[list[int]] = []
    """The steps in groups, each with its last position and its size."""
    uploads: dict[bytes, Upload] = {}
    ceiling: int = 0
    """The size at which the reserve ends, or 0 if the object has not needed it."""

    def fits_reserve(self, program_bytes: int, growth: int) -> bool:
        """Return True if the object may grow by `growth` bytes although the quota is used up."""
        size = program_bytes + self.image_bytes + self.step_bytes
        self.ceiling = self.ceiling or size + max(RESERVE_BYTES_MIN, size // _RESERVE_DIVISOR)
        return size + growth <= self.ceiling

    @property
    def upload_bytes(self) -> int:
        """The size of the unfinished images."""
        return sum(each.size for each in self.uploads.values())

    def add_step(self, position: int, size: int) -> None:
        """Count a step."""
        self.step_bytes += size
        if self.segments and (last := self.segments[-1])[1] < _SEGMENT_BYTES:
            last[:] = max(last[0], position), last[1] + size
        else:
            self.segments.append([position, size])

    def add_chunk(self, client: bytes, chunk: ImageChunk, *, is_full: bool) -> Upload | None:
        """Count a chunk, and return its upload unless that has been abandoned.

        At the quota, an image is accepted only if it is going to free memory.
        """
        upload = self.uploads.pop(client, None)
        if chunk.data and not chunk.number:
            upload = Upload(chunk.position)
        if upload is None or (upload.position, upload.chunks) != (chunk.position, chunk.number):
            return None
        if chunk.data:
            if not upload.add(chunk.data):
                return None
            if is_full and upload.size + self.upload_bytes > self.image_bytes + self.step_bytes:
                return None
            self.uploads[client] = upload
        return upload

    def adopt(self, upload: Upload) -> None:
        """Count a complete image in place of the previous one and of the steps that it covers."""
        if upload.position >= self.image_position:
            self.image_position, self.image_bytes = upload.position, upload.size
            self.segments = [each for each in self.segments if each[0] > upload.position]
            self.step_bytes = sum(size for _, size in self.segments)


def measure_growth(journal: Journal) -> int:
    """Estimate by how many bytes the running command has made its object grow."""
    before, after = journal.list_changes()
    return _measure_values(after) - _measure_values(before)


def _measure_values(values: list[Any]) -> int:
    size = 0
    for level, _ in walk_levels(values):
        size += _VALUE_BYTES * len(level)
        size += sum(len(each) for each in level if type(each) is str or type(each) is bytes)
    return size
