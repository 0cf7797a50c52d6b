"""The receiving half of a link, which orders segments and cuts the stream into messages."""

from bisect import bisect_right
from operator import itemgetter
from typing import Final

from unisono.replicated._log.links.wire import (
    BACKLOG_BYTES_MAX,
    LENGTH,
    LENGTH_BYTES,
    MESSAGE_BYTES_MAX,
    RANGE,
    RANGES_MAX,
    Data,
)

EARLY_SEGMENTS_MAX: Final = 2_048


class CorruptStream(Exception):
    """The stream has an invalid length prefix, so the start of the next message is unknown."""


class Inbound:
    """Accepts segments in any order. They may overlap, because the sender splits lost ones."""

    __slots__ = ("_early_bytes", "_missing", "_partial", "early", "received")

    def __init__(self) -> None:
        self.received = 0
        """The length of the stream up to the first gap."""
        self.early: list[tuple[int, Data]] = []
        """The segments after a gap, by offset. The sender relies on none being discarded."""
        self._early_bytes = 0
        self._partial: list[Data] = []
        """The start of the next message, with its length prefix."""
        self._missing = 0
        """The number of bytes that complete that message, or its prefix."""

    def add(self, offset: int, data: Data) -> list[Data]:
        """Add a segment and return the messages that it completes. Raises CorruptStream."""
        if offset != self.received or self.early:
            data = self._reorder(offset, data)
        self.received += len(data)
        if self._partial and data:
            self._partial.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return []
            data, self._partial = memoryview(b"".join(self._partial)), []
        messages: list[Data] = []
        start, size = 0, len(data)
        while start < size:
            end = start + LENGTH_BYTES
            if end <= size:
                end += LENGTH.unpack_from(data, start)[0]
            if end - start > LENGTH_BYTES + MESSAGE_BYTES_MAX:
                raise CorruptStream
            if end > size:
                self._partial, self._missing = [data[start:]], end - size
                break
            messages.append(data[start + LENGTH_BYTES : end])
            start = end
        return messages

    def encode_ranges(self) -> bytes:
        """Return the body of an ACK."""
        ranges: list[list[int]] = []
        for offset, data in self.early:
            if ranges and offset <= ranges[-1][1]:
                ranges[-1][1] = max(ranges[-1][1], offset + len(data))
            else:
                ranges.append([offset, offset + len(data)])
        return b"".join(RANGE.pack(*each) for each in ranges[:RANGES_MAX])

    def _reorder(self, offset: int, data: Data) -> Data:
        """Return the bytes by which a segment extends the stream, and keep it if it is early."""
        if offset > self.received:
            self._keep(offset, data)
            return b""
        parts = [data[self.received - offset :]]
        end = self.received + len(parts[0])
        for start, segment in self.early:
            if start > end:
                break
            parts.append(segment[end - start :])
            end += len(parts[-1])
            self._early_bytes -= len(segment)
        del self.early[: len(parts) - 1]
        return memoryview(b"".join(parts))

    def _keep(self, offset: int, data: Data) -> None:
        early, end = self.early, offset + len(data)
        index = bisect_right(early, offset, key=itemgetter(0))
        if index and early[index - 1][0] + len(early[index - 1][1]) >= end:
            return
        needed = max(end - self.received, self._early_bytes + len(data))
        if needed <= BACKLOG_BYTES_MAX and len(early) < EARLY_SEGMENTS_MAX:
            early.insert(index, (offset, data))
            self._early_bytes += len(data)
