"""The sending half of a link, which keeps each byte of the stream until the peer has it.

A segment is lost if a later datagram has arrived and it has not (RACK, RFC 8985). A timeout alone
never causes a retransmission, so a slow or hung peer is sent nothing twice.
"""

from collections import deque
from heapq import heappop, heappush
from typing import Final, TypeAlias

from unisono._base.limits import KIB
from unisono.replicated._log.links.congestion import Congestion
from unisono.replicated._log.links.wire import Data

FLIGHT_SEGMENTS_MAX: Final = 256
"""The limit for small datagrams, each of which takes about a kilobyte of a socket's buffer."""
RELAYED_SEGMENT_BYTES: Final = 128 * KIB

Segment: TypeAlias = tuple[int, bytes, int, int]
"""The offset and the bytes of a segment, its stamp, and the delay allowed for acknowledging it."""


class Outbound:
    """Each unacknowledged byte is in one of `queue`, `flight`, `lost` and `relayed`."""

    __slots__ = (
        "_busy_at", "_flight_bytes", "acknowledged", "congestion", "flight", "length", "lost",
        "overtaken_at", "progress_at", "queue", "relayed", "sent", "owed",
    )  # fmt: skip

    def __init__(self, now: int) -> None:
        self.congestion = Congestion()
        self.queue: deque[Data] = deque()
        """The messages that have not been sent, with their length prefixes."""
        self.flight: deque[Segment] = deque()
        """The segments on the direct path, by stamp."""
        self.lost: list[tuple[int, bytes]] = []
        """A heap of the segments to send again."""
        self.relayed: deque[Segment] = deque()
        """The segments that were sent through the group, by stamp."""
        self.acknowledged = self.sent = self.length = 0
        """Offsets in the stream, in ascending order."""
        self.owed = 0
        """The offset up to which the peer must acknowledge. Only reports follow it."""
        self.progress_at = now
        """When the wait for the byte at `acknowledged` began."""
        self.overtaken_at = 0
        """The stamp up to which the segments in `flight` are known not to have arrived."""
        self._flight_bytes = 0
        self._busy_at = 0
        """When half of the window was last in use. An unused window must not grow (RFC 7661)."""

    def demand(self, now: int) -> None:
        """Expect an acknowledgement for everything that has been queued."""
        if self.acknowledged >= self.owed:
            self.progress_at = now
        self.owed = self.length

    def take_direct(self, stamp: int) -> Segment | None:
        """Return the next segment, which must exist, or None if the window is full."""
        congestion, flight = self.congestion, self.flight
        size = congestion.segment_bytes
        if self._flight_bytes + size > congestion.window or len(flight) >= FLIGHT_SEGMENTS_MAX:
            self.demand(stamp)
            return None
        offset, data = self._take_lost(size) if self.lost else self._take_new(size, stamp)
        self._flight_bytes += len(data)
        delay = congestion.ack_delay_us
        if 2 * self._flight_bytes >= congestion.window:
            self._busy_at, delay = stamp, 0
        elif 2 * len(flight) >= FLIGHT_SEGMENTS_MAX:
            delay = 0
        if not delay or stamp < congestion.reliable_at:
            self.demand(stamp)
        flight.append(segment := (offset, data, stamp, delay))
        return segment

    def take_relayed(self, stamp: int) -> tuple[int, bytes]:
        """Return the next offset and bytes for the group, which has its own flow control."""
        size = RELAYED_SEGMENT_BYTES
        offset, data = self._take_lost(size) if self.lost else self._take_new(size, stamp)
        self.demand(stamp)
        self.relayed.append((offset, data, stamp, 0))
        return offset, data

    def _take_new(self, size: int, now: int) -> tuple[int, bytes]:
        offset, queue = self.sent, self.queue
        if offset == self.acknowledged:
            self.progress_at = now
        parts: list[Data] = []
        while queue and size:
            part = queue.popleft()
            if len(part) > size:
                queue.appendleft(memoryview(part)[size:])
                part = memoryview(part)[:size]
            parts.append(part)
            size -= len(part)
        data = b"".join(parts)
        self.sent += len(data)
        return offset, data

    def _take_lost(self, size: int) -> tuple[int, bytes]:
        offset, data = heappop(self.lost)
        if len(data) > size:
            heappush(self.lost, (offset + size, data[size:]))
        return offset, data[:size]

    def acknowledge(self, received: int, now: int) -> None:
        """Release the stream up to `received`, which must exceed `acknowledged`."""
        self.acknowledged, self.progress_at = received, now
        flight, relayed, lost = self.flight, self.relayed, self.lost
        size = urgent_size = sent_at = 0
        while flight and flight[0][0] + len(flight[0][1]) <= received:
            _, data, stamp, delay = flight.popleft()
            self._flight_bytes -= len(data)
            if stamp <= self._busy_at:
                size, sent_at = size + len(data), sent_at or stamp
                urgent_size += 0 if delay else len(data)
        if size:
            self.congestion.on_delivered(size, urgent_size, sent_at, now)
        while relayed and relayed[0][0] + len(relayed[0][1]) <= received:
            relayed.popleft()
        while lost and lost[0][0] + len(lost[0][1]) <= received:
            heappop(lost)

    def acknowledge_ranges(self, ranges: list[tuple[int, int]], echo: int) -> None:
        """Release `ranges`, which is all that the peer had after a gap once it had seen `echo`."""
        self.overtaken_at = echo
        ranges = [(0, self.acknowledged), *ranges]
        missing: list[Segment] = []
        while self.flight and self.flight[0][2] <= echo:
            offset, data, _, _ = segment = self.flight.popleft()
            if any(start <= offset <= end - len(data) for start, end in ranges):
                self._flight_bytes -= len(data)
            else:
                missing.append(segment)
        self.flight.extendleft(reversed(missing))

    def detect_losses(self, now: int) -> int:
        """Give up on the segments that were overtaken long enough ago, and return their number."""
        limit, before = min(self.overtaken_at, now - self.congestion.reordering_us), len(self.lost)
        while self.flight and self.flight[0][2] <= limit:
            segment = self.flight.popleft()
            self._flight_bytes -= len(segment[1])
            if self._requeue(segment):
                self.congestion.on_lost(segment[2], now)
        return len(self.lost) - before

    def abandon_flight(self) -> None:
        """Give up on all segments on the direct path."""
        self._flight_bytes = 0
        while self.flight:
            self._requeue(self.flight.popleft())

    def abandon_relayed(self, stamp: int) -> None:
        """Give up on the segments that were sent through the group before `stamp`."""
        while self.relayed and self.relayed[0][2] < stamp:
            self._requeue(self.relayed.popleft())

    def _requeue(self, segment: Segment) -> bool:
        offset, data, _, _ = segment
        if is_needed := offset + len(data) > self.acknowledged:
            heappush(self.lost, (offset, data))
        return is_needed
